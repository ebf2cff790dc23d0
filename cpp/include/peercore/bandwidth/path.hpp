#pragma once

#include <cstddef>
#include <cstdint>
#include <optional>
#include <vector>

#include "peercore/bandwidth/estimator.hpp"
#include "peercore/bandwidth/priority.hpp"
#include "peercore/base/clock.hpp"

namespace peercore::bandwidth {

/// Limits the bytes in flight on one connection, so that they wait in the sender's queues, where priorities apply, and
/// not in the kernel's, a relay's or a router's. Not thread-safe.
///
/// The sender mixes probes into its data; the response to one says that all before it has arrived. So this works end to
/// end, over any reliable stream. There are two windows:
///
/// - The foreground's keeps the round trip a little above what it is without our own data. That includes the queue of
///   other programs, so the foreground does not yield to them.
/// - The background's keeps the whole queue at `kBackgroundDelay`, as LEDBAT does (RFC 6817), so it yields. It
///   decreases multiplicatively, as in LEDBAT++.
class Path {
 public:
  /// LEDBAT's 100 ms would fill many a router's queue, and then never yield.
  static constexpr Seconds kBackgroundDelay{0.015};
  /// Longer than the pauses of a busy event loop, which would otherwise idle a fast line.
  static constexpr Seconds kForegroundDelay{0.04};

  /// Whether the priority's window has room.
  [[nodiscard]] bool admits(Priority priority) const noexcept;
  /// The bytes to send at once: a few milliseconds of the line.
  [[nodiscard]] std::size_t quantum(Priority priority) const noexcept;
  /// Counts data. Returns whether a probe should follow it.
  [[nodiscard]] bool on_sent(Priority priority, std::size_t bytes, Seconds now) noexcept;
  /// Data is waiting for a window or a rate limit.
  void on_held(Seconds now) noexcept;
  /// Whether no response is to come that would open a window.
  [[nodiscard]] bool needs_probe() const noexcept { return probes_.empty() && sent_ != delivered_; }

  void on_handshake(Seconds round_trip, Seconds now) noexcept { delays_.add_handshake(round_trip, now); }
  /// `number` grows from probe to probe.
  void on_probe(std::uint64_t number, Seconds now);
  /// `arrived_at`: on the peer's clock. Earlier probes need no response, and an unknown number is ignored.
  void on_response(std::uint64_t number, std::optional<Seconds> arrived_at, Seconds now) noexcept;

  [[nodiscard]] const DelayEstimator& delays() const noexcept { return delays_; }
  [[nodiscard]] const RateEstimator& rates() const noexcept { return rates_; }
  /// How long a message behind `backlog` bytes would wait in queues; 0 while the path keeps up.
  [[nodiscard]] Seconds wait_behind(double backlog, Seconds now) const noexcept;

 private:
  /// The payload of a TCP segment on Ethernet.
  static constexpr double kSegment = 1448;

  struct Probe {
    std::uint64_t number;
    std::uint64_t sent;  ///< `sent_` at the time
    double in_flight;
    Seconds at;
    bool alone;  ///< nothing of ours was ahead of it
  };

  [[nodiscard]] double in_flight() const noexcept { return static_cast<double>(sent_ - delivered_); }
  [[nodiscard]] double window(Priority priority) const noexcept;
  [[nodiscard]] Seconds background_target() const noexcept;
  void update_unloaded(const Probe& probe, Seconds round_trip, Seconds now) noexcept;
  void update_foreground(const Probe& probe, double delivered, Seconds round_trip) noexcept;
  void update_background(const Probe& probe, double delivered) noexcept;

  DelayEstimator delays_;
  RateEstimator rates_;
  std::vector<Probe> probes_;  ///< without a response, oldest first
  std::uint64_t sent_ = 0;
  std::uint64_t bulk_end_ = 0;  ///< `sent_` after the last bytes that were not critical
  std::uint64_t probed_ = 0;
  std::uint64_t delivered_ = 0;
  Seconds probed_at_{0};
  bool held_ = false;  ///< since the last response

  double foreground_ = 32 << 10;
  double background_ = 4 * kSegment;
  Seconds unloaded_ = Seconds::max();  ///< the round trip without our own data ahead
  Seconds unloaded_queue_{0};          ///< the wait in queues on the way out, likewise
  Seconds unloaded_at_{0};
  bool draining_ = false;  ///< to measure that again
  bool drained_ = false;   ///< for the next probe
};

/// The zstd level that pays at so many bytes a second; 0 for none.
[[nodiscard]] int compression_level(double rate) noexcept;
/// The same for a path, on which data has lately shrunk by `ratio`. `eager`: compress unless it has proved fast.
[[nodiscard]] int compression_level(const Path& path, double ratio, bool eager, Seconds now) noexcept;

}  // namespace peercore::bandwidth
