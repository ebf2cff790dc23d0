#pragma once

#include <cstddef>
#include <cstdint>
#include <span>
#include <string>
#include <string_view>

#include "peercore/base/limits.hpp"
#include "peercore/base/result.hpp"

namespace peercore::crypto {

/// Which fields of a registry entry a signature covers, and how they are serialised.
enum class SignatureScheme : std::uint8_t {
  v1,  ///< v1.2's: id, endpoint, capabilities, version, registered_at, node id, joined with '|'
  v2,  ///< every field but `last_heartbeat` and the signatures, each with its length
};

struct ClockCount {
  std::string_view node;
  std::int64_t count = 0;
};

/// The signed fields, as views of valid UTF-8.
struct SignedEntry {
  std::string_view entity_id;
  std::string_view endpoint;
  std::span<const std::string_view> capabilities;  ///< v1 sorts them, v2 takes them as they stand
  std::int64_t version = 1;
  std::string_view registered_at;  ///< as Python's `datetime.isoformat()` gives it
  std::string_view node_id;
  std::string_view public_key;  ///< base64

  std::string_view entity_name;
  std::string_view status;            ///< "active" or "tombstone"
  std::span<const ClockCount> clock;  ///< sorted by node as bytes, without counts of zero
  std::int64_t hlc_ms = 0;
  std::int64_t hlc_counter = 0;
};

/// The first 16 hexadecimal digits of SHA-256 over the sorted list as ASCII-escaped JSON, as v1.2 computes it.
[[nodiscard]] std::string capabilities_hash(std::span<const std::string_view> capabilities);

/// Errc::invalid_argument when the fields total more than `max_bytes`. Call this first.
[[nodiscard]] Result<void> check_size(const SignedEntry& entry, std::size_t max_bytes = Limits{}.max_signed_bytes);

/// Errc::invalid_argument when an id or the endpoint contains '|', since two entries could then share a payload.
[[nodiscard]] Result<std::string> v1_payload(const SignedEntry& entry);

[[nodiscard]] std::string v2_payload(const SignedEntry& entry);

/// What Ed25519 signs: the payload's digest, for v2 with a domain-separation prefix. Errors as `v1_payload`.
[[nodiscard]] Result<std::string> signed_message(const SignedEntry& entry, SignatureScheme scheme);

/// The cache key: an unambiguous encoding of all that verification depends on. The result points into `room`.
[[nodiscard]] std::string_view write_content(const SignedEntry& entry, std::string_view signature,
                                             SignatureScheme scheme, std::string& room);

}  // namespace peercore::crypto
