#pragma once

#include <algorithm>
#include <cerrno>
#include <cstddef>
#include <limits>
#include <memory>
#include <utility>

#include "peercore/net/system_calls.hpp"

namespace peercore::net::testing {

/// The real system, but the Nth call of some kinds fails with an errno of the test's choice, and transfers can be made
/// short. Not thread-safe.
class FailingCalls final : public SystemCalls {
 public:
  static constexpr std::size_t kNever = std::numeric_limits<std::size_t>::max();

  std::size_t fail_at = kNever;  ///< counted from 0 over all calls that can fail
  int fail_with = ECONNRESET;
  std::size_t made = 0;             ///< calls so far
  std::size_t most_bytes = kNever;  ///< of one recv or send
  bool block_sends = false;
  bool other_user = false;  ///< at the other end of Unix sockets
  std::size_t sends = 0;

  ssize_t recv(int fd, void* into, std::size_t size, int flags) override {
    return fails() ? -1 : real().recv(fd, into, size < most_bytes ? size : most_bytes, flags);
  }
  ssize_t send(int fd, const void* from, std::size_t size, int flags) override {
    return fails() || blocked() ? -1 : real().send(fd, from, size < most_bytes ? size : most_bytes, flags);
  }
  ssize_t sendmsg(int fd, const msghdr& message, int flags) override {
    if (fails() || blocked()) {
      return -1;
    }
    if (most_bytes == kNever || message.msg_controllen > 0) {
      return real().sendmsg(fd, message, flags);
    }
    const iovec& first = message.msg_iov[0];
    return real().send(fd, first.iov_base, first.iov_len < most_bytes ? first.iov_len : most_bytes, flags);
  }
  ssize_t recvmsg(int fd, msghdr& message) override {
    message.msg_iov[0].iov_len = std::min(message.msg_iov[0].iov_len, most_bytes);
    return fails() ? -1 : real().recvmsg(fd, message);
  }
  int socket(int family, int type, int protocol) override {
    return fails() ? -1 : real().socket(family, type, protocol);
  }
  int connect(int fd, const sockaddr* to, socklen_t size) override {
    return fails() ? -1 : real().connect(fd, to, size);
  }
  int bind(int fd, const sockaddr* to, socklen_t size) override { return fails() ? -1 : real().bind(fd, to, size); }
  int listen(int fd, int backlog) override { return fails() ? -1 : real().listen(fd, backlog); }
  int accept(int fd, sockaddr* from, socklen_t* size) override { return fails() ? -1 : real().accept(fd, from, size); }
  int getsockname(int fd, sockaddr* near, socklen_t* size) override {
    return fails() ? -1 : real().getsockname(fd, near, size);
  }
  int shutdown(int fd, int how) override { return fails() ? -1 : real().shutdown(fd, how); }
  int setsockopt(int fd, int level, int name, int value) override {
    return fails() ? -1 : real().setsockopt(fd, level, name, value);
  }
  int socket_error(int fd) override { return fails() ? -1 : real().socket_error(fd); }
  int is_connected_to_itself(int fd) override { return fails() ? -1 : real().is_connected_to_itself(fd); }
  int is_same_user(int fd) override { return fails() ? -1 : (other_user ? 0 : real().is_same_user(fd)); }
  int shared_memory(std::size_t size) override { return fails() ? -1 : real().shared_memory(size); }
  std::unique_ptr<platform::EventSet> event_set() override {
    return fails() ? nullptr : std::make_unique<FailingSet>(*this);
  }
  platform::Wakeup wakeup() override { return fails() ? platform::Wakeup() : real().wakeup(); }

 private:
  class FailingSet final : public platform::EventSet {
   public:
    explicit FailingSet(FailingCalls& calls) : calls_(calls) {}

    [[nodiscard]] int fd() const noexcept override { return real_->fd(); }
    bool add(int fd, std::uint32_t events, std::uint64_t tag) override {
      return !calls_.fails() && real_->add(fd, events, tag);
    }
    bool modify(int fd, std::uint32_t events, std::uint64_t tag) noexcept override {
      return !calls_.fails() && real_->modify(fd, events, tag);
    }
    void remove(int fd) noexcept override { real_->remove(fd); }
    bool set_alarm(Seconds when) noexcept override { return !calls_.fails() && real_->set_alarm(when); }
    std::size_t fetch(std::span<Event> into) noexcept override { return calls_.fails() ? 0 : real_->fetch(into); }

   private:
    FailingCalls& calls_;
    std::unique_ptr<EventSet> real_ = real().event_set();
  };

  bool fails() {
    if (made++ != fail_at) {
      return false;
    }
    errno = fail_with;
    return true;
  }
  bool blocked() {
    ++sends;
    errno = EAGAIN;
    return block_sends;
  }
};

}  // namespace peercore::net::testing
