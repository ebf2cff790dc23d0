#include "peercore/wire/http/chunk_line.hpp"

#include <charconv>

#include "peercore/wire/http/field.hpp"

#include "wire/http/characters.hpp"

namespace peercore::wire::http {
namespace {}  // namespace

std::optional<ChunkLine> parse_chunk_line(std::string_view line) noexcept {
  ChunkLine read;
  const char* const last = line.data() + line.size();
  const auto [end, error] = std::from_chars(line.data(), last, read.size, kHexadecimal);
  const std::string_view rest(end, last);
  const std::string_view extensions = without_outer_space(rest);
  if (error != std::errc() || !is_field_value(extensions) || !(extensions.empty() || extensions.starts_with(';'))) {
    return std::nullopt;
  }
  read.extension_bytes = rest.size();
  return read;
}

}  // namespace peercore::wire::http
