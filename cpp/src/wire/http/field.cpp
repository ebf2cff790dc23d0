#include "peercore/wire/http/field.hpp"

#include <algorithm>
#include <array>
#include <cstdint>
#include <cstring>

#include "wire/http/characters.hpp"

namespace peercore::wire::http {
namespace {

constexpr std::array<bool, 256> token_characters() {
  std::array<bool, 256> table{};
  for (const char c :
       std::string_view("!#$%&'*+-.^_`|~0123456789abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ")) {
    table[static_cast<unsigned char>(c)] = true;
  }
  return table;
}
constexpr std::array<bool, 256> kTokenCharacters = token_characters();

constexpr std::uint64_t kEachByte = 0x0101010101010101U;
constexpr std::uint64_t kEachHighBit = 0x8080808080808080U;

// Whether any byte of the word is a control character, tab and DEL among them.
constexpr bool has_control(std::uint64_t word) noexcept {
  const std::uint64_t below_space = (word - kEachByte * 0x20U) & ~word & kEachHighBit;
  const std::uint64_t delete_is_zero = word ^ (kEachByte * 0x7FU);
  return (below_space | ((delete_is_zero - kEachByte) & ~delete_is_zero & kEachHighBit)) != 0;
}

constexpr bool is_value_byte(char c) noexcept {
  const auto byte = static_cast<unsigned char>(c);
  return (byte >= 0x20U && byte != 0x7FU) || byte == '\t';
}

constexpr bool is_space(char c) noexcept { return c == ' ' || c == '\t'; }

}  // namespace

bool is_token(std::string_view text) noexcept {
  return !text.empty() &&
         std::all_of(text.begin(), text.end(), [](char c) { return kTokenCharacters[static_cast<unsigned char>(c)]; });
}

bool is_field_value(std::string_view text) noexcept {
  // Eight bytes at a time: nearly no value holds any control character, not even a tab.
  while (text.size() >= sizeof(std::uint64_t)) {
    std::uint64_t word = 0;
    std::memcpy(&word, text.data(), sizeof word);
    if (has_control(word)) {
      break;
    }
    text.remove_prefix(sizeof word);
  }
  return std::all_of(text.begin(), text.end(), is_value_byte);
}

bool equals_ignoring_case(std::string_view left, std::string_view right) noexcept {
  return left.size() == right.size() && std::equal(left.begin(), left.end(), right.begin(),
                                                   [](char a, char b) { return a == b || lower(a) == lower(b); });
}

std::string_view without_outer_space(std::string_view text) noexcept {
  while (!text.empty() && is_space(text.front())) {
    text.remove_prefix(1);
  }
  while (!text.empty() && is_space(text.back())) {
    text.remove_suffix(1);
  }
  return text;
}

std::string_view take_list_element(std::string_view& list) noexcept {
  std::string_view element;
  while (element.empty() && !list.empty()) {
    const std::size_t comma = std::min(list.find(','), list.size());
    element = without_outer_space(list.substr(0, comma));
    list.remove_prefix(std::min(comma + 1, list.size()));
  }
  return element;
}

bool list_contains(std::string_view list, std::string_view element) noexcept {
  while (true) {
    const std::string_view next = take_list_element(list);
    if (next.empty() || equals_ignoring_case(next, element)) {
      return !next.empty();
    }
  }
}

}  // namespace peercore::wire::http
