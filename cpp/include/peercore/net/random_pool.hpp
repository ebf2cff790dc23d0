#pragma once

#include <array>
#include <cstddef>
#include <cstdint>
#include <span>

#include "peercore/net/fork_guard.hpp"

namespace peercore::net {

/// Buffered system randomness for ids and masks. Not for keys, since future bytes are in memory. A forked child refills
/// it. Not thread-safe.
class RandomPool {
 public:
  /// Fills `out`. Throws std::exception when the system has no generator.
  void take(std::span<std::uint8_t> out) {
    for (std::uint8_t& byte : out) {
      if (at_ == pool_.size() || guard_.forked()) [[unlikely]] {
        refill();
      }
      byte = pool_[at_++];
    }
  }

 private:
  void refill();

  std::array<std::uint8_t, 256> pool_{};  // the maximum of `platform::fill_random`
  std::size_t at_ = pool_.size();
  ForkGuard guard_;
};

}  // namespace peercore::net
