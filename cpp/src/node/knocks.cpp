#include "peercore/node/knocks.hpp"

#include <array>
#include <optional>

#include "peercore/base/big_endian.hpp"
#include "peercore/crypto/link_handshake.hpp"
#include "peercore/node/peer_id.hpp"

namespace peercore::node {
namespace {

Error too_large_for_a_knock(std::size_t bytes) {
  return {Errc::link_too_large,
          "a knock carries at most " + std::to_string(Knocks::kMaxBytes) + " bytes, not " + std::to_string(bytes)};
}

}  // namespace

/// One side of a knock. Each side sends one message and receives one; then the side that knocked closes.
// State       Shown by         Next
// dialling    no `stream_`     handshake at `begin`
// handshake   no `peer_`       exchanging
// exchanging  `peer_`          received, once the other side's message is whole
// received    `has_message_`   An outgoing knock ends. An incoming one sends the response, and ends with its stream.
class Knocks::Knock final : private net::ByteStream::Watcher, private net::TimerHeap::Handler {
 public:
  using Role = crypto::LinkHandshake::Role;

  Knock(Knocks& owner, std::uint64_t number, Role role, const std::string& peer_id)
      : owner_(owner),
        number_(number),
        handshake_(owner.identity_, owner.verifier_, {role, peer_id, std::nullopt, kPrologue}),
        unsent_(role == Role::initiator ? 1 : 0, kFirstByte) {}
  Knock(const Knock&) = delete;
  Knock& operator=(const Knock&) = delete;
  ~Knock() {
    owner_.scheduler_.cancel(deadline_);
    if (stream_ != nullptr) {
      stream_->unwatch();
    }
  }

  /// This and `on_ready` may destroy the knock.
  void begin(Result<std::unique_ptr<net::ByteStream>> stream) {
    if (const Result<void> started = stream ? handshake_.start(unsent_) : stream.error(); !started) {
      owner_.end(number_, started.error());
      return;
    }
    stream_ = std::move(stream).value();
    deadline_ = owner_.scheduler_.schedule(owner_.scheduler_.now() + owner_.config_.link.handshake_timeout, *this);
    on_ready(false);
  }

  void on_ready(bool /*hung_up*/) override {
    const bool had_message = has_message_;
    Result<void> going = read();
    if (going) {
      going = write();
    }
    if (done && has_message_) {
      owner_.end(number_, std::move(input_));
    } else if (!going) {
      owner_.end(number_, going.error());
    } else if (has_message_ && !had_message && peer_ && owner_.handler_) {
      owner_.handler_(number_, peer_->peer_id, input_);
    }
  }

  std::optional<std::string> outgoing;  ///< this side's message, until it can be sealed
  Done done;                            ///< null for an incoming knock
  Transport::Handle dial;

 private:
  using Io = net::ByteStream::Io;

  /// Unlike a link's, so that nobody on the way can turn a knock into a link, which would displace the real one.
  static constexpr std::string_view kPrologue = "peercore knock 1";
  static constexpr std::size_t kLengthBytes = 2;
  static constexpr std::size_t kTagBytes = crypto::AesGcm::kTagBytes;

  void on_timer(net::Timer /*timer*/, std::uint64_t /*tag*/) override {
    owner_.end(number_, Error{Errc::link_lost, "the peer did not respond to the knock in time"});
  }

  [[nodiscard]] Error closed() const {
    if (peer_) {
      return {Errc::link_lost, "the peer closed the connection without a response to the knock"};
    }
    return {Errc::link_handshake,
            "the connection closed during the handshake: the peer is not there, answers no knocks, or has another "
            "network_key"};
  }

  [[nodiscard]] Result<void> read() {
    std::array<char, 4096> buffer{};
    while (true) {
      const Io io = stream_->read(buffer.data(), buffer.size());
      if (io.kind == Io::Kind::would_block) {
        return {};
      }
      if (io.kind != Io::Kind::done || has_message_) {
        return closed();
      }
      PEERCORE_RETURN_IF_ERROR(take({buffer.data(), io.bytes}));
    }
  }

  [[nodiscard]] Result<void> take(std::string_view bytes) {
    if (!peer_) {
      const Result<std::size_t> taken = handshake_.receive(bytes, unsent_);
      if (!taken || !handshake_.finished()) {
        return taken ? Result<void>() : taken.error();
      }
      bytes.remove_prefix(taken.value());
      peer_ = handshake_.take_peer();
    }
    if (input_.append(bytes).size() < kLengthBytes) {
      return {};
    }
    const std::size_t size = get_number<kLengthBytes>(input_.data());
    if (size < kTagBytes || size > kMaxBytes + kTagBytes) {
      return Error{Errc::link_protocol, "a knock's message cannot have " + std::to_string(size) + " sealed bytes"};
    }
    if (input_.size() < kLengthBytes + size) {
      return {};
    }
    input_ = input_.substr(kLengthBytes, size);
    const Result<std::size_t> opened = peer_->receive.open(input_, input_.data());
    if (!opened) {
      return opened.error();
    }
    input_.resize(opened.value());
    has_message_ = true;
    return {};
  }

  [[nodiscard]] Result<void> write() {
    if (peer_ && outgoing) {
      unsent_.append(kLengthBytes, '\0');
      put_number<kLengthBytes>(&unsent_[unsent_.size() - kLengthBytes], outgoing->size() + kTagBytes);
      PEERCORE_RETURN_IF_ERROR(peer_->send.seal(*outgoing, unsent_));
      outgoing.reset();
    }
    const Io io = unsent_.empty() ? stream_->flush() : stream_->write(unsent_);
    if (io.kind == Io::Kind::failed) {
      return closed();
    }
    unsent_.erase(0, io.bytes);
    return stream_->watch(*this, true, !unsent_.empty() || stream_->has_unsent());
  }

  Knocks& owner_;
  const std::uint64_t number_;
  crypto::LinkHandshake handshake_;
  std::optional<crypto::LinkPeer> peer_;
  std::unique_ptr<net::ByteStream> stream_;
  net::Timer deadline_;
  std::string unsent_;
  std::string input_;  ///< the other side's message: sealed and incomplete until `has_message_`
  bool has_message_ = false;
};

Knocks::Knocks(net::Scheduler& scheduler, Transport& transport, const crypto::LinkIdentity& identity,
               crypto::IdentityVerifier& verifier, const Config& config)
    : scheduler_(scheduler),
      transport_(transport),
      identity_(identity),
      verifier_(verifier),
      config_(config),
      incoming_(config.max_handshakes, config.max_handshakes_per_source) {}

Knocks::~Knocks() = default;

Result<std::uint64_t> Knocks::knock(const Endpoint& to, const std::string& peer_id, std::string_view request,
                                    Done done) {
  PEERCORE_RETURN_IF_ERROR(check_peer_id(peer_id));
  if (request.size() > kMaxBytes) {
    return too_large_for_a_knock(request.size());
  }
  const std::uint64_t number = ++last_number_;
  Knock& made = *(knocks_[number] = std::make_unique<Knock>(*this, number, Knock::Role::initiator, peer_id));
  made.outgoing = request;
  made.done = std::move(done);
  made.dial = transport_.dial(to, peer_id, scheduler_.now() + config_.connect_timeout,
                              [&made](auto stream) { made.begin(std::move(stream)); });
  return number;
}

void Knocks::accept(std::unique_ptr<net::ByteStream> stream, const std::string& source) {
  const std::uint64_t number = ++last_number_;
  if (const auto too_many = incoming_.begin(number, source)) {
    end(*too_many);
  }
  (knocks_[number] = std::make_unique<Knock>(*this, number, Knock::Role::responder, ""))->begin(std::move(stream));
}

Result<void> Knocks::respond(std::uint64_t knock, std::string_view response) {
  if (response.size() > kMaxBytes) {
    return too_large_for_a_knock(response.size());
  }
  if (const auto found = knocks_.find(knock); found != knocks_.end() && !found->second->done) {
    found->second->outgoing = response;
    found->second->on_ready(false);
  }
  return {};
}

void Knocks::end(std::uint64_t knock, Result<std::string> outcome) {
  incoming_.end(knock);
  if (const auto ended = knocks_.extract(knock); ended && ended.mapped()->done) {
    ended.mapped()->done(std::move(outcome));
  }
}

void Knocks::end_all(const Error& error) {
  while (!knocks_.empty()) {
    end(knocks_.begin()->first, error);
  }
}

}  // namespace peercore::node
