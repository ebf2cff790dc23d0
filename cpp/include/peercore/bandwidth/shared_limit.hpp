#pragma once

#include <cstddef>
#include <functional>
#include <map>
#include <optional>
#include <utility>

#include "peercore/bandwidth/pacer.hpp"

namespace peercore::bandwidth {

/// One rate that senders share evenly, by start-time fair queuing (Goyal, Vin and Cheng, 1996). What one leaves goes to
/// the others. Not thread-safe. Outlives its shares.
class SharedLimit {
 public:
  /// One sender's part.
  class Share {
   public:
    /// `on_turn` is called from `serve` after `may_send` said no. It may destroy this.
    Share(SharedLimit& limit, std::function<void()> on_turn) : limit_(limit), on_turn_(std::move(on_turn)) {}
    Share(const Share&) = delete;
    Share& operator=(const Share&) = delete;
    ~Share();

    /// If not, the share joins the wait queue; an `urgent` one ahead of those that have sent as much.
    [[nodiscard]] bool may_send(bool urgent, Seconds now);
    void charge(std::size_t bytes, Seconds now) noexcept;

   private:
    friend class SharedLimit;
    void stop_waiting() noexcept;

    SharedLimit& limit_;
    std::function<void()> on_turn_;
    double sent_ = 0;  ///< in virtual time, which counts the bytes of a sender that never pauses
    std::optional<std::multimap<double, Share*>::iterator> waiting_;
  };

  [[nodiscard]] Pacer& pacer() noexcept { return pacer_; }
  [[nodiscard]] const Pacer& pacer() const noexcept { return pacer_; }
  /// When to call `serve`.
  [[nodiscard]] Seconds next_time() const noexcept { return waiting_.empty() ? Seconds::max() : pacer_.next_time(); }
  /// Gives turns to waiting shares while the rate allows.
  void serve(Seconds now);

 private:
  Pacer pacer_;
  double virtual_time_ = 0;
  std::multimap<double, Share*> waiting_;
  const Share* turn_ = nullptr;
};

}  // namespace peercore::bandwidth
