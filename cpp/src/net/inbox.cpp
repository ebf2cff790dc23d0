#include "peercore/net/inbox.hpp"

#include <unistd.h>

#include <algorithm>
#include <utility>

namespace peercore::net {

Result<std::shared_ptr<Inbox>> Inbox::create(Poller& poller, SystemCalls& calls) {
  FileDescriptor event(calls.eventfd());
  if (!event.is_open()) {
    return Error{Errc::connect_failed, "no eventfd: " + describe_errno(errno)};
  }
  const int fd = event.get();
  std::shared_ptr<Inbox> inbox(new Inbox(poller, std::move(event)));
  PEERCORE_RETURN_IF_ERROR(poller.add(fd, EPOLLIN, *inbox));
  return inbox;
}

void Inbox::signal() noexcept {
  const std::uint64_t one = 1;
  // It fails only when the counter is full, and then the loop is signalled already.
  static_cast<void>(::write(event_.get(), &one, sizeof one));
}

bool Inbox::post(Item item) {
  // Checked before locking: a lock held by another thread during the fork stays held in the child.
  if (guard_.forked()) {
    return false;
  }
  const MutexLock lock(mutex_);
  if (closed_) {
    return false;
  }
  items_.push_back(std::move(item));
  if (items_.size() == 1) {
    signal();
  }
  return true;
}

bool Inbox::take(Item& item) {
  const MutexLock lock(mutex_);
  if (items_.empty()) {
    return false;
  }
  item = std::move(items_.front());
  items_.pop_front();
  return true;
}

void Inbox::on_ready(std::uint32_t /*events*/) {
  std::size_t left = 0;
  {
    const MutexLock lock(mutex_);
    std::uint64_t count = 0;
    static_cast<void>(::read(event_.get(), &count, sizeof count));
    left = std::min(items_.size(), kMaxItems);
  }
  Item item;
  for (; left > 0 && take(item); --left) {
    item();
    item = nullptr;
  }
  const MutexLock lock(mutex_);
  if (!items_.empty()) {
    signal();
  }
}

void Inbox::close() {
  if (poller_ == nullptr) {
    return;
  }
  std::deque<Item> dropped;
  FileDescriptor event;
  if (!guard_.forked()) {
    const MutexLock lock(mutex_);
    closed_ = true;
    dropped.swap(items_);
    event = std::move(event_);
  }
  std::exchange(poller_, nullptr)->remove(event.get(), *this);
}

}  // namespace peercore::net
