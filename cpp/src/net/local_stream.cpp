#include "peercore/net/local_stream.hpp"

#include <fcntl.h>

#include <algorithm>
#include <array>
#include <cerrno>
#include <cstring>
#include <utility>

namespace peercore::net {
namespace {

constexpr const char* kBroken = "the other side has broken the memory that it shares";

// Whether ringing it does not wait for the process that it comes from, as long as that leaves it so.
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

// ---- reading

Stream::Io LocalStream::read(char* into, std::size_t size) {
  const Lent lent = lend(into, size);
  if (lent.bytes != nullptr && lent.bytes != into) {
    std::memcpy(into, lent.bytes, lent.io.bytes);
  }
  give_back();
  return lent.io;
}

Stream::Lent LocalStream::lend(char* room, std::size_t size) {
  give_back();  // what the last caller did not come to
  while (!reads_memory_) {
    std::vector<FileDescriptor> came;
    Io io = socket_.read(room, size, came);
    if (came.empty()) {
      return {io, room};
    }
    if (!take(std::move(came))) {
      return {fail("the other side sent descriptors that are of no use")};
    }
    if (--io.bytes > 0) {
      return {io, room};
    }
  }
  return guard_.forked() ? Lent{socket_.read(room, size), room} : lend_memory(size);
}

void LocalStream::give_back() noexcept {
  const std::size_t bytes = std::exchange(lent_, 0);
  if (bytes > 0 && !guard_.forked() && channel_->take_out(bytes)) {
    Doorbell::ring(their_bell_.get());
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
      return {io.kind == Io::Kind::done ? fail("the other side writes where it was to write no more") : io};
    }
    ended = true;  // what it wrote before that may have come since
  }
}

bool LocalStream::take(std::vector<FileDescriptor> came) {
  const bool rings = never_blocks(came.back());
  // An offer of which this process had no room for all is refused as any other.
  if (role_ == Role::accepted && channel_ == nullptr && (came.size() == 2 || !came.back().is_open())) {
    Doorbell* const bell = rings ? loop_.doorbell() : nullptr;
    if (bell != nullptr && !bell->is_full() && loop_.calls().is_same_user(fd()) == 1) {
      channel_ = SharedChannel::open(came.front());
    }
    if (channel_ != nullptr) {
      bell->add(*channel_, fd());
      their_bell_ = std::move(came.back());
    }
    return true;
  }
  if (came.size() != 1 || channel_ == nullptr) {
    return false;
  }
  reads_memory_ = true;
  if (!their_bell_.is_open() && rings) {
    their_bell_ = std::move(came.front());
  }
  return their_bell_.is_open();
}

Stream::Io LocalStream::peek() {
  return reads_memory_ && channel_->readable() ? Io{Io::Kind::done, 1} : socket_.peek();
}

// ---- writing

Stream::Io LocalStream::write(std::string_view head, std::string_view body) {
  if (!writes_memory_ && their_bell_.is_open()) {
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
      loop_.wait_anew();
      break;
    }
  }
  if (wake) {
    Doorbell::ring(their_bell_.get());
  }
  if (bytes > 0 || (head.empty() && body.empty())) {
    return {Io::Kind::done, bytes};
  }
  // Nobody will make room in the memory when the other side has gone. Sending nothing tells, without a byte on its way.
  const bool gone = loop_.calls().send(fd(), "", 0, MSG_NOSIGNAL) < 0 && errno == EPIPE;
  return gone ? fail("the other side has gone") : Io{Io::Kind::would_block, 0};
}

// Of broken memory the `write` tells that follows when there is no room.
std::span<char> LocalStream::room() noexcept {
  return writes_memory_ && !guard_.forked() ? channel_->room().value_or(std::span<char>()) : std::span<char>();
}

void LocalStream::commit(std::size_t bytes) noexcept {
  if (channel_->put_in(bytes)) {
    Doorbell::ring(their_bell_.get());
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
    writes_ = 1;  // another try later: a link whose socket is full gains most
  }
}

// Of room in the memory the doorbell tells. While there is some, the socket does, which has nothing to send and is
// writable: who wrote enough for one turn is called in the next.
std::uint32_t LocalStream::wanted_events(bool reading, bool writing) const noexcept {
  return socket_.wanted_events(reading, writing && (!writes_memory_ || channel_->writable()));
}

}  // namespace peercore::net
