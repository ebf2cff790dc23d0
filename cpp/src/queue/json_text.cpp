#include "peercore/queue/json_text.hpp"

#include <algorithm>
#include <bitset>
#include <cstdint>

namespace peercore::queue {
namespace {

// Python turns no more digits than this into an integer, and writes no more: sys.int_info.default_max_str_digits.
constexpr std::size_t kMaxIntegerDigits = 4300;

constexpr bool is_space(char c) noexcept { return c == ' ' || c == '\t' || c == '\n' || c == '\r'; }
constexpr bool is_digit(char c) noexcept { return c >= '0' && c <= '9'; }
constexpr bool is_hex(char c) noexcept { return is_digit(c) || (c >= 'a' && c <= 'f') || (c >= 'A' && c <= 'F'); }
// Stands for itself inside a string: neither its end, nor an escape, nor a control character, nor beyond ASCII.
constexpr bool is_plain(char c) noexcept {
  const auto byte = static_cast<unsigned char>(c);
  return byte >= 0x20U && byte < 0x80U && c != '"' && c != '\\';
}

// A run of the bytes that may follow the first one of a character in UTF-8: the first is in [low, high], and `more`
// others are any continuation bytes.
struct Continuation {
  unsigned low = 0x80;
  unsigned high = 0xBF;
  std::size_t more = 0;
};

// What follows `first`, which is not ASCII. Nothing does after a byte that begins no character: [low, high] is empty.
// No surrogates, no needlessly long forms, nothing beyond U+10FFFF, like Python's decoder.
Continuation after(unsigned first) noexcept {
  if (first < 0xC2 || first > 0xF4) {
    return {1, 0, 0};
  }
  if (first < 0xE0) {
    return {};
  }
  if (first < 0xF0) {
    return {first == 0xE0 ? 0xA0U : 0x80U, first == 0xED ? 0x9FU : 0xBFU, 1};
  }
  return {first == 0xF0 ? 0x90U : 0x80U, first == 0xF4 ? 0x8FU : 0xBFU, 2};
}

// Reads from the left. A stack of bits (is the container an object?) takes the place of recursion, so that depth costs
// no stack.
class Scanner {
 public:
  explicit Scanner(std::string_view text) noexcept : rest_(text) {}

  bool document() noexcept {
    do {
      if (!down() || !up()) {
        return false;
      }
    } while (depth_ > 0);
    return rest_.empty();
  }

 private:
  // Enters containers until a scalar or an empty container was read.
  bool down() noexcept {
    while (true) {
      skip_space();
      const bool object = take('{');
      if (!object && !take('[')) {
        return scalar();
      }
      if (depth_ == kMaxJsonDepth) {
        return false;
      }
      skip_space();
      if (take(object ? '}' : ']')) {
        return true;
      }
      objects_[depth_++] = object;
      if (object && !key()) {
        return false;
      }
    }
  }

  // Leaves the containers that end here, and stops before the next value or at the end.
  bool up() noexcept {
    while (true) {
      skip_space();
      if (depth_ == 0) {
        return true;
      }
      const bool object = objects_[depth_ - 1];
      if (take(',')) {
        skip_space();
        return !object || key();
      }
      if (!take(object ? '}' : ']')) {
        return false;
      }
      --depth_;
    }
  }

  bool key() noexcept {
    if (!string()) {
      return false;
    }
    skip_space();
    return take(':');
  }

  bool scalar() noexcept {
    switch (rest_.empty() ? '\0' : rest_.front()) {
      case '"':
        return string();
      case 't':
        return take("true");
      case 'f':
        return take("false");
      case 'n':
        return take("null");
      case 'N':
        return take("NaN");
      case 'I':
        return take("Infinity");
      default:
        return take("-Infinity") || number();
    }
  }

  bool number() noexcept {
    take('-');
    const std::size_t whole = take('0') ? 1 : digits();
    if (whole == 0) {
      return false;
    }
    bool integer = true;
    if (take('.')) {
      integer = false;
      if (digits() == 0) {
        return false;
      }
    }
    if (take('e') || take('E')) {
      integer = false;
      if (!take('+')) {
        take('-');
      }
      if (digits() == 0) {
        return false;
      }
    }
    return !integer || whole <= kMaxIntegerDigits;
  }

  std::size_t digits() noexcept { return take_while<is_digit>(); }

  bool string() noexcept {
    if (!take('"')) {
      return false;
    }
    while (true) {
      take_while<is_plain>();
      if (take('"')) {
        return true;
      }
      if (!(take('\\') ? escape() : character())) {
        return false;
      }
    }
  }

  bool escape() noexcept {
    constexpr std::size_t kHexDigits = 4;
    if (take('u')) {
      const std::string_view code = rest_.substr(0, kHexDigits);
      rest_.remove_prefix(code.size());
      return code.size() == kHexDigits && std::all_of(code.begin(), code.end(), is_hex);
    }
    constexpr std::string_view kShort = R"("\/bfnrt)";
    return !rest_.empty() && kShort.find(rest_.front()) != std::string_view::npos && skip(1);
  }

  // One character beyond ASCII.
  bool character() noexcept {
    if (rest_.empty()) {
      return false;
    }
    const Continuation next = after(byte(0));
    if (rest_.size() < 2 + next.more || byte(1) < next.low || byte(1) > next.high) {
      return false;
    }
    for (std::size_t at = 2; at < 2 + next.more; ++at) {
      if ((byte(at) & 0xC0U) != 0x80U) {
        return false;
      }
    }
    return skip(2 + next.more);
  }

  [[nodiscard]] unsigned byte(std::size_t at) const noexcept { return static_cast<unsigned char>(rest_[at]); }

  bool skip(std::size_t bytes) noexcept {
    rest_.remove_prefix(bytes);
    return true;
  }

  void skip_space() noexcept { take_while<is_space>(); }

  // Given as an argument, the function would be called through its address for every byte.
  template <bool (*Belongs)(char) noexcept>
  std::size_t take_while() noexcept {
    const auto end = std::find_if_not(rest_.begin(), rest_.end(), [](char c) { return Belongs(c); });
    const auto count = static_cast<std::size_t>(end - rest_.begin());
    rest_.remove_prefix(count);
    return count;
  }

  bool take(char wanted) noexcept { return !rest_.empty() && rest_.front() == wanted && skip(1); }
  bool take(std::string_view wanted) noexcept { return rest_.starts_with(wanted) && skip(wanted.size()); }

  std::string_view rest_;
  std::size_t depth_ = 0;
  std::bitset<kMaxJsonDepth> objects_;
};

// The bytes of a JSON text one after the other, without the white space between its tokens.
class Tokens {
 public:
  explicit Tokens(std::string_view text) noexcept : rest_(text) {}

  // The next byte, or -1 at the end.
  int next() noexcept {
    while (!quoted_ && !rest_.empty() && is_space(rest_.front())) {
      rest_.remove_prefix(1);
    }
    if (rest_.empty()) {
      return -1;
    }
    const char c = rest_.front();
    rest_.remove_prefix(1);
    if (c == '"' && !escaped_) {
      quoted_ = !quoted_;
    }
    escaped_ = c == '\\' && !escaped_;
    return static_cast<unsigned char>(c);
  }

 private:
  std::string_view rest_;
  bool quoted_ = false;
  bool escaped_ = false;
};

}  // namespace

bool is_json(std::string_view text) noexcept { return Scanner(text).document(); }

bool equal_json_text(std::string_view left, std::string_view right) noexcept {
  if (left == right) {
    return true;
  }
  // Without white space `1 2` would be `12`; in JSON two such tokens never meet.
  if (!is_json(left) || !is_json(right)) {
    return false;
  }
  Tokens left_bytes(left);
  Tokens right_bytes(right);
  while (true) {
    const int byte = left_bytes.next();
    if (byte != right_bytes.next()) {
      return false;
    }
    if (byte < 0) {
      return true;
    }
  }
}

}  // namespace peercore::queue
