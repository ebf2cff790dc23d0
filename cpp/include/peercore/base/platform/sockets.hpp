#pragma once

#include <sys/socket.h>
#include <sys/types.h>

#include <cstddef>
#include <optional>
#include <span>

namespace peercore::platform {

/// Like socket() and accept(). The new socket is non-blocking, and closed on exec.
[[nodiscard]] int open_socket(int family, int type, int protocol) noexcept;
[[nodiscard]] int accept_socket(int listener, sockaddr* from, socklen_t* size) noexcept;

// ---- TCP

struct TcpOption {
  int name;
  int value;
};

/// The options for keepalive probes after 60 s of silence. On Linux they also cap the retransmission timeout at a
/// second, so that a connection recovers soon after an outage.
[[nodiscard]] std::span<const TcpOption> tcp_timer_options() noexcept;

/// Undoes that cap. Call it before a socket is closed or shut down. Does nothing for a Unix socket.
void restore_tcp_timers(int fd) noexcept;

/// The bytes that were written and that the peer has not acknowledged. The POSIX build does not know.
[[nodiscard]] std::optional<std::size_t> unacknowledged_bytes(int fd) noexcept;

// ---- Links through shared memory, which the POSIX build lacks. There the other functions fail with ENOSYS.

[[nodiscard]] bool has_shared_memory_links() noexcept;

/// Whether Unix sockets can have abstract names. Between processes, such a link begins on one.
[[nodiscard]] bool has_abstract_sockets() noexcept;

/// 1 if the peer of a Unix socket runs as this user, 0 if not, -1 with `errno`.
[[nodiscard]] int is_same_user(int fd) noexcept;

/// Like recvmsg(). Received descriptors are closed on exec.
[[nodiscard]] ssize_t receive_with_descriptors(int fd, msghdr& message) noexcept;

/// A zeroed file of `size` bytes in memory, sealed against resizing, and closed on exec. -1 with `errno` on failure.
[[nodiscard]] int create_sealed_memory(std::size_t size) noexcept;
[[nodiscard]] bool is_sealed_against_shrinking(int fd) noexcept;

// ---- UDP

struct DatagramHeader {
  msghdr message;
  unsigned size;  ///< of a received datagram
};

/// Neither waits. Both return the number of datagrams, which is 0 if the first one fails.
[[nodiscard]] std::size_t receive_datagrams(int fd, std::span<DatagramHeader> headers) noexcept;
[[nodiscard]] std::size_t send_datagrams(int fd, std::span<DatagramHeader> headers) noexcept;

/// Makes a socket keep the datagrams that caused an ICMP error, and report `kError`. The POSIX build keeps none.
void keep_bounced_datagrams(int fd, bool ipv6) noexcept;
/// Like `receive_datagrams`, for those. Each header needs room for control messages.
[[nodiscard]] std::size_t receive_bounced_datagrams(int fd, std::span<DatagramHeader> headers) noexcept;
/// Whether it bounced because its destination is unreachable, and not for a reason such as the path's MTU.
[[nodiscard]] bool says_unreachable(const DatagramHeader& bounced, bool ipv6) noexcept;

}  // namespace peercore::platform
