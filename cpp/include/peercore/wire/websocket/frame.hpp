#pragma once

// The layout of a single WebSocket frame (RFC 6455 §5.2 and §5.3). Rules that depend on the connection's role or on
// earlier frames belong to `WebSocketCodec`.

#include <array>
#include <cstddef>
#include <cstdint>
#include <optional>
#include <string>
#include <string_view>

namespace peercore::wire::websocket {

/// The maximum payload of a control frame (RFC 6455 §5.5). A close reason has two bytes less.
inline constexpr std::size_t kControlBytes = 125;

/// Two fixed bytes, a 64-bit length and a masking key.
inline constexpr std::size_t kMaxFrameHeaderBytes = 14;

using MaskKey = std::array<std::uint8_t, 4>;

[[nodiscard]] constexpr bool is_control(std::uint8_t opcode) noexcept { return (opcode & 8U) != 0; }

struct FrameHeader {
  bool fin = false;  ///< This is the last frame of its message.
  bool has_reserved_bits = false;
  std::uint8_t opcode = 0;
  std::optional<MaskKey> mask;
  std::uint64_t payload_bytes = 0;
};

/// Parses frame headers from input that may be split at any byte. Not thread-safe.
class FrameHeaderReader {
 public:
  enum class Status : std::uint8_t {
    incomplete,  ///< All input was consumed. Call `read` again with more.
    complete,    ///< `header()` is valid until the next `read`, and the input now starts at the payload.
    malformed,   ///< The length exceeds 63 bits or has a shorter form, or a control frame is fragmented or too long.
  };

  /// Consumes one header, or a part of it, from the front of `input`. Must not be called again after `malformed`.
  [[nodiscard]] Status read(std::string_view& input) noexcept;

  [[nodiscard]] const FrameHeader& header() const noexcept { return header_; }

 private:
  FrameHeader header_;
  std::array<char, kMaxFrameHeaderBytes> buffer_{};  // the start of a header that was split
  std::size_t buffered_ = 0;
};

/// Appends `bytes`, XORed with `mask` if there is one. That both masks and unmasks. `offset` is the position of `bytes`
/// within the frame's payload.
void append_payload(std::string& out, std::string_view bytes, const std::optional<MaskKey>& mask, std::uint64_t offset);

/// Appends an unfragmented frame.
void write_frame(std::string& out, std::uint8_t opcode, std::string_view payload, const std::optional<MaskKey>& mask);

}  // namespace peercore::wire::websocket
