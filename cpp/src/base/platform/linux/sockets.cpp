#include "peercore/base/platform/sockets.hpp"

#include <fcntl.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <sys/ioctl.h>
#include <sys/mman.h>
#include <unistd.h>

#include <algorithm>
#include <array>
#include <cerrno>
#include <ctime>

// After <ctime>, because it needs `timespec`.
#include <linux/errqueue.h>
#include <linux/sockios.h>

#include "peercore/base/file_descriptor.hpp"
#include "peercore/base/platform/control_messages.hpp"

namespace peercore::platform {
namespace {

constexpr int kRtoMaxMs = 44;  // TCP_RTO_MAX_MS of Linux 6.15, which the headers of older systems lack

mmsghdr* as_mmsghdr(std::span<DatagramHeader> headers) noexcept {
  static_assert(sizeof(DatagramHeader) == sizeof(mmsghdr) &&
                offsetof(DatagramHeader, size) == offsetof(mmsghdr, msg_len));
  return reinterpret_cast<mmsghdr*>(headers.data());
}

std::size_t receive_batch(int fd, std::span<DatagramHeader> headers, bool bounced) noexcept {
  const auto count = static_cast<unsigned>(headers.size());
  const int found = ::recvmmsg(fd, as_mmsghdr(headers), count, MSG_DONTWAIT | (bounced ? MSG_ERRQUEUE : 0), nullptr);
  return static_cast<std::size_t>(std::max(found, 0));
}

}  // namespace

int open_socket(int family, int type, int protocol) noexcept {
  return ::socket(family, type | SOCK_NONBLOCK | SOCK_CLOEXEC, protocol);
}

int accept_socket(int listener, sockaddr* from, socklen_t* size) noexcept {
  return ::accept4(listener, from, size, SOCK_NONBLOCK | SOCK_CLOEXEC);
}

// ---- TCP

std::span<const TcpOption> tcp_timer_options() noexcept {
  static constexpr std::array<TcpOption, 3> kOptions{{
      {TCP_KEEPIDLE, 60},  // the default is two hours, but a NAT forgets a silent flow within minutes
      {kRtoMaxMs, 1000},
      {TCP_USER_TIMEOUT, 924'600},  // the default timeout in ms: 15 retries without the cap above
  }};
  return kOptions;
}

// The system goes on sending what a socket has left when it is closed or shut down. With the cap, it would repeat that
// to a silent peer every second for a quarter of an hour. With its defaults, it backs off.
void restore_tcp_timers(int fd) noexcept {
  const auto set = [&](int name, int ms) { return ::setsockopt(fd, IPPROTO_TCP, name, &ms, sizeof ms) == 0; };
  if (set(TCP_USER_TIMEOUT, 0)) {  // that fails for a Unix socket
    set(kRtoMaxMs, 120'000);
  }
}

std::optional<std::size_t> unacknowledged_bytes(int fd) noexcept {
  int bytes = 0;
  return ::ioctl(fd, SIOCOUTQ, &bytes) == 0 ? std::optional(static_cast<std::size_t>(bytes)) : std::nullopt;
}

// ---- Links through shared memory

bool has_shared_memory_links() noexcept { return true; }

bool has_abstract_sockets() noexcept { return true; }

int is_same_user(int fd) noexcept {
  ucred other{};
  socklen_t size = sizeof other;
  if (::getsockopt(fd, SOL_SOCKET, SO_PEERCRED, &other, &size) != 0) {
    return -1;
  }
  return other.uid == ::geteuid() ? 1 : 0;
}

ssize_t receive_with_descriptors(int fd, msghdr& message) noexcept { return ::recvmsg(fd, &message, MSG_CMSG_CLOEXEC); }

int create_sealed_memory(std::size_t size) noexcept {
  FileDescriptor memory(::memfd_create("peercore", MFD_CLOEXEC | MFD_ALLOW_SEALING));
  const bool made = memory.is_open() && ::ftruncate(memory.get(), static_cast<off_t>(size)) == 0 &&
                    ::fcntl(memory.get(), F_ADD_SEALS, F_SEAL_SHRINK | F_SEAL_GROW | F_SEAL_SEAL) == 0;
  return made ? memory.release() : -1;
}

bool is_sealed_against_shrinking(int fd) noexcept {
  const int seals = ::fcntl(fd, F_GET_SEALS);
  return seals >= 0 && (static_cast<unsigned>(seals) & F_SEAL_SHRINK) != 0;
}

// ---- UDP

std::size_t receive_datagrams(int fd, std::span<DatagramHeader> headers) noexcept {
  return receive_batch(fd, headers, false);
}

std::size_t send_datagrams(int fd, std::span<DatagramHeader> headers) noexcept {
  const int sent = ::sendmmsg(fd, as_mmsghdr(headers), static_cast<unsigned>(headers.size()), MSG_DONTWAIT);
  return static_cast<std::size_t>(std::max(sent, 0));
}

void keep_bounced_datagrams(int fd, bool ipv6) noexcept {
  const int on = 1;
  ::setsockopt(fd, IPPROTO_IP, IP_RECVERR, &on, sizeof on);
  if (ipv6) {
    ::setsockopt(fd, IPPROTO_IPV6, IPV6_RECVERR, &on, sizeof on);
  }
}

std::size_t receive_bounced_datagrams(int fd, std::span<DatagramHeader> headers) noexcept {
  return receive_batch(fd, headers, true);
}

bool says_unreachable(const DatagramHeader& bounced, bool ipv6) noexcept {
  const auto error = ipv6 ? read_control<sock_extended_err>(bounced.message, IPPROTO_IPV6, IPV6_RECVERR)
                          : read_control<sock_extended_err>(bounced.message, IPPROTO_IP, IP_RECVERR);
  return error.ee_errno == ECONNREFUSED || error.ee_errno == EHOSTUNREACH;
}

}  // namespace peercore::platform
