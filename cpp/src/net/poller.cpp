#include "peercore/net/poller.hpp"

#include <algorithm>
#include <array>
#include <cerrno>

namespace peercore::net {
namespace {

Error failed(const char* what) { return {Errc::connect_failed, std::string(what) + ": " + describe_errno(errno)}; }

constexpr std::uint64_t pack(int fd, std::uint32_t generation) noexcept {
  return (static_cast<std::uint64_t>(generation) << 32U) | static_cast<std::uint32_t>(fd);
}

}  // namespace

Result<std::unique_ptr<Poller>> Poller::create(SystemCalls& calls) {
  FileDescriptor epoll(calls.epoll_create());
  if (!epoll.is_open()) {
    return failed("no epoll set");
  }
  return std::unique_ptr<Poller>(new Poller(calls, std::move(epoll)));
}

Poller::Entry* Poller::find(int fd, const Handler& handler) noexcept {
  const auto index = static_cast<std::size_t>(fd);
  const bool known = fd >= 0 && index < entries_.size() && entries_[index].handler == &handler;
  return known ? &entries_[index] : nullptr;
}

int Poller::control(int operation, int fd, const Entry& entry) noexcept {
  epoll_event event{};
  event.events = entry.events;
  event.data.u64 = pack(fd, entry.generation);
  return calls_.epoll_ctl(epoll_.get(), operation, fd, &event);
}

Result<void> Poller::add(int fd, std::uint32_t events, Handler& handler) {
  if (guard_.forked()) {
    return Errc::forked;
  }
  if (fd < 0) {
    return Error{Errc::invalid_argument, "no open descriptor"};
  }
  if (static_cast<std::size_t>(fd) >= entries_.size()) {
    entries_.resize(static_cast<std::size_t>(fd) + 1);
  }
  Entry& entry = entries_[static_cast<std::size_t>(fd)];
  if (entry.handler != nullptr) {
    return Error{Errc::invalid_argument, "this descriptor has a handler already"};
  }
  entry.events = events;
  ++entry.generation;
  if (control(EPOLL_CTL_ADD, fd, entry) != 0) {
    return failed("cannot wait for a socket");
  }
  entry.handler = &handler;
  ++size_;
  return {};
}

Result<void> Poller::modify(int fd, std::uint32_t events, Handler& handler) {
  if (guard_.forked()) {
    return Errc::forked;
  }
  Entry* const entry = find(fd, handler);
  if (entry == nullptr) {
    return Error{Errc::invalid_argument, "this descriptor is not registered with this handler"};
  }
  if (entry->events == events) {
    return {};
  }
  Entry changed = *entry;
  changed.events = events;
  if (control(EPOLL_CTL_MOD, fd, changed) != 0) {
    return failed("cannot wait for a socket");
  }
  entry->events = events;
  return {};
}

void Poller::remove(int fd, const Handler& handler) noexcept {
  Entry* const entry = find(fd, handler);
  if (entry == nullptr) {
    return;
  }
  entry->handler = nullptr;
  --size_;
  if (!guard_.forked()) {
    // It fails only for a descriptor that is closed already, which the system has then removed itself.
    static_cast<void>(control(EPOLL_CTL_DEL, fd, *entry));
  }
}

std::optional<std::uint32_t> Poller::wanted(int fd) const noexcept {
  const auto index = static_cast<std::size_t>(fd);
  const bool known = index < entries_.size() && entries_[index].handler != nullptr;
  return known ? std::optional(entries_[index].events) : std::nullopt;
}

void Poller::inject(int fd, std::uint32_t events) {
  if (!guard_.forked() && wanted(fd)) {
    entries_[static_cast<std::size_t>(fd)].handler->on_ready(events);
  }
}

std::size_t Poller::dispatch(std::size_t max) {
  if (guard_.forked()) {
    return 0;
  }
  // On the stack: a handler may run code that dispatches again.
  std::array<epoll_event, kMaxEvents> events;
  const int asked = static_cast<int>(std::min(max, kMaxEvents));
  const int found = asked > 0 ? calls_.epoll_poll(epoll_.get(), events.data(), asked) : 0;
  for (int i = 0; i < found; ++i) {
    const epoll_event& event = events[static_cast<std::size_t>(i)];
    const std::uint64_t packed = event.data.u64;
    const Entry& entry = entries_[static_cast<std::uint32_t>(packed)];
    if (entry.handler != nullptr && entry.generation == static_cast<std::uint32_t>(packed >> 32U)) {
      entry.handler->on_ready(event.events);
    }
  }
  return static_cast<std::size_t>(std::max(found, 0));
}

}  // namespace peercore::net
