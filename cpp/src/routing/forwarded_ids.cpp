#include "peercore/routing/forwarded_ids.hpp"

namespace peercore::routing {

bool ForwardedIds::add(const HashedId& id, Seconds now) {
  if (contains(id)) {
    return false;
  }
  while (!ids_.empty() && (ids_.size() >= max_ids_ || texts_.full())) {
    erase(ids_.oldest());
  }
  const TextPool::Handle handle = texts_.store(id.text, 0);
  ids_.push(id.hash, {texts_.text(handle).data(), static_cast<std::uint32_t>(id.text.size()), handle, now});
  return true;
}

void ForwardedIds::forget(const HashedId& id) noexcept {
  if (Entry* const entry = find(id)) {
    erase(*entry);
  }
}

void ForwardedIds::age(Seconds now) noexcept {
  while (!ids_.empty() && now - ids_.oldest().value.at > keep_) {
    erase(ids_.oldest());
  }
}

void ForwardedIds::each(const std::function<void(std::string_view, Seconds)>& use) const {
  ids_.each([&](const Passed& passed) { use(passed.id(), passed.at); });
}

void ForwardedIds::erase(Entry& entry) noexcept {
  texts_.release(entry.value.handle);
  ids_.erase(entry);
}

}  // namespace peercore::routing
