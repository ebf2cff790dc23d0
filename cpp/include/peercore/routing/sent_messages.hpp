#pragma once

#include <cmath>
#include <cstddef>
#include <cstdint>
#include <optional>

#include "peercore/base/clock.hpp"
#include "peercore/base/fifo_table.hpp"

namespace peercore::routing {

struct SentMessagesLimits {
  /// How long an id blocks after its message was begun; nothing: for good.
  std::optional<Seconds> keep_for = Seconds{3600.0};
  /// Most ids kept; the oldest go first.
  std::size_t max_ids = 100'000;
  /// Whether a message that did not arrive blocks as well, as in v1.2.
  bool keep_failed = false;
};

/// Ids of the messages that are being sent or were sent, by which a second one is known as a duplicate.
///
/// An id blocks while its message is on its way, and after that if it arrived: a message that nobody got may be tried
/// again. Ids are kept for a time and in a number that are both bounded; only messages on their way may exceed the
/// number, since forgetting one would let its duplicate through. Each `begin` looks at two old ids at most, so none
/// takes long. Times are one clock's, above 0, not going back. Not thread-safe.
///
/// `Id` is a small value that names an id kept elsewhere. It has `==`, and `prefetch() const`, which starts loading
/// what it names. Hashes are well mixed, and equal for equal ids.
template <class Id>
class SentMessages {
 public:
  explicit SentMessages(SentMessagesLimits limits) : limits_(limits) {}
  /// Holds from the next message on.
  void configure(SentMessagesLimits limits) noexcept { limits_ = limits; }

  /// Notes that a message is on its way, and keeps `id`; or returns false, because it is a duplicate. A message that
  /// was begun has to be given to `end` once.
  [[nodiscard]] bool begin(const Id& id, std::uint32_t hash, Seconds now) {
    if (Entry* const known = find(id, hash)) [[unlikely]] {
      if (known->value.on_its_way() || !expired(known->value, now)) {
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

  /// `end` for a message that has arrived, if no other was begun after it: that takes no hash. Otherwise false.
  [[nodiscard]] bool end_newest(const Id& id) {
    const bool newest = !table_.empty() && table_.newest().value.id == id;
    if (newest) {
      table_.newest().value.end();
    }
    return newest;
  }

  /// `arrived`: whether anybody got it.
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

  /// Starts loading the place at which `begin` will look for an id of this hash.
  void prefetch(std::uint32_t hash) const noexcept { table_.prefetch(hash); }

  /// Calls `visit(id, begun)` for every id, the oldest first.
  template <class Visit>
  void each(Visit visit) const {
    table_.each([&](const Message& message) { visit(message.id, message.begun()); });
  }
  [[nodiscard]] std::size_t size() const noexcept { return table_.size(); }

  /// Called with every id that is not kept any more. For callers that hold something for it.
  using OnForget = void (*)(void* context, const Id& id);
  void on_forget(OnForget callback, void* context) noexcept {
    on_forget_ = callback;
    on_forget_context_ = context;
  }

 private:
  struct Message {
    Id id;
    double time;  // when it was begun; negative while it is on its way

    [[nodiscard]] bool on_its_way() const noexcept { return time < 0.0; }
    [[nodiscard]] Seconds begun() const noexcept { return Seconds{std::abs(time)}; }
    void end() noexcept { time = std::abs(time); }
  };
  using Entry = typename FifoTable<Message>::Entry;

  [[nodiscard]] Entry* find(const Id& id, std::uint32_t hash) {
    return table_.find(hash, [&id](const Message& message) { return message.id == id; });
  }

  [[nodiscard]] bool expired(const Message& message, Seconds now) const noexcept {
    return limits_.keep_for && now - message.begun() >= *limits_.keep_for;
  }

  [[nodiscard]] bool oldest_is_due(Seconds now) noexcept {
    return !table_.empty() && (table_.size() >= limits_.max_ids || expired(table_.oldest().value, now));
  }

  // Looks at two old ids for each new one. So their number shrinks to its bound again after many messages were on their
  // way at once.
  [[gnu::noinline]] void forget_old(Seconds now) {
    for (int looked_at = 0; looked_at < 2 && oldest_is_due(now); ++looked_at) {
      Entry& oldest = table_.oldest();
      if (oldest.value.on_its_way()) {  // to the end of the line, as if it had just been begun
        table_.push(oldest.hash, {oldest.value.id, -now.count()});
        table_.erase(table_.oldest());
      } else {
        forget(oldest);
      }
    }
    if (!table_.empty()) {  // the next to go is in no cache any more
      table_.oldest().value.id.prefetch();
      prefetch(table_.oldest().hash);
    }
  }

  [[gnu::noinline]] void forget(Entry& entry) {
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
