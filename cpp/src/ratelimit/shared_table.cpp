#include "peercore/ratelimit/shared_table.hpp"

#include <algorithm>
#include <atomic>
#include <bit>
#include <limits>
#include <string>
#include <utility>
#include <vector>

#include "peercore/base/prefetch.hpp"

namespace peercore::ratelimit {
namespace {

constexpr SharedTable::Slot kNone = std::numeric_limits<SharedTable::Slot>::max();
constexpr std::uint32_t kMagic = 0x4C524350;  // "PCRL"
constexpr std::uint32_t kVersion = 1;
// Entries that are reserved at once: 64 KiB.
constexpr SharedTable::Slot kChunk = 1024;

// A killed process stops between two instructions, as for a signal: only the compiler could reorder what others see.
void keep_order() noexcept { std::atomic_signal_fence(std::memory_order_seq_cst); }

std::uint32_t tag_of(Seconds window_start) noexcept {
  const auto bits = std::bit_cast<std::uint64_t>(window_start.count());
  return static_cast<std::uint32_t>(bits ^ (bits >> 32U));
}

}  // namespace

// A `Bucket` without the high word of its count. The format lets a writer ignore that word, which then outlasts its
// window. So it counts only while `window_tag` matches `window_start`.
struct SharedTable::StoredBucket {
  double tokens;
  Seconds last_update;
  Seconds window_start;
  Seconds full_at;
  std::uint32_t count_low;
  std::uint32_t window_tag;
};

struct alignas(64) SharedTable::Header {
  std::uint32_t magic;
  std::uint32_t version;
  Secret secret;
  Slot capacity;
  Slot used;  // entries from here on were never written
  Slot size;
  Slot oldest;
  Slot newest;
  Slot free;
  Slot hand;
  Slot redo_slot;  // kNone unless a write is in progress
  Digest redo_key;
  StoredBucket redo_bucket;
  std::uint32_t redo_count_high;
};

struct alignas(64) SharedTable::Entry {
  Digest key;
  StoredBucket bucket;
  Slot next;  // in its chain, or in the free list
  Slot older;
  Slot newer;
  std::uint32_t count_high;
};

std::size_t SharedTable::bytes_for(std::size_t capacity) noexcept {
  static_assert(sizeof(Header) == 128 && sizeof(Entry) == 64, "the layout is a file format");
  return sizeof(Header) + capacity * (sizeof(Entry) + sizeof(Slot));
}

bool SharedTable::is_blank(std::span<const std::byte> memory) noexcept {
  return memory.size() >= sizeof(Header) && reinterpret_cast<const Header*>(memory.data())->magic == 0;
}

SharedTable::SharedTable(std::span<std::byte> memory, Reserve reserve, const Rules& rules, Counters& counters) noexcept
    : capacity_(static_cast<Slot>((memory.size() - sizeof(Header)) / (sizeof(Entry) + sizeof(Slot)))),
      header_(reinterpret_cast<Header*>(memory.data())),
      entries_(reinterpret_cast<Entry*>(header_ + 1)),
      chains_(reinterpret_cast<Slot*>(entries_ + capacity_)),
      reserve_(reserve),
      rules_(rules),
      counters_(&counters) {}

Result<SharedTable> SharedTable::open(std::span<std::byte> memory, const Secret& secret, Reserve reserve,
                                      const Rules& rules, Counters& counters) {
  const Error foreign{Errc::invalid_argument, "it is damaged, or not a table of token buckets"};
  if (memory.size() < bytes_for(1)) {
    return foreign;
  }
  SharedTable table(memory, reserve, rules, counters);
  Header& header = *table.header_;
  if (is_blank(memory)) {
    if (!reserve(std::as_writable_bytes(std::span(table.chains_, table.capacity_))) || !table.reserve_from(0)) {
      return Error{Errc::out_of_memory, "the file system is full"};
    }
    header.version = kVersion;
    header.secret = secret;
    header.capacity = table.capacity_;
    header.redo_slot = kNone;
    table.clear();
    keep_order();
    header.magic = kMagic;
  }
  if (header.magic == kMagic && header.version != kVersion) {
    return Error{Errc::invalid_argument, "it has format version " + std::to_string(header.version) +
                                             ", and this release reads " + std::to_string(kVersion)};
  }
  if (header.magic != kMagic || memory.size() != bytes_for(header.capacity)) {
    return foreign;
  }
  return table;
}

void SharedTable::repair() {
  Header& header = *header_;
  if (header.redo_slot < capacity_) {
    redo();
  }
  header.used = std::min(header.used, capacity_);
  header.oldest = header.newest = header.free = kNone;
  header.size = header.hand = 0;
  std::fill_n(chains_, capacity_, kNone);
  std::vector<std::pair<Seconds, Slot>> by_use;
  for (Slot slot = 0; slot < header.used; ++slot) {
    if (occupied(slot)) {
      by_use.emplace_back(value(slot).last_update, slot);
    } else {
      entries_[slot].next = std::exchange(header.free, slot);
    }
  }
  std::stable_sort(by_use.begin(), by_use.end(), [](const auto& a, const auto& b) { return a.first < b.first; });
  for (const auto& each : by_use) {
    link(each.second);
  }
}

Decision SharedTable::check(Digest key, const BucketConfig& config, Seconds now, double cost) noexcept {
  const Decision decision = acquire(key, config, now, cost);
  counters_->denied += decision.admitted ? 0U : 1U;
  return decision;
}

Result<Seconds> SharedTable::take(Digest key, const BucketConfig& config, Seconds now, double cost) {
  PEERCORE_RETURN_IF_ERROR(check_can_wait(config, rules_, cost));
  const Decision decision = acquire(key, config, now, cost);
  return decision.admitted ? Seconds{0.0} : wait_after_refusal(decision.bucket, config, rules_, cost);
}

void SharedTable::give_back(Digest key, const BucketConfig& config, double cost) noexcept {
  if (const Slot slot = find(key); slot != kNone) {
    Bucket bucket = value(slot);
    return_tokens(bucket, config, rules_, cost);
    write(slot, key, bucket);
    counters_->allowed -= std::min<std::uint64_t>(counters_->allowed, 1);
  }
}

void SharedTable::refund(Digest key, const BucketConfig& config, double cost) noexcept {
  if (const Slot slot = find(key); slot != kNone) {
    Bucket bucket = value(slot);
    credit_tokens(bucket, config, cost);
    write(slot, key, bucket);
  }
}

std::optional<Bucket> SharedTable::peek(Digest key) const noexcept {
  const Slot slot = find(key);
  return slot == kNone ? std::nullopt : std::optional(value(slot));
}

void SharedTable::put(Digest key, Bucket bucket, const BucketConfig& config, Seconds now) noexcept {
  update_full_at(bucket, config, rules_);
  store(find(key), key, bucket, now);
}

bool SharedTable::erase(Digest key) noexcept {
  const Slot slot = find(key);
  if (slot != kNone) {
    erase_slot(slot);
  }
  return slot != kNone;
}

void SharedTable::clear() {
  header_->used = 0;
  keep_order();
  repair();
}

std::optional<SharedTable::Slot> SharedTable::sweep(Slot from, std::uint32_t max_slots, Seconds now,
                                                    Seconds idle) noexcept {
  return sweep_slots(*this, from, max_slots, now, idle, [this](Slot slot) {
    erase_slot(slot);
    ++counters_->cleaned;
  });
}

void SharedTable::prefetch(Digest key) const noexcept { peercore::prefetch(&chain_of(key)); }

std::size_t SharedTable::size() const noexcept { return header_->size; }

std::size_t SharedTable::memory_bytes() const noexcept {
  return bytes_for(capacity_) - (capacity_ - header_->used) * sizeof(Entry);
}

const SharedTable::Secret& SharedTable::secret() const noexcept { return header_->secret; }

SharedTable::Slot SharedTable::least_recent() const noexcept { return header_->oldest; }

SharedTable::Slot SharedTable::slot_end() const noexcept { return header_->used; }

bool SharedTable::occupied(Slot slot) const noexcept { return entries_[slot].key != 0; }

Bucket SharedTable::value(Slot slot) const noexcept {
  const StoredBucket& stored = entries_[slot].bucket;
  const std::int64_t count_high = stored.window_tag == tag_of(stored.window_start) ? entries_[slot].count_high : 0;
  Bucket bucket(stored.tokens, stored.last_update);
  bucket.window_start = stored.window_start;
  bucket.full_at = stored.full_at;
  bucket.request_count = (count_high << 32U) | stored.count_low;
  return bucket;
}

Decision SharedTable::acquire(Digest key, const BucketConfig& config, Seconds now, double cost) noexcept {
  const Slot slot = find(key);
  Decision decision{false, slot == kNone ? Bucket(config.burst, now) : value(slot)};
  decision.admitted = try_acquire(decision.bucket, config, rules_, now, cost);
  store(slot, key, decision.bucket, now);
  counters_->allowed += decision.admitted ? 1U : 0U;
  return decision;
}

SharedTable::Slot& SharedTable::chain_of(Digest key) const noexcept { return chains_[(key >> 32U) * capacity_ >> 32U]; }

SharedTable::Slot SharedTable::find(Digest key) const noexcept {
  Slot slot = chain_of(key);
  while (slot != kNone && entries_[slot].key != key) {
    slot = entries_[slot].next;
  }
  return slot;
}

bool SharedTable::reserve_from(Slot slot) const noexcept {
  return reserve_(std::as_writable_bytes(std::span(entries_ + slot, std::min(kChunk, capacity_ - slot))));
}

SharedTable::Slot SharedTable::free_slot(Seconds now) noexcept {
  Header& header = *header_;
  if (header.free == kNone) {
    const Slot slot = header.used;
    if (slot < capacity_ && (slot == 0 || slot % kChunk != 0 || reserve_from(slot))) {
      entries_[slot].key = 0;  // `clear` leaves its entries as they are
      keep_order();
      return header.used++;
    }
    erase_slot(eviction_victim(*this, header.hand, now));
    ++counters_->evicted;
  }
  return std::exchange(header.free, entries_[header.free].next);
}

// Writes the bucket of a key that is at `slot`, or new for kNone, and makes it the most recently used.
void SharedTable::store(Slot slot, Digest key, const Bucket& bucket, Seconds now) noexcept {
  if (slot == kNone) {
    slot = free_slot(now);
    write(slot, key, bucket);
    link(slot);
  } else {
    write(slot, key, bucket);
    leave_order(slot);
    make_newest(slot);
  }
}

void SharedTable::write(Slot slot, Digest key, const Bucket& bucket) noexcept {
  header_->redo_key = key;
  header_->redo_bucket = {.tokens = bucket.tokens,
                          .last_update = bucket.last_update,
                          .window_start = bucket.window_start,
                          .full_at = bucket.full_at,
                          .count_low = static_cast<std::uint32_t>(bucket.request_count),
                          .window_tag = tag_of(bucket.window_start)};
  header_->redo_count_high = static_cast<std::uint32_t>(bucket.request_count >> 32U);
  keep_order();
  header_->redo_slot = slot;
  keep_order();
  redo();
}

void SharedTable::redo() noexcept {
  Entry& entry = entries_[header_->redo_slot];
  entry.key = header_->redo_key;
  entry.bucket = header_->redo_bucket;
  entry.count_high = header_->redo_count_high;
  keep_order();
  header_->redo_slot = kNone;
  keep_order();
}

void SharedTable::link(Slot slot) noexcept {
  entries_[slot].next = std::exchange(chain_of(entries_[slot].key), slot);
  make_newest(slot);
  ++header_->size;
}

void SharedTable::make_newest(Slot slot) noexcept {
  const Slot older = std::exchange(header_->newest, slot);
  entries_[slot].older = older;
  entries_[slot].newer = kNone;
  (older == kNone ? header_->oldest : entries_[older].newer) = slot;
}

void SharedTable::leave_order(Slot slot) noexcept {
  const Entry& entry = entries_[slot];
  (entry.older == kNone ? header_->oldest : entries_[entry.older].newer) = entry.newer;
  (entry.newer == kNone ? header_->newest : entries_[entry.newer].older) = entry.older;
}

void SharedTable::erase_slot(Slot slot) noexcept {
  Entry& entry = entries_[slot];
  Slot* before = &chain_of(entry.key);
  while (*before != slot) {
    before = &entries_[*before].next;
  }
  *before = entry.next;
  leave_order(slot);
  entry.key = 0;
  entry.next = std::exchange(header_->free, slot);
  --header_->size;
}

}  // namespace peercore::ratelimit
