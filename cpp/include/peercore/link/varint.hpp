#pragma once

#include <cstddef>
#include <cstdint>
#include <string_view>

namespace peercore::link {

/// The maximum size of an unsigned LEB128 number.
inline constexpr std::size_t kMaxVarint = 10;

[[nodiscard]] constexpr std::size_t varint_bytes(std::uint64_t value) noexcept {
  std::size_t bytes = 1;
  for (; value >= 0x80U; value >>= 7U) {
    ++bytes;
  }
  return bytes;
}

/// Returns the end of what it wrote.
inline char* put_varint(char* out, std::uint64_t value) noexcept {
  for (; value >= 0x80U; value >>= 7U) {
    *out++ = static_cast<char>((value & 0x7FU) | 0x80U);
  }
  *out++ = static_cast<char>(value);
  return out;
}

/// Reads from the front of a view. A failed read returns zero and sets `failed` permanently, so check once, at the end.
class Reader {
 public:
  explicit Reader(std::string_view bytes) noexcept : rest_(bytes) {}

  [[nodiscard]] std::uint8_t byte() noexcept {
    if (rest_.empty()) {
      failed_ = true;
      return 0;
    }
    const auto value = static_cast<std::uint8_t>(rest_.front());
    rest_.remove_prefix(1);
    return value;
  }

  [[nodiscard]] std::uint64_t varint() noexcept {
    std::uint64_t value = 0;
    for (unsigned shift = 0; shift < 64; shift += 7) {
      const std::uint8_t next = byte();
      // The tenth byte has room for one bit.
      if (shift == 63 && next > 1) {
        break;
      }
      value |= std::uint64_t{next & 0x7FU} << shift;
      if (next < 0x80U) {
        return failed_ ? 0 : value;
      }
    }
    failed_ = true;
    return 0;
  }

  [[nodiscard]] std::string_view take(std::uint64_t size) noexcept {
    if (size > rest_.size()) {
      failed_ = true;
      return {};
    }
    const std::string_view taken = rest_.substr(0, static_cast<std::size_t>(size));
    rest_.remove_prefix(taken.size());
    return taken;
  }

  [[nodiscard]] std::string_view rest() const noexcept { return rest_; }
  [[nodiscard]] bool empty() const noexcept { return rest_.empty(); }
  [[nodiscard]] bool failed() const noexcept { return failed_; }

 private:
  std::string_view rest_;
  bool failed_ = false;
};

}  // namespace peercore::link
