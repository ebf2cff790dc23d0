#pragma once

#include <cstddef>
#include <vector>

#include "base/python_api.hpp"
#include "peercore/net/loop_driver.hpp"

namespace peercore::bindings {

/// Makes bytes objects to receive large things into, one after the other. New memory has to be brought in page by page,
/// which takes as long as filling it, and malloc gives it back as soon as an object is gone. So the last ones are kept
/// for a second: one that nobody else refers to any more is given out again for something of the same size.
///
/// Thread safety: the GIL, on the loop's thread. Ownership: `loop` outlives it.
class LargeBytes final : private net::TimerHeap::Handler {
 public:
  explicit LargeBytes(net::LoopDriver& loop) noexcept : loop_(loop) {}
  LargeBytes(const LargeBytes&) = delete;
  LargeBytes& operator=(const LargeBytes&) = delete;
  ~LargeBytes() { clear(); }

  /// Its bytes may have any value. Null, without a Python error, when there is no memory for it in one piece.
  [[nodiscard]] Ref make(std::size_t size) noexcept;
  void clear() noexcept;

 private:
  static constexpr std::size_t kMostBytes = std::size_t{32} << 20U;
  static constexpr std::size_t kMostObjects = 32;  ///< `make` looks at all of them
  static constexpr Seconds kKept{1.0};

  void on_timer(net::Timer timer, std::uint64_t tag) override;
  [[nodiscard]] Ref take(std::size_t size) noexcept;
  void keep(const Ref& made, std::size_t size) noexcept;

  net::LoopDriver& loop_;
  std::vector<Ref> kept_;  ///< the oldest first
  std::size_t bytes_ = 0;  ///< of them
  Seconds asked_at_{0};
  net::Timer timer_;
};

}  // namespace peercore::bindings
