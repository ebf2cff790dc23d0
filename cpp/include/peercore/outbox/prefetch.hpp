#pragma once

#include "peercore/outbox/lease.hpp"

namespace peercore::outbox {

/// Decides when a claim takes more recipients than there are free slots.
///
/// Every claim is a commit. If many recipients have a message or two each, claiming only for the free slots makes those
/// commits most of the work. A claim can instead spread the same number of leases over more recipients. Other workers
/// cannot take a prefetched message, so this is done only while sends are fast.
class Prefetch {
 public:
  static constexpr Count kRecipientsPerFastSend = 4;
  /// After a crash, each claimed recipient's first message is a suspect, so prefetching more would slow recovery.
  static constexpr Count kMaxExtraRecipients = 48;

  explicit Prefetch(Count per_recipient) noexcept : per_recipient_(per_recipient), batch_size_(per_recipient) {}

  /// Notes what a claim has found, and whether more recipients are waiting to be claimed.
  void claimed(Count messages, Count recipients, bool has_backlog) noexcept;
  void sent(bool was_fast) noexcept { fast_sends_ = was_fast ? fast_sends_ + 1 : 0; }
  [[nodiscard]] bool are_sends_fast() const noexcept { return fast_sends_ > 0; }
  /// How many recipients to claim.
  [[nodiscard]] Count recipients(Count free_slots, Count free_leases) const noexcept;

 private:
  Count per_recipient_;
  /// How many leases the next claim should allow for each recipient. At `per_recipient_`, nothing is prefetched.
  Count batch_size_;
  Count fast_sends_ = 0;  ///< in a row
};

}  // namespace peercore::outbox
