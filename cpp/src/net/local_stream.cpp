#include "peercore/net/local_stream.hpp"

#include <fcntl.h>

#include <algorithm>
#include <array>
#include <cerrno>
#include <cstring>
#include <utility>

namespace peercore::net {
namespace {

constexpr const char* kBroken = "the peer corrupted the shared memory";

// Whether the peer's descriptor is non-blocking, at least for now.
bool never_blocks(const FileDescriptor& bell) noexcept {
  const int flags = ::fcntl(bell.get(), F_GETFL);
  return flags >= 0 && (static_cast<unsigned>(flags) & O_NONBLOCK) != 0;
}

}  // namespace

LocalStream::~LocalStream() {
  if (channel_ != nullptr) {
    loop_.doorbell()->remove(*channel_);
  }
}

Stream::Io LocalStream::fail(const char* what) {
  broken_ = Error{Errc::connection_lost, what};
  return {Io::Kind::failed, 0};
}

// ---- Reading

Stream::Io LocalStream::read(char* into, std::size_t size) {
  const Lent lent = lend(into, size);
  if (lent.bytes != nullptr && lent.bytes != into) {
    std::memcpy(into, lent.bytes, lent.io.bytes);
  }
  give_back();
  return lent.io;
}

Stream::Lent LocalStream::lend(char* room, std::size_t size) {
  give_back();  // in case the last caller did not
  while (!reads_memory_) {
    std::vector<FileDescriptor> descriptors_received;
    Io io = socket_.read(room, size, descriptors_received);
    if (descriptors_received.empty()) {
      return {io, room};
    }
    if (!take(std::move(descriptors_received))) {
      return {fail("the peer sent unexpected file descriptors")};
    }
    if (--io.bytes > 0) {
      return {io, room};
    }
  }
  return guard_.forked() ? Lent{socket_.read(room, size), room} : lend_memory(size);
}

void LocalStream::give_back() noexcept {
  const std::size_t bytes = std::exchange(lent_, 0);
  if (bytes > 0 && !guard_.forked() && channel_->consume(bytes)) {
    Doorbell::ring(peer_bell_.get());
  }
}

Stream::Lent LocalStream::lend_memory(std::size_t size) {
  bool ended = false;
  while (true) {
    const std::optional<std::string_view> found = channel_->read();
    if (!found) {
      return {fail(kBroken)};
    }
    if (!found->empty()) {
      lent_ = std::min(found->size(), size);
      return {{Io::Kind::done, lent_}, found->data()};
    }
    if (ended) {
      return {{Io::Kind::closed, 0}};
    }
    char byte = 0;
    const Io io = socket_.read(&byte, 1);
    if (io.kind != Io::Kind::closed) {
      return {io.kind == Io::Kind::done ? fail("the peer wrote to the socket after switching to shared memory") : io};
    }
    ended = true;  // read again: data may have arrived before the close
  }
}

bool LocalStream::take(std::vector<FileDescriptor> descriptors_received) {
  const bool rings = never_blocks(descriptors_received.back());
  // An offer with truncated descriptors is declined like any other.
  if (role_ == Role::accepted && channel_ == nullptr &&
      (descriptors_received.size() == 2 || !descriptors_received.back().is_open())) {
    Doorbell* const bell = rings ? loop_.doorbell() : nullptr;
    if (bell != nullptr && !bell->is_full() && loop_.calls().is_same_user(fd()) == 1) {
      channel_ = SharedChannel::open(descriptors_received.front());
    }
    if (channel_ != nullptr) {
      bell->add(*channel_, fd());
      peer_bell_ = std::move(descriptors_received.back());
    }
    return true;
  }
  if (descriptors_received.size() != 1 || channel_ == nullptr) {
    return false;
  }
  reads_memory_ = true;
  if (!peer_bell_.is_open() && rings) {
    peer_bell_ = std::move(descriptors_received.front());
  }
  return peer_bell_.is_open();
}

Stream::Io LocalStream::peek() {
  return reads_memory_ && channel_->readable() ? Io{Io::Kind::done, 1} : socket_.peek();
}

// ---- Writing

Stream::Io LocalStream::write(std::string_view head, std::string_view body) {
  if (!writes_memory_ && peer_bell_.is_open()) {
    const std::array<int, 1> bell{loop_.doorbell()->fd()};
    if (const Io io = socket_.send_descriptors(bell); io.kind != Io::Kind::done) {
      return io;
    }
    writes_memory_ = true;
  }
  if (writes_memory_ && !guard_.forked()) {
    return write_memory(head, body);
  }
  if (role_ == Role::connected && channel_ == nullptr) {
    offer_when_busy();
  }
  return socket_.write(head, body);
}

Stream::Io LocalStream::write_memory(std::string_view head, std::string_view body) {
  std::size_t bytes = 0;
  bool wake = false;
  for (const std::string_view part : {head, body}) {
    const std::optional<SharedChannel::Written> written = channel_->write(part);
    if (!written) {
      return fail(kBroken);
    }
    bytes += written->bytes;
    wake = wake || written->wake;
    if (written->bytes < part.size()) {
      loop_.update_wait();
      break;
    }
  }
  if (wake) {
    Doorbell::ring(peer_bell_.get());
  }
  if (bytes > 0 || (head.empty() && body.empty())) {
    return {Io::Kind::done, bytes};
  }
  // A dead peer never frees space. An empty send detects that.
  const bool gone = loop_.calls().send(fd(), "", 0, MSG_NOSIGNAL) < 0 && errno == EPIPE;
  return gone ? fail("the peer closed the connection") : Io{Io::Kind::would_block, 0};
}

// Corruption gives no room; the `write` that follows reports it.
std::span<char> LocalStream::room() noexcept {
  return writes_memory_ && !guard_.forked() ? channel_->room().value_or(std::span<char>()) : std::span<char>();
}

void LocalStream::commit(std::size_t bytes) noexcept {
  if (channel_->publish(bytes)) {
    Doorbell::ring(peer_bell_.get());
  }
}

void LocalStream::offer_when_busy() {
  const Seconds now = loop_.now();
  writes_ = now < wrote_at_ + kPause ? writes_ + 1 : 1;
  wrote_at_ = now;
  Doorbell* const bell = writes_ == kBusyWrites ? loop_.doorbell() : nullptr;
  if (bell == nullptr || bell->is_full()) {
    return;
  }
  FileDescriptor memory;
  std::unique_ptr<SharedChannel> channel = SharedChannel::create(loop_.calls(), memory);
  const std::array<int, 2> offered{memory.get(), bell->fd()};
  const Io::Kind sent = channel != nullptr ? socket_.send_descriptors(offered).kind : Io::Kind::failed;
  if (sent == Io::Kind::done) {
    channel_ = std::move(channel);
    bell->add(*channel_, fd());
  } else if (sent == Io::Kind::would_block) {
    writes_ = 1;  // retry later: a link with a full socket gains most
  }
}

// The doorbell reports new space. While there is space, the idle socket's writability stands in for it, so that a
// writer that yielded is called again.
std::uint32_t LocalStream::wanted_events(bool reading, bool writing) const noexcept {
  return socket_.wanted_events(reading, writing && (!writes_memory_ || channel_->writable()));
}

}  // namespace peercore::net
