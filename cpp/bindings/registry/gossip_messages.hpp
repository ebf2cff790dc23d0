#pragma once

#include <optional>
#include <set>
#include <string>

#include "base/bindings.hpp"
#include "registry/entry_table.hpp"

namespace peercore::bindings {

/// `peercore._core.TrustedHeartbeats`: lets signed entries take heartbeats without a call of the validator.
///
/// A stored entry has passed the validator, and no signature covers its heartbeat. A copy that differs in nothing else
/// would therefore pass again, unless its key is no longer trusted. One object serves one message.
class TrustedHeartbeats final : public registry::Gossip::HeartbeatFilter {
 public:
  /// `keys` has the trusted public keys. Without a list, all keys are trusted.
  explicit TrustedHeartbeats(const std::optional<pybind11::list>& keys);

  [[nodiscard]] bool allows(const crdt::Entry& stored) const override;
  void note_renewed(const crdt::Entry& stored) override;
  /// The id of each entry that a heartbeat has changed -> its public key.
  [[nodiscard]] const pybind11::dict& renewed() const noexcept { return renewed_; }

 private:
  std::optional<std::set<std::string, std::less<>>> keys_;
  pybind11::dict renewed_;
};

// `now`: microseconds since the epoch. Invalid input is counted in the registry and raises nothing.

/// The entries that are not expired, in the order of insertion.
[[nodiscard]] std::vector<EntryTable::Found> unexpired(EntryTable& table, std::int64_t now);
/// Id -> version of those.
[[nodiscard]] pybind11::dict digest_of(EntryTable& table, std::int64_t now);
/// The wire forms of the entries that are still there.
[[nodiscard]] pybind11::list wire_of(EntryTable& table, const std::vector<EntryTable::Found>& found);
/// The valid entries of a message's list, as objects that no registry stores. Those that are only a heartbeat
/// which `trusted` allows are merged instead.
[[nodiscard]] pybind11::list decode_entries(EntryTable& table, const pybind11::list& entries, std::int64_t now,
                                            TrustedHeartbeats& trusted);
/// A list of (destination, message).
[[nodiscard]] pybind11::list messages_of(EntryTable& table, const std::vector<registry::Gossip::Effect>& effects,
                                         std::int64_t now);
/// Handles a received message; returns the responses as `messages_of` does. `trusted` may be null, and restricts only
/// the heartbeat lists.
[[nodiscard]] pybind11::list on_gossip(EntryTable& table, pybind11::handle from, pybind11::handle message,
                                       std::int64_t now, TrustedHeartbeats* trusted);

}  // namespace peercore::bindings
