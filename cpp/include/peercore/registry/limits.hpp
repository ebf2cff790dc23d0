#pragma once

#include <cstddef>
#include <cstdint>

#include "peercore/crdt/entry.hpp"

namespace peercore::registry {

/// Bounds on what others can make a registry hold or do. Exceeding one refuses the entry and counts it.
struct Limits {
  std::size_t max_entries = 1'000'000;
  /// The limit for all entries' strings, capabilities and clocks together. A million typical entries take 1 GB.
  std::size_t max_bytes = std::size_t{1} << 30U;
  std::size_t max_text_bytes = 2048;         ///< of an id, a name, an endpoint, a signature or a key each
  std::size_t max_capabilities = 256;        ///< of one entry
  std::size_t max_capability_bytes = 256;    ///< of one capability
  std::size_t max_clock_nodes = 1024;        ///< of one vector clock
  std::size_t max_message_entries = 10'000;  ///< entries or digest items looked at in one message
  std::size_t max_known_nodes = 10'000;
};

/// Why an entry was not taken. `none`: it was.
enum class Refusal : std::uint8_t {
  none,
  not_a_mapping,  ///< the entry, or the message, is no mapping
  missing_field,  ///< one of the six required ones
  wrong_type,     ///< of a field's value
  invalid_time,   ///< no ISO time, or none that exists, or outside the years 1 to 9999
  naive_time,     ///< without an offset, where those are refused
  invalid_status,
  out_of_range,  ///< a number below zero or above 2^63 - 1
  empty_id,
  text_too_long,
  too_many_items,    ///< capabilities or clock nodes
  too_many_entries,  ///< in one message
  registry_full,     ///< max_entries or max_bytes
  stamp_ahead,       ///< HLC beyond the drift bound
  heartbeat_ahead,   ///< last_heartbeat beyond the drift bound
  unsigned_entry,    ///< a validator is set and there is no signature
  bad_signature,
  not_owner,  ///< signed with another key than the entity's
  not_text,   ///< texts that are not valid Unicode
  invalid_sketch,
};
inline constexpr std::size_t kRefusals = static_cast<std::size_t>(Refusal::invalid_sketch) + 1;

/// The name under which it is counted, such as "stamp_ahead".
[[nodiscard]] const char* name_of(Refusal refusal) noexcept;

/// What its texts, capabilities and clock take.
[[nodiscard]] std::size_t bytes_of(const crdt::EntryView& entry) noexcept;

/// Whether the entry's sizes and numbers are within bounds. Not: how far ahead its times are, which needs a clock.
[[nodiscard]] Refusal check(const crdt::EntryView& entry, const Limits& limits) noexcept;

}  // namespace peercore::registry
