// The innermost loops of the JSON reader and writer on any bytes: they keep within them, and agree with slower ways to
// the same result: byte by byte, and the C library.

#include <algorithm>
#include <array>
#include <bit>
#include <cmath>
#include <cstdint>
#include <cstdlib>
#include <string>
#include <string_view>
#include <vector>

#include "byte_reader.hpp"
#include "peercore/wire/json/escape.hpp"
#include "peercore/wire/json/real.hpp"
#include "peercore/wire/json/scan.hpp"
#include "peercore/wire/json/text.hpp"
#include "peercore/wire/json/value.hpp"
#include "peercore/wire/json/vectors.hpp"

namespace peercore::fuzz {
namespace {

using namespace wire::json;

void check_runs(const char* at, const char* end) {
  require(plain_end(at, end) == std::find_if_not(at, end, is_plain), "plain bytes");
  require(printable_end(at, end) == std::find_if_not(at, end, is_printable), "printable bytes");
  const char* const token = skip_space(at, end);
  require(std::all_of(at, token, [](char c) { return std::string_view(" \t\n\r").find(c) != std::string_view::npos; }),
          "only white space is skipped");
}

void check_number(const char* at, const char* end) {
  const Number number = scan_number(at, end);
  if (number.kind == NumberKind::none) {
    return;
  }
  require(number.end > at && number.end <= end, "a number ends within the text");
  const std::string text(at, number.end);
  require(is_json(text), "what was read is a number");
  if (number.kind == NumberKind::integer) {
    require(number.integer == std::strtoll(text.c_str(), nullptr, 10), "integers as the C library reads them");
  } else {
    const double expected = std::strtod(text.c_str(), nullptr);
    require(std::bit_cast<std::uint64_t>(number.real) == std::bit_cast<std::uint64_t>(expected),
            "reals as the C library reads them");
    std::array<char, kRealRoom> room{};
    const std::string written(room.data(), put_real(room.data(), number.real));
    require(
        std::bit_cast<std::uint64_t>(std::strtod(written.c_str(), nullptr)) == std::bit_cast<std::uint64_t>(expected),
        "a written real is read back");
  }
}

// A string's code points and its closing quote, which is null if it is malformed.
struct Decoded {
  std::vector<std::uint32_t> characters;
  const char* end = nullptr;

  bool operator==(const Decoded&) const = default;
};

Decoded decoded(const char* at, const char* end) {
  std::vector<std::uint32_t> characters;
  TextBuffer buffer;
  TextPart part{.end = at};
  while (!part.is_last) {
    part = decode_text(part.end, end, buffer);
    if (part.end == nullptr) {
      return {};
    }
    characters.insert(characters.end(), buffer.data(), buffer.data() + part.characters);
  }
  return {characters, part.end};
}

template <class Char>
std::string escaped(const std::vector<std::uint32_t>& characters, Encoding encoding) {
  const std::vector<Char> narrow(characters.begin(), characters.end());
  std::vector<char> room(escape_room(narrow.size()));
  return {room.data(), escape_text(std::span(narrow), encoding, room.data())};
}

// Returns the result, on which the portable and the vector loops must agree.
template <class Work>
auto on_both_paths(Work work) {
  vectors::enable(false);
  auto portable = work();
  vectors::enable(true);
  require(work() == portable, "the vector loops agree with the portable ones");
  return portable;
}

void check_escapes(const std::vector<std::uint32_t>& characters) {
  for (const Encoding encoding : {Encoding::ascii, Encoding::utf8}) {
    const std::string text = on_both_paths([&] { return escaped<std::uint32_t>(characters, encoding); }) + '"';
    require(decoded(text.data(), text.data() + text.size()).characters == characters, "what is written is read back");
    on_both_paths([&] { return escaped<std::uint16_t>(characters, encoding); });
    on_both_paths([&] { return escaped<std::uint8_t>(characters, encoding); });
  }
}

void check_text(const char* at, const char* end) {
  const Decoded text = on_both_paths([&] { return decoded(at, end); });
  if (text.end == nullptr) {
    require(!is_json('"' + std::string(at, end)), "a malformed string is no JSON");
    return;
  }
  require(text.end >= at && text.end < end && *text.end == '"', "a string ends with a quote");
  require(is_json('"' + std::string(at, text.end + 1)), "a string is JSON");
  check_escapes(text.characters);
}

}  // namespace
}  // namespace peercore::fuzz

extern "C" int LLVMFuzzerTestOneInput(const std::uint8_t* data, std::size_t size) {
  // In memory of its own size, so that a step beyond is noticed.
  const std::vector<char> text(data, data + size);
  const char* const end = text.data() + size;
  for (std::size_t start = 0; start <= std::min<std::size_t>(size, 20); ++start) {
    peercore::fuzz::check_runs(text.data() + start, end);
    peercore::fuzz::check_number(text.data() + start, end);
    peercore::fuzz::check_text(text.data() + start, end);
  }
  return 0;
}
