#pragma once

#include <array>
#include <cstddef>
#include <span>

#include "peercore/base/result.hpp"
#include "peercore/crypto/secret.hpp"
#include "peercore/onion/layer_cipher.hpp"
#include "peercore/onion/packet.hpp"

namespace peercore::onion {

/// All that is random in a header. Drawn for each one and never used again; only simulations and tests choose it.
struct Randomness {
  std::array<crypto::Secret, kMaxHops> keys;  ///< X25519 private keys, one for the lock of each hop
  /// Fills the routing after the last hop's instruction, so that this hop does not see how long the path was.
  std::array<char, kRoutingBytes - kInstructionBytes> padding{};

  /// Errc::crypto_failed.
  [[nodiscard]] static Result<Randomness> draw();
};

/// A packet's header as its first hop gets it, and the secrets of all layers, which the payload needs too.
struct Header {
  std::array<char, kHeaderBytes> bytes{};
  std::array<crypto::Secret, kMaxHops> layers;  ///< one for each node of the path
};

/// Makes the header that leads along `path`, with `last` as the instruction of its last node; the others forward,
/// or extend the circuit. A node costs about 65 us, nearly all of it the two multiplications of X25519.
///
/// Errc::invalid_argument when the path is empty, too long or comes to a node twice, when a delay is out of range, or a
/// node's key is invalid; Errc::crypto_failed.
[[nodiscard]] Result<Header> make_header(LayerCipher& cipher, std::span<const Hop> path, Instruction last,
                                         const Randomness& random);

}  // namespace peercore::onion
