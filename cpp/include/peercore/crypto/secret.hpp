#pragma once

#include <array>
#include <cstddef>
#include <cstdint>
#include <string_view>

namespace peercore::crypto {

/// 32 secret bytes, wiped on destruction.
struct Secret {
  std::array<std::uint8_t, 32> bytes{};

  Secret() = default;
  Secret(const Secret&) = default;
  Secret& operator=(const Secret&) = default;
  ~Secret();
};

/// Zeroes memory in a way that the compiler cannot optimise out.
void wipe(void* memory, std::size_t size) noexcept;

/// Constant-time comparison; false for different sizes.
[[nodiscard]] bool equal(std::string_view one, std::string_view other) noexcept;

}  // namespace peercore::crypto
