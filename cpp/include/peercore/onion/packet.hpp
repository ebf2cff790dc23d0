#pragma once

#include <array>
#include <chrono>
#include <cstddef>
#include <cstdint>
#include <string_view>

#include "peercore/crypto/x25519.hpp"

/// Messages over several relays, of which none knows both sender and receiver (docs/internals/formats/onion.md).
namespace peercore::onion {

/// A peer id as bytes: SHA-256 of the node's public key.
using PeerId = std::array<std::uint8_t, 32>;

inline constexpr std::size_t kMaxRelays = 5;
/// Nodes that a packet comes to: relays, and the destination at the end.
inline constexpr std::size_t kMaxHops = kMaxRelays + 1;

// A packet is a header and a payload. The header is a lock, which only the next hop can open, and the routing, which
// has a slot for every hop. A slot is an instruction and the lock of the hop after.
inline constexpr std::size_t kMacBytes = 16;
inline constexpr std::size_t kLockBytes = 1 + sizeof(crypto::DhPublicKey) + kMacBytes;
inline constexpr std::size_t kInstructionBytes = 1 + 2 + sizeof(PeerId);
inline constexpr std::size_t kSlotBytes = kInstructionBytes + kLockBytes;
inline constexpr std::size_t kRoutingBytes = kMaxHops * kSlotBytes;
inline constexpr std::size_t kHeaderBytes = kLockBytes + kRoutingBytes;

/// Packets have one of these sizes, on the whole path.
inline constexpr std::array<std::size_t, 3> kPacketSizes = {2048, 8192, 32768};
/// What the payload begins with: zeros that show whether it is whole, and the size of the content.
inline constexpr std::size_t kZeroBytes = 16;
inline constexpr std::size_t kContentAt = kZeroBytes + 4;

/// Bytes of content that go into a packet of a size.
[[nodiscard]] constexpr std::size_t content_room(std::size_t packet_size) noexcept {
  return packet_size - kHeaderBytes - kContentAt;
}

/// A node of a path, as its entry in the registry describes it.
struct Hop {
  PeerId id{};
  std::uint8_t key_number = 0;
  crypto::DhPublicKey key{};
  /// How long the node is to keep the packet; at most `kMaxDelay`.
  std::chrono::milliseconds delay{0};
};
inline constexpr std::chrono::milliseconds kMaxDelay{65'535};

/// What a hop is to do with a packet.
struct Instruction {
  enum class Kind : std::uint8_t {
    pass_on = 0,  ///< to the node `id`
    deliver = 1,  ///< the content is for this node
    answer = 2,   ///< this node has made the reply block `id`, and the payload is the response
    extend = 3,   ///< as `pass_on`; a circuit leads over this node from now on
    accept = 4,   ///< as `deliver`; this node is the other end of a circuit
  };
  Kind kind = Kind::pass_on;
  std::chrono::milliseconds delay{0};
  PeerId id{};
};

/// Writes `kInstructionBytes`.
void write_instruction(const Instruction& instruction, char* out) noexcept;
/// False for an unknown kind.
[[nodiscard]] bool read_instruction(const char* text, Instruction& out) noexcept;

/// The smallest size of a packet that takes so much content, 0 when none does.
[[nodiscard]] std::size_t packet_size_for(std::size_t content) noexcept;
[[nodiscard]] bool is_packet_size(std::size_t size) noexcept;

/// Puts content into a payload: `payload` is as large as the packet's, `content` fits.
void write_content(std::string_view content, char* payload, std::size_t size) noexcept;
/// False when the payload is not what `write_content` made. `content` is a view of it.
[[nodiscard]] bool read_content(std::string_view payload, std::string_view& content) noexcept;

}  // namespace peercore::onion
