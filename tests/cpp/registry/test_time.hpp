#pragma once

#include <cstdint>

namespace peercore::registry::testing {

inline constexpr std::int64_t kSecond = 1'000'000;
inline constexpr std::int64_t kMinute = 60 * kSecond;
inline constexpr std::int64_t kNow = 1'767'323'045 * kSecond;
inline constexpr std::int64_t kNowMs = kNow / 1000;

}  // namespace peercore::registry::testing
