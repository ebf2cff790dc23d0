#include "peercore/net/system_calls.hpp"

#include <netinet/in.h>
#include <netinet/tcp.h>

#include <cstring>
#include <system_error>

#include "peercore/base/platform/sockets.hpp"

namespace peercore::net {
namespace {

class RealCalls final : public SystemCalls {
 public:
  ssize_t recv(int fd, void* into, std::size_t size, int flags) override { return ::recv(fd, into, size, flags); }
  ssize_t send(int fd, const void* from, std::size_t size, int flags) override { return ::send(fd, from, size, flags); }
  ssize_t sendmsg(int fd, const msghdr& message, int flags) override { return ::sendmsg(fd, &message, flags); }
  ssize_t recvmsg(int fd, msghdr& message) override { return platform::receive_with_descriptors(fd, message); }

  int socket(int family, int type, int protocol) override { return platform::open_socket(family, type, protocol); }
  int connect(int fd, const sockaddr* to, socklen_t size) override { return ::connect(fd, to, size); }
  int bind(int fd, const sockaddr* to, socklen_t size) override { return ::bind(fd, to, size); }
  int listen(int fd, int backlog) override { return ::listen(fd, backlog); }
  int accept(int fd, sockaddr* from, socklen_t* size) override { return platform::accept_socket(fd, from, size); }
  int getsockname(int fd, sockaddr* near, socklen_t* size) override { return ::getsockname(fd, near, size); }
  int shutdown(int fd, int how) override { return ::shutdown(fd, how); }
  int setsockopt(int fd, int level, int name, int value) override {
    return ::setsockopt(fd, level, name, &value, sizeof value);
  }
  int socket_error(int fd) override {
    int error = 0;
    socklen_t size = sizeof error;
    return ::getsockopt(fd, SOL_SOCKET, SO_ERROR, &error, &size) == 0 ? error : -1;
  }

  int is_connected_to_itself(int fd) override {
    sockaddr_storage near{};
    sockaddr_storage far{};
    socklen_t near_size = sizeof near;
    socklen_t far_size = sizeof far;
    if (::getsockname(fd, reinterpret_cast<sockaddr*>(&near), &near_size) != 0 ||
        ::getpeername(fd, reinterpret_cast<sockaddr*>(&far), &far_size) != 0) {
      return -1;
    }
    return near_size == far_size && std::memcmp(&near, &far, near_size) == 0 ? 1 : 0;
  }

  int is_same_user(int fd) override { return platform::is_same_user(fd); }
  int shared_memory(std::size_t size) override { return platform::create_sealed_memory(size); }

  std::unique_ptr<platform::EventSet> event_set() override { return platform::EventSet::create(); }
  platform::Wakeup wakeup() override { return platform::Wakeup::create(); }
};

}  // namespace

SystemCalls& SystemCalls::real() noexcept {
  static RealCalls calls;
  return calls;
}

void tune_tcp(SystemCalls& calls, int fd) {
  static_cast<void>(calls.setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, 1));
  static_cast<void>(calls.setsockopt(fd, SOL_SOCKET, SO_KEEPALIVE, 1));
  for (const auto& [name, value] : platform::tcp_timer_options()) {
    static_cast<void>(calls.setsockopt(fd, IPPROTO_TCP, name, value));
  }
}

std::string describe_errno(int number) { return std::system_category().message(number); }

}  // namespace peercore::net
