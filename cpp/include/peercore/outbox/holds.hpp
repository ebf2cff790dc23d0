#pragma once

#include <limits>
#include <optional>
#include <unordered_set>
#include <vector>

#include "peercore/outbox/lease.hpp"
#include "peercore/outbox/linked_map.hpp"

namespace peercore::outbox {

inline constexpr Seconds kNever{std::numeric_limits<double>::infinity()};

/// What the result of a send says about its recipient.
struct Health {
  Seconds pause{};                   ///< how long to send it nothing
  std::optional<bool> is_stalled{};  ///< empty if the send did not get far enough to tell
  bool is_pause_optional = false;    ///< the recipient has not asked for the pause
  bool ends_with_delivery = false;   ///< a delivery refutes the reason for the pause, such as a failure to connect
};

/// The recipients that may not be sent to for now, although they may have due messages.
///
/// A recipient is *paused* if it is unavailable or has asked for a delay, as with HTTP's Retry-After. It is *stalled*
/// if its last send timed out. Stalled recipients share half of the slots, so that healthy ones keep the rest. One that
/// finds those slots taken is *parked* until it is its turn. `Schedule` claims nothing for a paused or parked
/// recipient, and releases its leases.
///
/// All of this is in memory, so each outbox learns it from its own sends. Times are on the store's clock.
class Holds {
 public:
  /// No pause is this long. One that seems to be began before the clock was set back.
  static constexpr Seconds kMaxPause{600.0};

  [[nodiscard]] bool is_paused(RecipientId recipient) const { return paused_.contains(recipient); }
  [[nodiscard]] bool is_stalled(RecipientId recipient) const { return stalled_.contains(recipient); }
  [[nodiscard]] bool is_held(RecipientId recipient) const {
    return is_paused(recipient) || parked_.contains(recipient);
  }
  /// The paused and the parked recipients.
  [[nodiscard]] std::vector<RecipientId> held() const;
  /// Stalled recipients, none of which is paused, in the order of their turns.
  [[nodiscard]] const LinkedMap<RecipientId>& parked() const noexcept { return parked_; }
  /// No pause ends before this.
  [[nodiscard]] Seconds next_resume() const noexcept { return next_resume_; }
  /// At least the number of recipients that are paused or stalled.
  [[nodiscard]] Count size() const noexcept { return paused_.size() + std::ssize(stalled_); }

  /// Takes in the result of a failed send.
  void note(RecipientId recipient, const Health& health, Seconds now);
  void note_delivery(RecipientId recipient);
  void park(RecipientId recipient) { parked_.insert(recipient); }
  /// Stops holding a recipient. It stays stalled until a send shows otherwise.
  void lift(RecipientId recipient);
  /// Ends the pauses that are over, and returns their recipients.
  [[nodiscard]] std::vector<RecipientId> resume(Seconds now);
  /// Ends the pauses that their recipients have not asked for, and returns those.
  [[nodiscard]] std::vector<RecipientId> end_optional_pauses();

 private:
  /// A flag holds only if it did for every failure that has caused or prolonged the pause.
  struct Pause {
    Seconds until{};
    bool is_optional = true;
    bool ends_with_delivery = true;
  };

  template <class Predicate>
  [[nodiscard]] std::vector<RecipientId> end_pauses_if(Predicate should_end);

  LinkedMap<RecipientId, Pause> paused_;
  LinkedMap<RecipientId> parked_;
  std::unordered_set<RecipientId> stalled_;
  Seconds next_resume_ = kNever;
};

}  // namespace peercore::outbox
