#pragma once

#include <cmath>
#include <cstddef>
#include <cstdint>

#include "peercore/base/clock.hpp"
#include "peercore/base/fifo_table.hpp"

namespace peercore::routing {

struct SentMessagesLimits {
  /// How long an id blocks after its message was begun; may be infinite.
  Seconds keep_for{3600.0};
  /// Maximum number of ids; the oldest go first.
  std::size_t max_ids = 100'000;
  /// Whether a message that did not arrive blocks as well, as in v1.2.
  bool keep_failed = false;
};

/// The ids of sent and in-flight messages, for detecting duplicates.
///
/// An id blocks while its message is in flight, and afterwards if it arrived: a failed message may be retried. Ids are
/// bounded in age and number. Only in-flight messages may exceed the number, since forgetting one would let its
/// duplicate through. Each `begin` evicts at most two ids. Times are monotonic and above 0. Not thread-safe.
///
/// `Id` is a small handle with `==`. Hashes are well mixed, and equal for equal ids.
template <class Id>
class SentMessages {
 public:
  explicit SentMessages(SentMessagesLimits limits) : limits_(limits) {}
  /// Applies from the next message on.
  void configure(SentMessagesLimits limits) noexcept { limits_ = limits; }

  /// Marks a message as in flight and stores `id`, or returns false for a duplicate. A message that
  /// was begun has to be given to `end` once.
  [[nodiscard]] bool begin(const Id& id, std::uint32_t hash, Seconds now) {
    if (Entry* const known = find(id, hash)) [[unlikely]] {
      if (known->value.in_flight() || !expired(known->value, now)) {
        return false;
      }
      forget(*known);
    }
    if (oldest_is_due(now)) {
      forget_old(now);
    }
    table_.push(hash, {id, -now.count()});
    return true;
  }

  /// `end` for a message that has arrived, if no other was begun after it: this needs no hash. Otherwise false.
  [[nodiscard]] bool end_newest(const Id& id) {
    const bool newest = !table_.empty() && table_.newest().value.id == id;
    if (newest) {
      table_.newest().value.end();
    }
    return newest;
  }

  /// `arrived`: whether any recipient has it.
  void end(const Id& id, std::uint32_t hash, bool arrived) {
    Entry* const known = find(id, hash);
    if (known == nullptr) {
      return;
    }
    if (arrived || limits_.keep_failed) {
      known->value.end();
    } else {
      forget(*known);
    }
  }

  /// Calls `visit(id, begun)` for every id, the oldest first.
  template <class Visit>
  void each(Visit visit) const {
    table_.each([&](const Message& message) { visit(message.id, message.begun()); });
  }
  [[nodiscard]] std::size_t size() const noexcept { return table_.size(); }

  /// Called with every id that leaves the table, so that the caller can release it.
  using OnForget = void (*)(void* context, const Id& id);
  void on_forget(OnForget callback, void* context) noexcept {
    on_forget_ = callback;
    on_forget_context_ = context;
  }

 private:
  struct Message {
    Id id;
    double time;  // when it was begun; negative while it is in flight

    [[nodiscard]] bool in_flight() const noexcept { return time < 0.0; }
    [[nodiscard]] Seconds begun() const noexcept { return Seconds{std::abs(time)}; }
    void end() noexcept { time = std::abs(time); }
  };
  using Entry = typename FifoTable<Message>::Entry;

  [[nodiscard]] Entry* find(const Id& id, std::uint32_t hash) {
    return table_.find(hash, [&id](const Message& message) { return message.id == id; });
  }

  [[nodiscard]] bool expired(const Message& message, Seconds now) const noexcept {
    return now - message.begun() >= limits_.keep_for;
  }

  [[nodiscard]] bool oldest_is_due(Seconds now) noexcept {
    return !table_.empty() && (table_.size() >= limits_.max_ids || expired(table_.oldest().value, now));
  }

  // Two old ids for each new one, so that the table shrinks back to its bound after a burst of in-flight messages.
  void forget_old(Seconds now) {
    for (int looked_at = 0; looked_at < 2 && oldest_is_due(now); ++looked_at) {
      Entry& oldest = table_.oldest();
      if (oldest.value.in_flight()) {  // to the back of the queue, as if it had just been begun
        table_.push(oldest.hash, {oldest.value.id, -now.count()});
        table_.erase(table_.oldest());
      } else {
        forget(oldest);
      }
    }
  }

  void forget(Entry& entry) {
    const Id id = entry.value.id;
    table_.erase(entry);
    if (on_forget_ != nullptr) {
      on_forget_(on_forget_context_, id);
    }
  }

  SentMessagesLimits limits_;
  FifoTable<Message> table_;
  OnForget on_forget_ = nullptr;
  void* on_forget_context_ = nullptr;
};

}  // namespace peercore::routing
