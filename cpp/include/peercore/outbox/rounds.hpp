#pragma once

#include <optional>
#include <unordered_map>

#include "peercore/outbox/lease.hpp"

namespace peercore::outbox {

/// Keeps a recipient's retries from starving its later messages, where no order is kept.
///
/// A claim takes a recipient's first due messages. If enough of them keep failing, they are due again before the claims
/// get past them. So when a claim is filled with retries, a *round* begins. Every second claim then belongs to the
/// round, and leaves out the retries that have become due since the round began. Such claims work their way through all
/// messages, and the round ends when they find no more. The other claims keep the usual order, so urgent retries still
/// go first. Only a claim that names a recipient can belong to its round.
class Rounds {
 public:
  /// What a claim has found for one recipient.
  struct Found {
    bool was_named = false;
    bool is_full = false;          ///< it got as many messages as the claim allowed
    bool ends_with_retry = false;  ///< the last of them has a retry time
  };

  /// For a claim that names the recipient: it leaves out the retries that became due after this time.
  [[nodiscard]] std::optional<Seconds> due_by(RecipientId recipient) const;
  /// Takes in a claim. Returns whether it belonged to the recipient's round, and so may have left out due messages.
  [[nodiscard]] bool claimed(RecipientId recipient, Found found, Seconds now);

  [[nodiscard]] bool contains(RecipientId recipient) const { return rounds_.contains(recipient); }
  [[nodiscard]] Count size() const noexcept { return std::ssize(rounds_); }

 private:
  struct Round {
    Seconds began{};
    bool is_next = false;  ///< the recipient's next named claim belongs to the round
  };

  std::unordered_map<RecipientId, Round> rounds_;
};

}  // namespace peercore::outbox
