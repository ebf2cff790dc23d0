#pragma once

#include <cstddef>
#include <cstdint>
#include <optional>
#include <string_view>

namespace peercore::wire::http {

/// What the line before a chunk says.
struct ChunkLine {
  std::uint64_t size = 0;           ///< bytes of the chunk; 0 ends the body
  std::size_t extension_bytes = 0;  ///< bytes of the line beside the size
};

/// Reads the line before a chunk, without its line end (RFC 9112 §7.1): hexadecimal digits, perhaps white space,
/// and after a semicolon extensions, which are skipped. Nothing when it is anything else.
[[nodiscard]] std::optional<ChunkLine> parse_chunk_line(std::string_view line) noexcept;

}  // namespace peercore::wire::http
