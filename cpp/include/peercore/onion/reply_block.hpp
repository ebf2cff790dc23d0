#pragma once

#include <array>
#include <cstddef>
#include <span>
#include <string>
#include <string_view>

#include "peercore/base/result.hpp"
#include "peercore/crypto/secret.hpp"
#include "peercore/onion/header.hpp"
#include "peercore/onion/layer_cipher.hpp"
#include "peercore/onion/packet.hpp"

namespace peercore::onion {

/// Lets its holder respond once, without learning to whom.
struct ReplyBlock {
  static constexpr std::size_t kBytes = sizeof(PeerId) + kHeaderBytes + sizeof(crypto::Secret);

  PeerId first{};  ///< the relay that takes the response
  std::array<char, kHeaderBytes> header{};
  crypto::Secret key;

  /// Writes `kBytes`, and reads them.
  void write(char* out) const noexcept;
  [[nodiscard]] static ReplyBlock read(const char* text) noexcept;
};

/// What the maker of a reply block keeps, to read the response with.
struct ReplyKeys {
  std::array<crypto::Secret, kMaxRelays> layers;  ///< of the relays
  std::size_t relays = 0;
  crypto::Secret key;
};

struct MadeReplyBlock {
  ReplyBlock block;
  ReplyKeys keys;
};

/// Makes a block whose response comes along `path`, which ends at this node. `id` tells it from the others that
/// this node has made; `key` is random. Errors as `make_header`.
[[nodiscard]] Result<MadeReplyBlock> make_reply_block(LayerCipher& cipher, std::span<const Hop> path, const PeerId& id,
                                                      const crypto::Secret& key, const Randomness& random);

/// Puts a response into `out`, a packet for the node `block.first`. Errors as `write_packet`.
[[nodiscard]] Result<void> write_answer(LayerCipher& cipher, const ReplyBlock& block, std::string_view content,
                                        std::size_t packet_size, std::string& out);

/// Decrypts the payload of a packet that said `Instruction::Kind::answer`, in place. False if it was tampered with.
/// `content` is a view of it.
[[nodiscard]] bool read_answer(LayerCipher& cipher, const ReplyKeys& keys, char* payload, std::size_t size,
                               std::string_view& content);

}  // namespace peercore::onion
