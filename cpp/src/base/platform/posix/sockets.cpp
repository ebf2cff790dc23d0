#include "peercore/base/platform/sockets.hpp"

#include <fcntl.h>
#include <netinet/in.h>
#include <netinet/tcp.h>

#include <array>
#include <cerrno>

namespace peercore::platform {
namespace {

#ifdef __APPLE__
constexpr int kKeepaliveIdle = TCP_KEEPALIVE;
#else
constexpr int kKeepaliveIdle = TCP_KEEPIDLE;
#endif

// Neither call can fail on a descriptor that was just opened.
int with_flags(int fd) noexcept {
  if (fd >= 0) {
    ::fcntl(fd, F_SETFD, FD_CLOEXEC);
    ::fcntl(fd, F_SETFL, O_NONBLOCK);
  }
  return fd;
}

int not_available() noexcept {
  errno = ENOSYS;
  return -1;
}

}  // namespace

int open_socket(int family, int type, int protocol) noexcept { return with_flags(::socket(family, type, protocol)); }

int accept_socket(int listener, sockaddr* from, socklen_t* size) noexcept {
  return with_flags(::accept(listener, from, size));
}

// ---- TCP

std::span<const TcpOption> tcp_timer_options() noexcept {
  static constexpr std::array<TcpOption, 1> kOptions{{{kKeepaliveIdle, 60}}};
  return kOptions;
}

void restore_tcp_timers(int /*fd*/) noexcept {}

std::optional<std::size_t> unacknowledged_bytes(int /*fd*/) noexcept { return std::nullopt; }

// ---- Links through shared memory

bool has_shared_memory_links() noexcept { return false; }

bool has_abstract_sockets() noexcept { return false; }

int is_same_user(int /*fd*/) noexcept { return not_available(); }

ssize_t receive_with_descriptors(int /*fd*/, msghdr& /*message*/) noexcept { return not_available(); }

int create_sealed_memory(std::size_t /*size*/) noexcept { return not_available(); }

bool is_sealed_against_shrinking(int /*fd*/) noexcept { return false; }

// ---- UDP

std::size_t receive_datagrams(int fd, std::span<DatagramHeader> headers) noexcept {
  std::size_t count = 0;
  for (DatagramHeader& header : headers) {
    const ssize_t size = ::recvmsg(fd, &header.message, MSG_DONTWAIT);
    if (size < 0) {
      break;
    }
    header.size = static_cast<unsigned>(size);
    ++count;
  }
  return count;
}

std::size_t send_datagrams(int fd, std::span<DatagramHeader> headers) noexcept {
  std::size_t count = 0;
  for (DatagramHeader& header : headers) {
    if (header.message.msg_controllen == 0) {
      header.message.msg_control = nullptr;  // BSD systems reject an empty control buffer
    }
    if (::sendmsg(fd, &header.message, MSG_DONTWAIT) < 0) {
      break;
    }
    ++count;
  }
  return count;
}

void keep_bounced_datagrams(int /*fd*/, bool /*ipv6*/) noexcept {}

std::size_t receive_bounced_datagrams(int /*fd*/, std::span<DatagramHeader> /*headers*/) noexcept { return 0; }

bool says_unreachable(const DatagramHeader& /*bounced*/, bool /*ipv6*/) noexcept { return false; }

}  // namespace peercore::platform
