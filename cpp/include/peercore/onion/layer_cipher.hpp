#pragma once

#include <array>
#include <cstddef>
#include <cstdint>
#include <string_view>

#include "peercore/crypto/aes_ctr.hpp"
#include "peercore/crypto/hmac.hpp"
#include "peercore/crypto/lioness.hpp"
#include "peercore/crypto/secret.hpp"
#include "peercore/crypto/x25519.hpp"
#include "peercore/onion/packet.hpp"

namespace peercore::onion {

/// All that one hop needs for one packet, made from its layer's secret.
struct LayerKeys {
  std::uint64_t tag = 0;  ///< names the packet at this hop; third parties can neither know nor choose it
  crypto::Secret mac;
  crypto::Lioness::Keys payload;
  /// The routing is mixed with this, and what a hop appends to it in place of its slot.
  std::array<char, kRoutingBytes + kSlotBytes> mask{};

  LayerKeys() = default;
  LayerKeys(const LayerKeys&) = default;
  LayerKeys& operator=(const LayerKeys&) = default;
  ~LayerKeys() { crypto::wipe(mask.data(), mask.size()); }
};

/// What one node of a circuit encrypts with: cells from its beginning to its end, and those that come back.
struct CircuitKeys {
  crypto::Secret there;
  crypto::Secret back;
};

using Mac = std::array<std::uint8_t, kMacBytes>;

/// The symmetric half of the packet format. Not thread-safe; holds a few OpenSSL contexts.
class LayerCipher {
 public:
  /// The layer's secret, HKDF-SHA-256 (RFC 5869) of what both sides agreed upon. `lock_key` came with the packet,
  /// `hop_key` is the hop's own.
  [[nodiscard]] crypto::Secret layer_secret(const crypto::Secret& agreed, const crypto::DhPublicKey& lock_key,
                                            const crypto::DhPublicKey& hop_key);
  void expand(const crypto::Secret& layer, LayerKeys& out);
  [[nodiscard]] CircuitKeys circuit_keys(const crypto::Secret& layer);

  [[nodiscard]] Mac authenticate(const LayerKeys& keys, std::string_view routing);

  [[nodiscard]] crypto::Lioness& payload() noexcept { return lioness_; }

 private:
  crypto::AesCtr stream_;
  crypto::Hmac hmac_;
  crypto::Lioness lioness_;
};

/// `text` ^= `mask`, as far as `text` goes.
void mix(char* text, std::size_t size, const char* mask) noexcept;

}  // namespace peercore::onion
