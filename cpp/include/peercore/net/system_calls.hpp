#pragma once

#include <sys/socket.h>
#include <sys/types.h>

#include <cstddef>
#include <memory>
#include <string>

#include "peercore/base/platform/events.hpp"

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
  /// Received descriptors are closed on exec.
  virtual ssize_t recvmsg(int fd, msghdr& message) = 0;

  /// The new socket is non-blocking and closed on exec.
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

  /// See `platform::create_sealed_memory`.
  virtual int shared_memory(std::size_t size) = 0;

  /// These two fail as their `create` does.
  virtual std::unique_ptr<platform::EventSet> event_set() = 0;
  virtual platform::Wakeup wakeup() = 0;
};

/// Sets TCP_NODELAY, keepalive probes and `platform::tcp_timer_options`. Failures are ignored.
void tune_tcp(SystemCalls& calls, int fd);

/// "Connection refused" for ECONNREFUSED. Thread-safe.
[[nodiscard]] std::string describe_errno(int number);

}  // namespace peercore::net
