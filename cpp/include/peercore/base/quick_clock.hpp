#pragma once

#include <chrono>
#include <cstdint>

#include "peercore/base/clock.hpp"

namespace peercore {

/// Both clocks, for code that asks every few hundred nanoseconds. The system's reading waits for all that the processor
/// has begun; this one asks the system every `kStride` cycles, and adds the processor's count of cycles in between.
///
/// The count is trusted only while two measurements of its rate in a row agree, and only from a reading that nothing
/// has interrupted. Otherwise, and on processors without a steady count, each reading is the system's. Not thread-safe.
class QuickClock {
 public:
  using Cycles = std::uint64_t;
  /// Some 50 µs: so long a step of the wall clock may go unnoticed.
  static constexpr Cycles kStride = Cycles{1} << 17U;

  struct Reading {
    std::chrono::nanoseconds wall{0};  ///< since the Unix epoch, to about a tenth of a microsecond
    Seconds monotonic{0.0};            ///< as the system told it last: a stride late at most
  };

  constexpr QuickClock() noexcept = default;

  [[nodiscard]] Reading now() noexcept {
    const Cycles at = cycles();
    if (covers(at)) [[likely]] {
      return estimate(at);
    }
    return ask_system(at);
  }

  // -- what `now` is made of

  /// Takes in what the system has said between two counts.
  void observe(Cycles before, Reading reading, Cycles after) noexcept;
  [[nodiscard]] bool covers(Cycles at) const noexcept { return at - last_at_ < good_for_; }
  /// Only for a count that it `covers`.
  [[nodiscard]] Reading estimate(Cycles at) const noexcept {
    return {last_.wall + std::chrono::nanoseconds((at - last_at_) * stride_ns_ / kStride), last_.monotonic};
  }

 private:
  [[nodiscard]] static Cycles cycles() noexcept {
#ifdef __x86_64__
    return __builtin_ia32_rdtsc();
#else
    return 0;
#endif
  }
  [[nodiscard]] Reading ask_system(Cycles before) noexcept;

  Reading last_;
  Cycles last_at_ = 0;
  Cycles good_for_ = 0;
  std::uint64_t stride_ns_ = 0;
  bool rate_confirmed_ = false;
  Seconds measuring_since_{0.0};
  Cycles measuring_from_ = 0;
};

}  // namespace peercore
