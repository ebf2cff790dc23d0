// The JSON reader on any bytes: it ends, keeps within them, and its answers agree with each other.

#include <cstdint>
#include <string>
#include <string_view>

#include "byte_reader.hpp"
#include "peercore/wire/json/value.hpp"

namespace peercore::fuzz {
namespace {

using wire::json::equal_json_text;
using wire::json::is_json;

// White space between tokens, where a string is not in the way, changes nothing.
std::string spread(std::string_view text) {
  std::string wide;
  bool quoted = false;
  bool escaped = false;
  for (const char c : text) {
    const bool structural = !quoted && std::string_view("[]{}:,").find(c) != std::string_view::npos;
    wide += structural ? std::string(" ") + c + "\n" : std::string(1, c);
    quoted = c == '"' && !escaped ? !quoted : quoted;
    escaped = c == '\\' && !escaped;
  }
  return wide;
}

void check(std::string_view text) {
  require(equal_json_text(text, text), "a text equals itself");
  if (!is_json(text)) {
    return;
  }
  const std::string inside(text);
  require(!text.empty(), "nothing is not JSON");
  require(is_json("[" + inside + "]"), "a value in an array is JSON");
  require(is_json(R"({"key":)" + inside + "}"), "a value in an object is JSON");
  require(!is_json(inside + ","), "a value and more is not JSON");
  require(!is_json(inside + " " + inside), "two values are not JSON");
  const std::string wide = spread(text);
  require(is_json(wide), "white space between tokens changes nothing");
  require(equal_json_text(text, wide) && equal_json_text(wide, text), "texts equal but for white space");
  require(!equal_json_text(text, "[" + inside + "]"), "other texts are not equal");
}

void check_pair(std::string_view left, std::string_view right) {
  require(equal_json_text(left, right) == equal_json_text(right, left), "equality has no sides");
}

}  // namespace
}  // namespace peercore::fuzz

extern "C" int LLVMFuzzerTestOneInput(const std::uint8_t* data, std::size_t size) {
  const std::string_view text(reinterpret_cast<const char*>(data), size);
  peercore::fuzz::check(text);
  peercore::fuzz::check_pair(text.substr(0, size / 2), text.substr(size / 2));
  return 0;
}
