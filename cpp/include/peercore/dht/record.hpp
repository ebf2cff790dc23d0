#pragma once

// Signed values: docs/internals/formats/dht.md. Each determines its own key, so none can occupy the key of another.
//
// A peer record has one entry, whose body the DHT does not read. A provider page has an entry for each peer that claims
// a capability; a capability has kPages of them, and a peer's public key selects one.

#include <cstddef>
#include <cstdint>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "peercore/crypto/ed25519.hpp"
#include "peercore/dht/contact.hpp"

namespace peercore::dht {

inline constexpr std::size_t kPages = 16;
/// What fits in one value.
inline constexpr std::size_t kMaxPageEntries = 77;
inline constexpr std::size_t kMaxRecordBody = 8000;
/// An entry that expires later than this from now is invalid.
inline constexpr Seconds kMaxRecordLifetime{86400};

/// A parsed record or page. It points into the value, and its signatures are not checked yet.
struct SignedValue {
  struct Entry {
    crypto::PublicKey owner{};
    std::uint64_t number = 0;  ///< the higher one is newer
    Seconds expires{0};        ///< on the wall clock
    std::string_view body;
    std::string_view bytes;  ///< all of the entry
  };

  Id key{};
  std::string_view header;
  std::vector<Entry> entries;  ///< at least one

  /// nullopt for any other value. `value` is MessagePack.
  [[nodiscard]] static std::optional<SignedValue> parse(std::string_view value);
  [[nodiscard]] bool verify(const Entry& entry) const;
};

/// The key for a text or bytes, as plain nodes compute it. Throws if OpenSSL's configuration forbids SHA-1.
[[nodiscard]] Id key_of(std::string_view name);
[[nodiscard]] Id record_key(std::string_view peer_id);
[[nodiscard]] Id page_key(std::string_view capability, std::size_t page);

/// Both return a value. `expires` is in seconds since 1970; `body` has at most kMaxRecordBody bytes.
[[nodiscard]] std::string sign_record(const crypto::KeyPair& owner, std::uint64_t number, std::uint64_t expires,
                                      std::string_view body);
[[nodiscard]] std::string sign_page(const crypto::KeyPair& owner, std::string_view capability, std::uint64_t expires);

}  // namespace peercore::dht
