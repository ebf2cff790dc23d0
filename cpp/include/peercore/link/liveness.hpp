#pragma once

#include <cstdint>
#include <optional>

#include "peercore/base/clock.hpp"

namespace peercore::link {

/// Whether a peer is still there: asks after a long silence, and gives it up when nothing comes. Whatever it sends is a
/// sign of life; only the measured round trip needs the answer itself. While the peer keeps sending, it is measured as
/// often as a silent one is asked. Not thread-safe.
class Liveness {
 public:
  Liveness(Seconds keep_alive, Seconds answer_within, Seconds now) noexcept
      : keep_alive_(keep_alive), answer_within_(answer_within), heard_at_(now), measured_at_(now) {}

  void heard(Seconds now) noexcept {
    heard_at_ = now;
    asked_at_.reset();
    if (now >= measured_at_ + keep_alive_) {
      measure(now);
    }
  }
  /// A ping is to go, whose answer nobody insists on.
  void measure(Seconds now) noexcept {
    ping_due_ = true;
    measured_at_ = now;
  }
  /// The peer has to answer.
  void ask(Seconds now) noexcept;
  void on_time(Seconds now) noexcept;
  /// Whether it was asked, and nothing has come since.
  [[nodiscard]] bool is_asked() const noexcept { return asked_at_.has_value(); }
  [[nodiscard]] bool is_silent(Seconds now) const noexcept { return asked_at_ && now >= *asked_at_ + answer_within_; }
  [[nodiscard]] Seconds next_time() const noexcept {
    return asked_at_ ? *asked_at_ + answer_within_ : heard_at_ + keep_alive_;
  }

  [[nodiscard]] bool ping_due() const noexcept { return ping_due_; }
  /// The ping goes now; returns its number.
  [[nodiscard]] std::uint64_t ping(Seconds now) noexcept;
  /// Only the answer to the last ping counts.
  void on_pong(std::uint64_t number, Seconds now) noexcept;

  [[nodiscard]] std::optional<Seconds> round_trip() const noexcept { return round_trip_; }
  [[nodiscard]] Seconds heard_at() const noexcept { return heard_at_; }

 private:
  Seconds keep_alive_;
  Seconds answer_within_;
  Seconds heard_at_;
  Seconds measured_at_;
  std::optional<Seconds> asked_at_;  ///< and nothing came since
  bool ping_due_ = false;
  std::uint64_t number_ = 0;
  std::optional<Seconds> ping_at_;
  std::optional<Seconds> round_trip_;
};

}  // namespace peercore::link
