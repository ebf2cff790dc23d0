#pragma once

#include <optional>
#include <string>
#include <string_view>

#include "peercore/crypto/secret.hpp"
#include "peercore/dht/message.hpp"
#include "peercore/dht/recent_map.hpp"

namespace peercore::dht {

/// Encrypts the datagrams of a private DHT with XChaCha20-Poly1305: docs/internals/formats/dht.md. Not thread-safe.
class Seal {
 public:
  static constexpr std::size_t kOverheadBytes = 42;

  Seal(const crypto::Secret& network_key, const crypto::HashKey& hash_key);

  /// Empty if the system has no entropy.
  [[nodiscard]] std::string close(std::string_view datagram) const;
  /// nullopt without the same key, and for a repeat of a recent datagram.
  [[nodiscard]] std::optional<std::string> open(std::string_view sealed);

 private:
  crypto::Secret key_;
  RecentMap<Token, bool> opened_;
};

}  // namespace peercore::dht
