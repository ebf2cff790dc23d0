#pragma once

#include <array>
#include <cstddef>
#include <cstdint>
#include <deque>
#include <string>
#include <string_view>

#include "peercore/crypto/x25519.hpp"
#include "peercore/onion/layer_cipher.hpp"
#include "peercore/onion/packet.hpp"
#include "peercore/onion/replay_filter.hpp"

namespace peercore::onion {

/// Why a packet was dropped. Only counted, never sent back: the sender may be probing.
enum class Refusal : std::uint8_t {
  none,
  size,         ///< no packet has that size
  unknown_key,  ///< made for a key that this node has forgotten, or never had
  forged,       ///< the header was changed on the way, or made without knowing the key
  replayed,     ///< it has been here before
  crowded,      ///< no room to remember it: a new key is needed
  malformed,    ///< its own sender did not keep to the format
  garbled,      ///< the payload was changed on the way
};
inline constexpr std::size_t kRefusals = static_cast<std::size_t>(Refusal::garbled) + 1;

/// Takes the layer off packets that come to this node, whether it is a relay or the destination.
///
/// Not thread-safe. A packet costs one key agreement, 42 us, and about 5 us for 2 KB.
class PacketReader {
 public:
  /// A packet is taken while the key that it was made for is among the newest ones.
  static constexpr std::size_t kKeysKept = 3;

  /// A key for packets that are made from now on. The oldest one is forgotten, and what was seen under it.
  void add_key(crypto::DhKeyPair key);
  /// What others have to know to make packets for this node; not before the first `add_key`.
  [[nodiscard]] std::uint8_t key_number() const noexcept { return keys_.front().number; }
  [[nodiscard]] const crypto::DhPublicKey& public_key() const noexcept { return keys_.front().pair.public_key(); }
  /// Packets seen under the newest key. Time for another one before they are `ReplayFilter::kMaxTags`.
  [[nodiscard]] std::size_t packets_seen() const noexcept { return keys_.front().seen.size(); }

  struct Opened {
    Refusal refusal = Refusal::none;
    Instruction instruction;
    /// A view of `packet`, set for `Instruction::Kind::deliver` and `accept`.
    std::string_view content;
    /// Set for `Instruction::Kind::extend` and `accept`.
    CircuitKeys circuit;
  };
  /// Turns a packet, in place, into the one for the next hop. Of an `answer` the payload stays as it came, for
  /// `read_answer`. A refused packet is left unusable.
  [[nodiscard]] Opened open(std::string& packet);

  [[nodiscard]] std::uint64_t refused(Refusal reason) const noexcept {
    return refused_[static_cast<std::size_t>(reason)];
  }

 private:
  struct Key {
    std::uint8_t number;
    crypto::DhKeyPair pair;
    ReplayFilter seen;
  };

  [[nodiscard]] Key* find_key(char number) noexcept;
  [[nodiscard]] Refusal open_header(char* header, Opened& opened);

  LayerCipher cipher_;
  LayerKeys layer_;       ///< of the packet that is being opened
  std::deque<Key> keys_;  ///< the newest first
  std::uint8_t next_number_ = 0;
  std::array<std::uint64_t, kRefusals> refused_{};
};

}  // namespace peercore::onion
