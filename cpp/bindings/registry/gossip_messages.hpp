#pragma once

#include "base/bindings.hpp"
#include "registry/entry_table.hpp"

namespace peercore::bindings {

// `now`: microseconds since the epoch. Invalid input is counted in the registry and raises nothing.

/// The entries that are not expired, in the order of insertion.
[[nodiscard]] std::vector<EntryTable::Found> unexpired(EntryTable& table, std::int64_t now);
/// Id -> version of those.
[[nodiscard]] pybind11::dict digest_of(EntryTable& table, std::int64_t now);
/// The wire forms of the entries that are still there.
[[nodiscard]] pybind11::list wire_of(EntryTable& table, const std::vector<EntryTable::Found>& found);
/// The valid entries of a message's list, as objects that no registry stores.
[[nodiscard]] pybind11::list decode_entries(EntryTable& table, const pybind11::list& entries);
/// A list of (destination, message).
[[nodiscard]] pybind11::list messages_of(EntryTable& table, const std::vector<registry::Gossip::Effect>& effects,
                                         std::int64_t now);
/// Handles a received message; returns the responses as `messages_of` does.
[[nodiscard]] pybind11::list on_gossip(EntryTable& table, pybind11::handle from, pybind11::handle message,
                                       std::int64_t now);

}  // namespace peercore::bindings
