#pragma once

#include <cstddef>
#include <cstdint>
#include <optional>
#include <string>
#include <vector>

#include "peercore/base/clock.hpp"

namespace peercore::outbox {

/// Stands for a recipient. The caller assigns these, because a store may have keys of any type.
using RecipientId = std::uint64_t;

/// The sequence number of a `Schedule::came_online`, or 0 for none. It lets a claim ignore the recipient's backoff,
/// until a send that started after that event fails. It is unrelated to the marks on leases in the store.
using OnlineMark = std::uint64_t;

/// A number of leases, slots, recipients or bytes. Signed, because the room for more can be negative.
using Count = std::ptrdiff_t;

/// Where a claimed message is.
enum class Phase : std::uint8_t {
  waiting,
  sending,
  recording,
  reporting,  ///< the store has ended the lease, and a hook runs
  releasing,
  gone,  ///< the schedule does not have it
};

/// How a send ended.
enum class Outcome : std::uint8_t {
  done,    ///< delivered or dead: the recipient's next message may go
  retry,   ///< failed: holds back the later ones where order is kept
  lost,    ///< another owner has the lease
  unsent,  ///< not begun, or cancelled: the lease has to be released
};

/// A message's times, which distinguish it from a message that reuses its id after a purge.
struct Generation {
  std::optional<Seconds> created_at{};
  std::optional<Seconds> expires_at{};

  bool operator==(const Generation&) const = default;
};

/// A claimed message. A message that is claimed again gets another lease. Times are on the store's clock.
struct Lease {
  // What the claim has found.
  std::string message_id;
  RecipientId recipient = 0;
  Generation generation{};
  bool is_retry = false;  ///< the message has a retry time
  Count bytes = 0;        ///< of its payload; 0 if the store keeps that in memory anyway

  Seconds until{};                   ///< when the lease expires
  std::optional<Seconds> expires{};  ///< when the message must no longer be sent
  Seconds started_at{};              ///< when its send began
  Phase phase = Phase::gone;
  Outcome outcome = Outcome::unsent;
  OnlineMark online_mark = 0;   ///< the schedule's latest online mark when the send began
  bool lost = false;            ///< a renewal found that the lease is no longer ours
  bool recalled = false;        ///< its send must not start
  bool suspect = false;         ///< a worker died with it
  bool repeat_suspect = false;  ///< more than one worker died with it
  bool alone = false;           ///< a suspect that is blamed if the process dies during its send; see `Isolation`
  bool give_up = false;         ///< too many workers have died with it
  bool batched = false;         ///< it was delivered, and is recorded with a batch
  bool overlapped = false;      ///< it has given up its slot before it was recorded
  bool acknowledging = false;   ///< its batch has gone to the store

  /// Whether the lease still has to be renewed.
  [[nodiscard]] bool is_active() const noexcept {
    return (phase == Phase::waiting || phase == Phase::sending || phase == Phase::recording) && !lost;
  }
};

using Leases = std::vector<Lease*>;

}  // namespace peercore::outbox
