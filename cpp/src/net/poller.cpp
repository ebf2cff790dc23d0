#include "peercore/net/poller.hpp"

#include <algorithm>
#include <array>
#include <cerrno>
#include <span>

namespace peercore::net {
namespace {

Error failed(const char* what) { return {Errc::connect_failed, std::string(what) + ": " + describe_errno(errno)}; }

constexpr std::uint64_t pack(int fd, std::uint32_t generation) noexcept {
  return (static_cast<std::uint64_t>(generation) << 32U) | static_cast<std::uint32_t>(fd);
}

}  // namespace

Result<std::unique_ptr<Poller>> Poller::create(SystemCalls& calls) {
  auto set = calls.event_set();
  if (set == nullptr) {
    return failed("no poller");
  }
  return std::unique_ptr<Poller>(new Poller(std::move(set)));
}

Poller::Entry* Poller::find(int fd, const Handler& handler) noexcept {
  const auto index = static_cast<std::size_t>(fd);
  const bool known = fd >= 0 && index < entries_.size() && entries_[index].handler == &handler;
  return known ? &entries_[index] : nullptr;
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
  if (!set_->add(fd, events, pack(fd, entry.generation))) {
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
  if (!set_->modify(fd, events, pack(fd, entry->generation))) {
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
    set_->remove(fd);
  }
}

bool Poller::set_alarm(Seconds when, Handler& handler) noexcept {
  alarm_handler_ = &handler;
  return !guard_.forked() && set_->set_alarm(when);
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
  std::array<platform::EventSet::Event, kMaxEvents> events;
  const std::size_t found = max > 0 ? set_->fetch(std::span(events).first(std::min(max, kMaxEvents))) : 0;
  for (const auto& [tag, ready] : std::span(events).first(found)) {
    if (tag == platform::EventSet::kAlarm) {
      alarm_handler_->on_ready(ready);
      continue;
    }
    const Entry& entry = entries_[static_cast<std::uint32_t>(tag)];
    if (entry.handler != nullptr && entry.generation == static_cast<std::uint32_t>(tag >> 32U)) {
      entry.handler->on_ready(ready);
    }
  }
  return found;
}

}  // namespace peercore::net
