#pragma once

#include <cstddef>
#include <span>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "peercore/base/result.hpp"
#include "peercore/crypto/aes_ctr.hpp"
#include "peercore/crypto/noise_cipher.hpp"
#include "peercore/onion/cell.hpp"
#include "peercore/onion/header.hpp"
#include "peercore/onion/layer_cipher.hpp"

namespace peercore::onion {

/// One end of a circuit: makes the cells that go to the other end, and opens those that come from there.
///
/// The nth cell that is opened has to be the nth that the other end made: one that is lost, changed or repeated on the
/// way ends the circuit. Not thread-safe, move-only. A cell costs one pass of AES-GCM, and at the end that knows the
/// relays one of AES-CTR for each of them.
class CircuitEnd {
 public:
  /// Begins a circuit: puts a packet into `packet` that lets every node of `path` keep its part of it, and brings
  /// `content` to the last one, which is the other end. Errors as `write_packet`.
  [[nodiscard]] static Result<CircuitEnd> open(LayerCipher& cipher, std::span<const Hop> path, std::string_view content,
                                               const Randomness& random, std::string& packet);
  /// The other end, with the keys that came out of the packet.
  [[nodiscard]] static Result<CircuitEnd> accept(const CircuitKeys& keys);

  /// Writes a cell, `kCellBytes`. `text` has at most `kCellRoom` bytes. Errc::crypto_failed, Errc::link_protocol as
  /// `crypto::NoiseCipher::seal`.
  [[nodiscard]] Result<void> write(CircuitId id, std::string_view text, char* cell);
  /// Decrypts a cell in place and returns a view of its text. Errc::link_protocol when it is not the next one; the
  /// circuit is broken then.
  [[nodiscard]] Result<std::string_view> read(char* cell);

 private:
  CircuitEnd(crypto::NoiseCipher sender, crypto::NoiseCipher receiver)
      : sender_(std::move(sender)), receiver_(std::move(receiver)) {}

  [[nodiscard]] static Result<CircuitEnd> create(const crypto::Secret& sending, const crypto::Secret& receiving);

  crypto::NoiseCipher sender_;
  crypto::NoiseCipher receiver_;
  /// The layers that the relays remove on the way out, and add on the way back. Stream cipher layers commute.
  std::vector<crypto::AesCtr> there_;
  std::vector<crypto::AesCtr> back_;
};

}  // namespace peercore::onion
