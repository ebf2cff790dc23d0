#pragma once

#include <array>
#include <cstddef>
#include <cstdint>
#include <cstring>
#include <string_view>

#include "base/python_api.hpp"

namespace peercore::bindings {

/// A cache of the str objects of short ASCII keys. A hit needs no allocation and no hashing.
///
/// It is direct-mapped, so its size is fixed whatever a peer sends. Only with the GIL held. The module is of one
/// interpreter, and so is the table; it is never freed.
class JsonKeys {
 public:
  /// Longer keys rarely repeat.
  static constexpr std::size_t kMaxKeyBytes = 64;

  /// The str of an ASCII text of at most kMaxKeyBytes bytes: a new reference, or null with an error set.
  [[nodiscard]] PyObject* find(std::string_view text) {
    PyObject* const known = find_known(text);
    return known != nullptr ? known : replace(places_[place_of(text)], text);
  }
  /// The same for any bytes up to that length; null without an error when they are not in the table.
  [[nodiscard]] PyObject* find_known(std::string_view text) noexcept {
    PyObject* const kept = places_[place_of(text)];
    if (kept == nullptr || !equals(kept, text)) {
      return nullptr;
    }
    Py_INCREF(kept);
    return kept;
  }

 private:
  static constexpr unsigned kPlaceBits = 10;

  template <class Word>
  static std::uint64_t load(const char* at) noexcept {
    Word word;
    std::memcpy(&word, at, sizeof word);
    return word;
  }

  // Most keys are short: two loads that overlap replace a call.
  static bool equals(PyObject* kept, std::string_view text) noexcept {
    const std::size_t length = text.size();
    if (static_cast<std::size_t>(PyUnicode_GET_LENGTH(kept)) != length) {
      return false;
    }
    const char* const left = text.data();
    const auto* const right = reinterpret_cast<const char*>(PyUnicode_1BYTE_DATA(kept));
    if (length > 16) {
      return std::memcmp(left, right, length) == 0;
    }
    if (length >= 8) {
      return same<std::uint64_t>(left, right, length);
    }
    if (length >= 4) {
      return same<std::uint32_t>(left, right, length);
    }
    return length < 2 ? length == 0 || *left == *right : same<std::uint16_t>(left, right, length);
  }

  template <class Word>
  static bool same(const char* left, const char* right, std::size_t length) noexcept {
    const std::size_t last = length - sizeof(Word);
    return load<Word>(left) == load<Word>(right) && load<Word>(left + last) == load<Word>(right + last);
  }

  // Looks at the ends and the middle only: two keys that share a slot are slower, not wrong.
  static std::size_t place_of(std::string_view text) noexcept {
    constexpr std::uint64_t kFirst = 0x9E3779B97F4A7C15U;
    constexpr std::uint64_t kSecond = 0xC2B2AE3D27D4EB4FU;
    const char* const at = text.data();
    const std::size_t length = text.size();
    std::uint64_t mixed = length;
    if (length >= 8) {
      mixed ^= load<std::uint64_t>(at) * kFirst;
      mixed ^= load<std::uint64_t>(at + (length - 8) / 2) + (mixed >> 32U);
      mixed = mixed * kSecond + load<std::uint64_t>(at + length - 8);
    } else if (length >= 4) {
      mixed ^= load<std::uint32_t>(at) << 32U ^ load<std::uint32_t>(at + length - 4);
    } else if (length > 0) {
      mixed ^= load<std::uint8_t>(at) << 8U ^ load<std::uint8_t>(at + length / 2) << 16U ^
               load<std::uint8_t>(at + length - 1) << 24U;
    }
    mixed *= kFirst;
    mixed ^= mixed >> 32U;
    return mixed * kSecond >> (64U - kPlaceBits);
  }

  static PyObject* replace(PyObject*& place, std::string_view text);

  std::array<PyObject*, std::size_t{1} << kPlaceBits> places_{};
};

/// The one table for all that is read, whatever its format.
[[nodiscard]] JsonKeys& common_keys();

}  // namespace peercore::bindings
