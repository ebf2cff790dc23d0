#include "peercore/net/tls_stream.hpp"

#include "peercore/base/assert.hpp"

namespace peercore::net {
namespace {

/// Bounds what must be buffered when the socket is full.
constexpr std::size_t kMaxPerWrite = 64UL * 1024;
/// A head and a body of together at most this are one record (RFC 8446 section 5.1: 2^14 bytes).
constexpr std::size_t kRecord = 16UL * 1024;

}  // namespace

Stream::Io TlsStream::fail(const Error& error) {
  error_ = error;
  return {Io::Kind::failed, 0};
}

void TlsStream::begin() noexcept {
  input_is_empty_ = false;
  buffers_.output.clear();
  // New output goes behind any unsent bytes.
  engine_->write_to(unsent_.empty() ? buffers_.output : unsent_);
}

// Sends what the socket takes and removes it from `bytes`. After a failure nothing more is sent, which would leave a
// gap, but reading continues, since the peer's alert may explain it.
Stream::Io TlsStream::send_from(std::string_view& bytes) {
  while (!bytes.empty() && !send_error_) {
    const Io io = plain_.write(bytes);
    if (io.kind == Io::Kind::failed) {
      send_error_ = plain_.error();
    } else if (io.kind != Io::Kind::done) {
      return io;
    }
    PEERCORE_ASSERT(io.bytes <= bytes.size());
    bytes.remove_prefix(io.bytes);
  }
  return send_error_ ? fail(*send_error_) : Io{Io::Kind::done, 0};
}

// What the socket does not take waits in `unsent_`.
Stream::Io TlsStream::send_or_keep(std::string_view bytes) {
  const Io io = send_from(bytes);
  unsent_ = io.kind == Io::Kind::failed ? std::string() : std::string(bytes);
  if (unsent_.empty()) {
    unsent_.shrink_to_fit();  // an idle connection holds no buffer
  }
  return io;
}

void TlsStream::send_output() {
  const std::string& output = unsent_.empty() ? buffers_.output : unsent_;
  if (output.empty()) {
    return;
  }
  static_cast<void>(send_or_keep(output));
  buffers_.output.clear();
  if (buffers_.output.capacity() > TlsBuffers::kOutputKept) {
    buffers_.output.shrink_to_fit();
  }
  engine_->write_to(unsent_.empty() ? buffers_.output : unsent_);
}

Stream::Io TlsStream::flush() { return send_or_keep(unsent_); }

// Runs the operation, feeding the engine from the socket and sending its output.
template <class Operation>
Stream::Io TlsStream::run(Operation operation) {
  begin();
  while (true) {
    const TlsCodec::Outcome outcome = operation();
    send_output();
    if (outcome.step == TlsCodec::Step::failed) {
      return fail(engine_->error());
    }
    if (outcome.step != TlsCodec::Step::want_input) {
      engine_->settle();
      return {outcome.step == TlsCodec::Step::done ? Io::Kind::done : Io::Kind::closed, outcome.bytes};
    }
    engine_->settle();
    if (input_is_empty_) {
      return {Io::Kind::would_block, 0};
    }
    const Io got = plain_.read(buffers_.input(), TlsBuffers::kInput);
    if (got.kind == Io::Kind::done) {
      input_is_empty_ = got.bytes < TlsBuffers::kInput;
      engine_->feed({buffers_.input(), got.bytes});
    } else if (got.kind == Io::Kind::closed) {
      engine_->feed_end();
    } else {
      return got.kind == Io::Kind::failed ? fail(plain_.error()) : got;
    }
  }
}

Stream::Io TlsStream::handshake() {
  const Io io = run([&] { return engine_->handshake(); });
  const bool told = io.kind == Io::Kind::failed || !send_error_;
  return told ? io : fail(*send_error_);
}

Stream::Io TlsStream::read(char* into, std::size_t size) {
  if (!engine_->handshake_done()) [[unlikely]] {
    if (const Io io = handshake(); io.kind != Io::Kind::done) {
      return io;
    }
  }
  return run([&] { return engine_->read(into, size); });
}

Stream::Io TlsStream::peek() {
  return run([&] {
    input_is_empty_ = false;  // the close may follow a ticket
    return engine_->peek();
  });
}

bool TlsStream::encrypt(std::string_view head, std::string_view body) {
  const auto done = [&](std::string_view bytes) { return engine_->write(bytes).step == TlsCodec::Step::done; };
  if (!head.empty() && !body.empty() && head.size() + body.size() <= kRecord) {
    buffers_.joined.assign(head).append(body);
    return done(buffers_.joined);
  }
  return done(head) && done(body);
}

Stream::Io TlsStream::write(std::string_view head, std::string_view body) {
  if (has_unsent()) {
    if (const Io io = flush(); io.kind != Io::Kind::done) {
      return io;
    }
  }
  PEERCORE_ASSERT(!has_unsent());  // so `unsent_` never holds more than one write
  head = head.substr(0, kMaxPerWrite);
  body = body.substr(0, kMaxPerWrite - head.size());
  begin();
  const bool encrypted = encrypt(head, body);
  send_output();
  if (!encrypted || send_error_) {
    return fail(encrypted ? *send_error_ : engine_->error());
  }
  return {Io::Kind::done, head.size() + body.size()};
}

std::uint32_t TlsStream::wanted_events(bool reading, bool writing) const noexcept {
  return plain_.wanted_events(reading, writing || has_unsent());
}

void TlsStream::shutdown() noexcept {
  begin();
  engine_->send_close_notify();
  send_output();
  plain_.shutdown();
}

}  // namespace peercore::net
