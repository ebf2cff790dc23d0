#include "peercore/outbox/prefetch.hpp"

#include <algorithm>

namespace peercore::outbox {

void Prefetch::claimed(Count messages, Count recipients, bool has_backlog) noexcept {
  if (!has_backlog) {
    batch_size_ = per_recipient_;
    fast_sends_ = 0;
  } else if (recipients > 0) {  // an empty claim says nothing, since a scan may have served its recipients already
    // Twice the average, because a full batch costs another claim to find out whether more messages follow.
    batch_size_ = (2 * messages + recipients - 1) / recipients;
  }
}

Count Prefetch::recipients(Count free_slots, Count free_leases) const noexcept {
  if (batch_size_ >= per_recipient_) {
    return free_slots;
  }
  const Count wanted = free_slots + std::min(kRecipientsPerFastSend * fast_sends_, kMaxExtraRecipients);
  return std::max(free_slots, std::min(wanted, free_leases / batch_size_));
}

}  // namespace peercore::outbox
