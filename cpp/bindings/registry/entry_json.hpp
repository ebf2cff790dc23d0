#pragma once

#include <string>

#include "peercore/crdt/entry.hpp"

namespace peercore::bindings {

/// Appends what json.dumps writes for the wire form of an entry (contract section 2, `to_dict`) with its default
/// settings: ASCII, ", " and ": ". The keys `public_key` and `signature_v2` are there when the entry has them and
/// `with_key` is set.
void write_entry_json(const crdt::EntryView& entry, bool with_key, std::string& out);

}  // namespace peercore::bindings
