#include "peercore/crypto/verified_cache.hpp"

#include <pthread.h>

#include <algorithm>

namespace peercore::crypto {
namespace {

constexpr std::size_t kInvalidShare = 8;
constexpr std::size_t kMaxEntryDivisor = 16;
/// So that a sixteenth of it is a text that the table can hold.
constexpr std::size_t kMaxCacheBytes = std::size_t{1} << 32U;
static_assert(kMaxCacheBytes / kMaxEntryDivisor <= TextPool::kMaxText);
/// A page of each size of text, which the table may hold half empty.
constexpr std::size_t kPagesOfEachSize = std::size_t{256} << 10U;

}  // namespace

bool VerifiedCache::Share::find(const KeyView& key, Seconds now, Seconds ttl) {
  const auto slot = table.find(key);
  if (slot == table.kNone) {
    return false;
  }
  const Seconds age = now - Seconds(table.value(slot).at_s);
  if (!(age >= Seconds(0.0) && age < ttl)) {  // a negative age means that the clock went back
    table.erase(slot);
    return false;
  }
  table.touch(slot);
  return true;
}

bool VerifiedCache::Share::over() const noexcept {
  return table.size() > max_entries || table.text_bytes() > max_bytes ||
         table.text_page_bytes() > 2 * max_bytes + kPagesOfEachSize;
}

void VerifiedCache::Share::drop_oldest() { table.erase(table.least_recent()); }

void VerifiedCache::Share::forget(const KeyView& key) {
  const auto slot = table.find(key);
  if (slot != table.kNone) {
    table.erase(slot);
  }
}

void VerifiedCache::Share::store(const KeyView& key, Seconds now) {
  auto slot = table.find(key);
  if (slot == table.kNone) {
    while (table.full()) {
      drop_oldest();
    }
    slot = table.insert(key);
  }
  table.value(slot).at_s = now.count();
  table.touch(slot);
  while (over() && table.size() > 0) {
    drop_oldest();
  }
}

VerifiedCache::VerifiedCache(const HashKey& hash_key, const Config& config) : hash_key_(hash_key), ttl_(config.ttl) {
  // Without this a child could inherit a locked mutex and a half-updated table.
  [[maybe_unused]] static const int registered =
      pthread_atfork([]() PEERCORE_THREAD_ATTRIBUTE(acquire_capability(mutex_)) { mutex_.lock(); },
                     []() PEERCORE_THREAD_ATTRIBUTE(release_capability(mutex_)) { mutex_.unlock(); },
                     []() PEERCORE_THREAD_ATTRIBUTE(release_capability(mutex_)) { mutex_.unlock(); });
  const std::size_t max_entries = config.max_entries;
  const std::size_t invalid_entries = max_entries > 1 ? std::max<std::size_t>(max_entries / kInvalidShare, 1) : 0;
  const std::size_t max_bytes = std::min(config.max_bytes, kMaxCacheBytes);
  invalid_.max_entries = invalid_entries;
  invalid_.max_bytes = max_bytes / kInvalidShare;
  valid_.max_entries = max_entries - invalid_entries;
  valid_.max_bytes = max_bytes - invalid_.max_bytes;
}

std::optional<bool> VerifiedCache::find(const KeyView& key, Seconds now) {
  const MutexLock lock(mutex_);
  if (valid_.find(key, now, ttl_)) {
    return true;
  }
  return invalid_.find(key, now, ttl_) ? std::optional<bool>(false) : std::nullopt;
}

void VerifiedCache::store(const KeyView& key, bool valid, Seconds now) {
  const MutexLock lock(mutex_);
  if (key.text.size() > (valid_.max_bytes + invalid_.max_bytes) / kMaxEntryDivisor) {
    return;
  }
  (valid ? invalid_ : valid_).forget(key);
  (valid ? valid_ : invalid_).store(key, now);
}

std::size_t VerifiedCache::size() const {
  const MutexLock lock(mutex_);
  return valid_.table.size() + invalid_.table.size();
}

std::size_t VerifiedCache::memory_bytes() const {
  const MutexLock lock(mutex_);
  return valid_.table.memory_bytes() + invalid_.table.memory_bytes();
}

void VerifiedCache::clear() {
  const MutexLock lock(mutex_);
  valid_.table.clear();
  invalid_.table.clear();
}

}  // namespace peercore::crypto
