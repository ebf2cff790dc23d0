#include "peercore/net/system_calls.hpp"

#include <fcntl.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <sys/eventfd.h>
#include <sys/mman.h>
#include <sys/timerfd.h>
#include <unistd.h>

#include <cstring>
#include <system_error>

#include "peercore/net/file_descriptor.hpp"

namespace peercore::net {
namespace {

class RealCalls final : public SystemCalls {
 public:
  ssize_t recv(int fd, void* into, std::size_t size, int flags) override { return ::recv(fd, into, size, flags); }
  ssize_t send(int fd, const void* from, std::size_t size, int flags) override { return ::send(fd, from, size, flags); }
  ssize_t sendmsg(int fd, const msghdr& message, int flags) override { return ::sendmsg(fd, &message, flags); }
  ssize_t recvmsg(int fd, msghdr& message, int flags) override { return ::recvmsg(fd, &message, flags); }

  int socket(int family, int type, int protocol) override { return ::socket(family, type, protocol); }
  int connect(int fd, const sockaddr* to, socklen_t size) override { return ::connect(fd, to, size); }
  int bind(int fd, const sockaddr* to, socklen_t size) override { return ::bind(fd, to, size); }
  int listen(int fd, int backlog) override { return ::listen(fd, backlog); }
  int accept(int fd, sockaddr* from, socklen_t* size) override {
    return ::accept4(fd, from, size, SOCK_NONBLOCK | SOCK_CLOEXEC);
  }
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

  int is_same_user(int fd) override {
    ucred other{};
    socklen_t size = sizeof other;
    if (::getsockopt(fd, SOL_SOCKET, SO_PEERCRED, &other, &size) != 0) {
      return -1;
    }
    return other.uid == ::geteuid() ? 1 : 0;
  }

  int epoll_create() override { return ::epoll_create1(EPOLL_CLOEXEC); }
  int epoll_ctl(int epoll, int operation, int fd, epoll_event* event) override {
    return ::epoll_ctl(epoll, operation, fd, event);
  }
  int epoll_poll(int epoll, epoll_event* events, int max) override { return ::epoll_wait(epoll, events, max, 0); }

  int eventfd() override { return ::eventfd(0, EFD_CLOEXEC | EFD_NONBLOCK); }
  int shared_memory(std::size_t size) override {
    FileDescriptor memory(::memfd_create("peercore", MFD_CLOEXEC | MFD_ALLOW_SEALING));
    const bool made = memory.is_open() && ::ftruncate(memory.get(), static_cast<off_t>(size)) == 0 &&
                      ::fcntl(memory.get(), F_ADD_SEALS, F_SEAL_SHRINK | F_SEAL_GROW | F_SEAL_SEAL) == 0;
    return made ? memory.release() : -1;
  }
  int timerfd_create() override { return ::timerfd_create(CLOCK_MONOTONIC, TFD_CLOEXEC | TFD_NONBLOCK); }
  int timerfd_settime(int fd, const timespec& when) override {
    const itimerspec once{{0, 0}, when};
    return ::timerfd_settime(fd, TFD_TIMER_ABSTIME, &once, nullptr);
  }
};

}  // namespace

SystemCalls& SystemCalls::real() noexcept {
  static RealCalls calls;
  return calls;
}

void tune_tcp(SystemCalls& calls, int fd) {
  constexpr int kRtoMaxMs = 44;            // TCP_RTO_MAX_MS, which the headers of older systems lack
  constexpr int kUserTimeoutMs = 924'600;  // Linux's default timeout, 15 retries without the cap above
  constexpr int kFirstProbeS = 60;  // Linux's default is two hours, but a NAT forgets a silent flow within minutes
  static_cast<void>(calls.setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, 1));
  static_cast<void>(calls.setsockopt(fd, SOL_SOCKET, SO_KEEPALIVE, 1));
  static_cast<void>(calls.setsockopt(fd, IPPROTO_TCP, TCP_KEEPIDLE, kFirstProbeS));
  static_cast<void>(calls.setsockopt(fd, IPPROTO_TCP, kRtoMaxMs, 1000));
  static_cast<void>(calls.setsockopt(fd, IPPROTO_TCP, TCP_USER_TIMEOUT, kUserTimeoutMs));
}

std::string describe_errno(int number) { return std::system_category().message(number); }

}  // namespace peercore::net
