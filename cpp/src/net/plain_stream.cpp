#include "peercore/net/plain_stream.hpp"

#include <array>
#include <cerrno>
#include <cstring>
#include <string>

#include "peercore/base/platform/control_messages.hpp"
#include "peercore/base/platform/sockets.hpp"

namespace peercore::net {
namespace {

// sendmsg only reads from the non-const iovec.
iovec part(std::string_view bytes) noexcept { return {const_cast<char*>(bytes.data()), bytes.size()}; }

// The buffer for ancillary data.
struct alignas(cmsghdr) Control {
  std::array<char, CMSG_SPACE(PlainStream::kMaxDescriptors * sizeof(int))> bytes;
};

}  // namespace

PlainStream::~PlainStream() {
  if (socket_.is_open() && !guard_.forked()) {
    platform::restore_tcp_timers(socket_.get());
  }
}

bool PlainStream::is_usable() {
  if (guard_.forked()) {
    error_ = Error{Errc::forked, {}};
    return false;
  }
  return true;
}

Stream::Io PlainStream::failed_io(const char* what) {
  if (errno == EAGAIN || errno == EWOULDBLOCK || errno == EINTR) {
    return {Io::Kind::would_block, 0};
  }
  error_ = Error{Errc::connection_lost, std::string(what) + ": " + describe_errno(errno)};
  return {Io::Kind::failed, 0};
}

Stream::Io PlainStream::receive(char* into, std::size_t size, int flags) {
  if (!is_usable()) {
    return {Io::Kind::failed, 0};
  }
  const ssize_t got = calls_.recv(socket_.get(), into, size, flags);
  if (got > 0) {
    return {Io::Kind::done, static_cast<std::size_t>(got)};
  }
  return got == 0 ? Io{Io::Kind::closed, 0} : failed_io("receiving");
}

Stream::Io PlainStream::read(char* into, std::size_t size) { return receive(into, size, 0); }

Stream::Io PlainStream::peek() {
  char byte = 0;
  return receive(&byte, 1, MSG_PEEK);
}

Stream::Io PlainStream::write(std::string_view head, std::string_view body) {
  if (!is_usable()) {
    return {Io::Kind::failed, 0};
  }
  ssize_t sent = 0;
  if (head.empty() || body.empty()) {
    const std::string_view all = head.empty() ? body : head;
    sent = all.empty() ? 0 : calls_.send(socket_.get(), all.data(), all.size(), MSG_NOSIGNAL);
  } else {
    std::array<iovec, 2> parts{part(head), part(body)};
    msghdr message{};
    message.msg_iov = parts.data();
    message.msg_iovlen = 2;
    sent = calls_.sendmsg(socket_.get(), message, MSG_NOSIGNAL);
  }
  return sent >= 0 ? Io{Io::Kind::done, static_cast<std::size_t>(sent)} : failed_io("sending");
}

Stream::Io PlainStream::send_descriptors(std::span<const int> descriptors) {
  if (!is_usable()) {
    return {Io::Kind::failed, 0};
  }
  char byte = 0;
  iovec part{&byte, 1};
  Control control{};
  msghdr message{};
  message.msg_iov = &part;
  message.msg_iovlen = 1;
  message.msg_control = control.bytes.data();
  platform::write_control(message, SOL_SOCKET, SCM_RIGHTS, descriptors.data(), descriptors.size_bytes());
  return calls_.sendmsg(socket_.get(), message, MSG_NOSIGNAL) == 1 ? Io{Io::Kind::done, 1} : failed_io("sending");
}

Stream::Io PlainStream::read(char* into, std::size_t size, std::vector<FileDescriptor>& descriptors_received) {
  if (!is_usable()) {
    return {Io::Kind::failed, 0};
  }
  iovec part{into, size};
  Control control{};
  msghdr message{};
  message.msg_iov = &part;
  message.msg_iovlen = 1;
  message.msg_control = control.bytes.data();
  message.msg_controllen = sizeof control.bytes;
  const ssize_t got = calls_.recvmsg(socket_.get(), message);
  if (got <= 0) {
    return got == 0 ? Io{Io::Kind::closed, 0} : failed_io("receiving");
  }
  platform::for_each_control(message, SOL_SOCKET, SCM_RIGHTS, [&](const char* data, std::size_t bytes) {
    for (std::size_t at = 0; at + sizeof(int) <= bytes; at += sizeof(int)) {
      int descriptor = -1;
      std::memcpy(&descriptor, data + at, sizeof descriptor);
      descriptors_received.emplace_back(descriptor);
    }
  });
  if ((message.msg_flags & MSG_CTRUNC) != 0) {
    descriptors_received.emplace_back();
  }
  return {Io::Kind::done, static_cast<std::size_t>(got)};
}

std::uint32_t PlainStream::wanted_events(bool reading, bool writing) const noexcept {
  return (reading ? kReadable : 0U) | (writing ? kWritable : 0U);
}

void PlainStream::shutdown() noexcept {
  if (socket_.is_open() && !guard_.forked()) {
    platform::restore_tcp_timers(socket_.get());
    // It fails only when the connection is gone already.
    static_cast<void>(calls_.shutdown(socket_.get(), SHUT_WR));
  }
}

}  // namespace peercore::net
