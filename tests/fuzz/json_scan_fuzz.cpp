// The innermost loops of the JSON reader on any bytes: they keep within them, and agree with slower ways to the same
// result: byte by byte, and the C library.

#include <algorithm>
#include <bit>
#include <cmath>
#include <cstdint>
#include <cstdlib>
#include <string>
#include <string_view>
#include <vector>

#include "byte_reader.hpp"
#include "peercore/wire/json/scan.hpp"
#include "peercore/wire/json/text.hpp"
#include "peercore/wire/json/value.hpp"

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
  }
}

template <class Char>
void check_copy(const char* at, const TextShape& shape, const std::vector<std::uint32_t>& wide) {
  std::vector<Char> narrow(wide.size());
  copy_text(at, shape.end, narrow.data());
  require(std::equal(narrow.begin(), narrow.end(), wide.begin(), wide.end()), "the same characters in less room");
}

void check_text(const char* at, const char* end) {
  const TextShape shape = measure_text(at, end);
  if (shape.end == nullptr) {
    require(!is_json('"' + std::string(at, end)), "a malformed string is no JSON");
    return;
  }
  require(shape.end >= at && shape.end < end && *shape.end == '"', "a string ends with a quote");
  require(is_json('"' + std::string(at, shape.end + 1)), "a string is JSON");
  std::vector<std::uint32_t> wide(shape.characters);
  copy_text(at, shape.end, wide.data());
  require(std::all_of(wide.begin(), wide.end(), [&](std::uint32_t c) { return c <= shape.highest; }), "none is higher");
  if (shape.highest <= 0xFFFF) {
    check_copy<std::uint16_t>(at, shape, wide);
  }
  if (shape.highest <= 0xFF) {
    check_copy<std::uint8_t>(at, shape, wide);
  }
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
