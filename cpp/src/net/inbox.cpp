#include "peercore/net/inbox.hpp"

#include <algorithm>
#include <utility>

namespace peercore::net {

Result<std::shared_ptr<Inbox>> Inbox::create(Poller& poller, SystemCalls& calls) {
  platform::Wakeup event = calls.wakeup();
  if (!event.is_open()) {
    return Error{Errc::connect_failed, "no wake-up descriptor: " + describe_errno(errno)};
  }
  const int fd = event.fd();
  std::shared_ptr<Inbox> inbox(new Inbox(poller, std::move(event)));
  PEERCORE_RETURN_IF_ERROR(poller.add(fd, kReadable, *inbox));
  return inbox;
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
    event_.signal();
  }
  return true;
}

bool Inbox::is_empty() {
  if (guard_.forked()) {
    return true;
  }
  const MutexLock lock(mutex_);
  return items_.empty();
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
    event_.clear();
    left = std::min(items_.size(), kMaxItems);
  }
  Item item;
  for (; left > 0 && take(item); --left) {
    item();
    item = nullptr;
  }
  const MutexLock lock(mutex_);
  if (!items_.empty()) {
    event_.signal();
  }
}

void Inbox::close() {
  if (poller_ == nullptr) {
    return;
  }
  std::deque<Item> dropped;
  platform::Wakeup event;
  if (!guard_.forked()) {
    const MutexLock lock(mutex_);
    closed_ = true;
    dropped.swap(items_);
    event = std::move(event_);
  }
  std::exchange(poller_, nullptr)->remove(event.fd(), *this);
}

}  // namespace peercore::net
