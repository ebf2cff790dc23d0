#pragma once

#include <cstddef>
#include <cstdint>
#include <optional>
#include <string_view>

#include "peercore/base/clock.hpp"
#include "peercore/base/key_table.hpp"
#include "peercore/base/limits.hpp"
#include "peercore/base/mutex.hpp"
#include "peercore/crypto/siphash.hpp"

namespace peercore::crypto {

/// An LRU cache of signature verification results. Thread-safe and fork-safe. Time is passed in, with any epoch.
///
/// The key is the whole signed content with signature and public key (v1.2 keyed on a prefix, so an altered entry
/// passed). Results expire `ttl` after verification. Invalid results are confined to an eighth of the capacity, so
/// forgeries cannot evict valid ones.
class VerifiedCache {
 public:
  struct Config {
    /// Valid and invalid results together; v1.2's default. 0 disables the cache.
    std::size_t max_entries = 10'000;
    /// Bytes of content kept.
    std::size_t max_bytes = Limits{}.max_verified_bytes;
    /// v1.2's number.
    Seconds ttl{300.0};
  };

  VerifiedCache(const HashKey& hash_key, const Config& config);

  /// Hashes once for a `find` and the following `store`.
  [[nodiscard]] KeyView key_of(std::string_view content) const noexcept {
    return {content, siphash13(hash_key_, content)};
  }

  /// The cached result, if it is younger than `ttl`.
  [[nodiscard]] std::optional<bool> find(const KeyView& key, Seconds now);
  /// Content larger than a sixteenth of the capacity is not cached.
  void store(const KeyView& key, bool valid, Seconds now);

  [[nodiscard]] std::optional<bool> find(std::string_view content, Seconds now) { return find(key_of(content), now); }
  void store(std::string_view content, bool valid, Seconds now) { store(key_of(content), valid, now); }

  /// Expired results included.
  [[nodiscard]] std::size_t size() const;
  [[nodiscard]] std::size_t memory_bytes() const;
  void clear();

 private:
  struct Checked {
    double at_s = 0.0;
  };
  struct Share {
    std::size_t max_entries = 0;
    std::size_t max_bytes = 0;
    KeyTable<Checked> table;

    [[nodiscard]] bool find(const KeyView& key, Seconds now, Seconds ttl);
    void store(const KeyView& key, Seconds now);
    void forget(const KeyView& key);
    void drop_oldest();
    [[nodiscard]] bool over() const noexcept;
  };

  const HashKey hash_key_;
  const Seconds ttl_;
  /// Shared by all caches, so that one fork handler covers them. Held for under a microsecond.
  static inline Mutex mutex_;
  Share valid_ PEERCORE_GUARDED_BY(mutex_);
  Share invalid_ PEERCORE_GUARDED_BY(mutex_);
};

}  // namespace peercore::crypto
