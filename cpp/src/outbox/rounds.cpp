#include "peercore/outbox/rounds.hpp"

namespace peercore::outbox {

std::optional<Seconds> Rounds::due_by(RecipientId recipient) const {
  const auto found = rounds_.find(recipient);
  return found != rounds_.end() && found->second.is_next ? std::optional(found->second.began) : std::nullopt;
}

bool Rounds::claimed(RecipientId recipient, Found found, Seconds now) {
  const bool was_in_round = found.was_named && due_by(recipient).has_value();
  if (!found.is_full) {
    rounds_.erase(recipient);
  } else if (was_in_round) {
    rounds_.at(recipient).is_next = false;
  } else if (found.ends_with_retry) {
    rounds_.try_emplace(recipient, Round{.began = now}).first->second.is_next = true;
  }
  return was_in_round;
}

}  // namespace peercore::outbox
