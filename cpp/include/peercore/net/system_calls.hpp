#pragma once

#include <sys/epoll.h>
#include <sys/socket.h>
#include <sys/types.h>

#include <cstddef>
#include <ctime>
#include <string>

namespace peercore::net {

/// The system calls of the network code, so that tests can inject failures. Each method behaves like its namesake and
/// returns -1 with `errno` on failure. `real()` is thread-safe.
class SystemCalls {
 public:
  SystemCalls() = default;
  SystemCalls(const SystemCalls&) = delete;
  SystemCalls& operator=(const SystemCalls&) = delete;
  virtual ~SystemCalls() = default;

  /// The system itself; lives as long as the process.
  [[nodiscard]] static SystemCalls& real() noexcept;

  virtual ssize_t recv(int fd, void* into, std::size_t size, int flags) = 0;
  virtual ssize_t send(int fd, const void* from, std::size_t size, int flags) = 0;
  virtual ssize_t sendmsg(int fd, const msghdr& message, int flags) = 0;
  virtual ssize_t recvmsg(int fd, msghdr& message, int flags) = 0;

  virtual int socket(int family, int type, int protocol) = 0;
  virtual int connect(int fd, const sockaddr* to, socklen_t size) = 0;
  virtual int bind(int fd, const sockaddr* to, socklen_t size) = 0;
  virtual int listen(int fd, int backlog) = 0;
  /// The new socket is non-blocking and closed on exec.
  virtual int accept(int fd, sockaddr* from, socklen_t* size) = 0;
  virtual int getsockname(int fd, sockaddr* near, socklen_t* size) = 0;
  virtual int shutdown(int fd, int how) = 0;
  virtual int setsockopt(int fd, int level, int name, int value) = 0;
  /// SO_ERROR: the pending error or 0; -1 with `errno` if the query failed.
  virtual int socket_error(int fd) = 0;

  /// 1 if both ends of a TCP connection have the same address, 0 if not, -1 with `errno`. Dialling an unused local port
  /// can connect to itself (simultaneous open, RFC 9293 section 3.5).
  virtual int is_connected_to_itself(int fd) = 0;

  /// 1 if the peer of a Unix socket runs as this user, 0 if not, -1 with `errno`.
  virtual int is_same_user(int fd) = 0;

  virtual int epoll_create() = 0;
  virtual int epoll_ctl(int epoll, int operation, int fd, epoll_event* event) = 0;
  /// Never waits.
  virtual int epoll_poll(int epoll, epoll_event* events, int max) = 0;

  /// Non-blocking, closed on exec.
  virtual int eventfd() = 0;
  /// A zeroed memfd of `size` bytes, sealed against resizing. Closed on exec.
  virtual int shared_memory(std::size_t size) = 0;
  /// Monotonic, non-blocking, closed on exec.
  virtual int timerfd_create() = 0;
  /// Absolute time of the monotonic clock; {0, 0} disarms.
  virtual int timerfd_settime(int fd, const timespec& when) = 0;
};

/// Sets TCP_NODELAY, and keepalive probes after 60 s of silence. Caps the retransmission timeout at a second
/// (Linux 6.15), so that a connection recovers soon after an outage. Failures are ignored.
void tune_tcp(SystemCalls& calls, int fd);

/// "Connection refused" for ECONNREFUSED. Thread-safe.
[[nodiscard]] std::string describe_errno(int number);

}  // namespace peercore::net
