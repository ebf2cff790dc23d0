#pragma once

#include <cstddef>
#include <cstdint>
#include <optional>
#include <utility>
#include <vector>

#include "peercore/base/clock.hpp"

namespace peercore::pool {

/// When a breaker opens and how it recovers. Defaults are v1.2's.
struct BreakerConfig {
  /// Failures in a row that open it. Below 1 counts as 1.
  std::int64_t failure_threshold = 5;
  /// How long it stays open, counted from the moment it opened; also how long a probe may hold its slot.
  Seconds recovery_timeout{30.0};
  /// Probes admitted while half open, and successes that close it. Below 1 counts as 1: with none it never recovered.
  std::int64_t half_open_max_calls = 3;
  /// v1.2's half-open admission: the first probe is not counted, only `record_completion` frees a slot, none is taken
  /// back.
  bool v1_2 = false;
};

/// How an admitted call ended.
enum class Outcome {
  success,
  failure,
  /// Says nothing about the peer: cancelled, refused locally, never sent.
  neutral,
};

/// Permission for one call, given by `CircuitBreaker::admit` and returned with `settle`, once. One that is dropped
/// frees its slot after `recovery_timeout`. Moved from, it is empty.
class Permit {
 public:
  Permit() = default;
  Permit(const Permit&) = delete;
  Permit& operator=(const Permit&) = delete;
  Permit(Permit&& other) noexcept : epoch_(std::exchange(other.epoch_, 0)), slot_(std::exchange(other.slot_, 0)) {}
  Permit& operator=(Permit&& other) noexcept {
    epoch_ = std::exchange(other.epoch_, 0);
    slot_ = std::exchange(other.slot_, 0);
    return *this;
  }
  ~Permit() = default;

  explicit operator bool() const noexcept { return epoch_ != 0; }

 private:
  friend class CircuitBreaker;
  Permit(std::uint64_t epoch, std::uint64_t slot) noexcept : epoch_(epoch), slot_(slot) {}

  std::uint64_t epoch_ = 0;  // 0: empty
  std::uint64_t slot_ = 0;   // 0: takes none
};

/// Circuit breaker of one peer. Times are readings of one monotonic clock, passed as arguments. Not thread-safe.
///
/// Two ways of use. `can_execute` and `record_*` are v1.2's: a success or a failure frees the oldest slot, and the
/// `record_completion` that may follow frees no second one. `admit` and `settle` carry a permit: the outcome of a call
/// that was admitted before the state last changed is ignored, so that late failures neither prolong the
/// open period nor fail another call's probe.
///
/// Differences from v1.2: exactly `half_open_max_calls` probes; a slot is freed by any outcome or reclaimed
/// after `recovery_timeout`; the open period counts from the moment of opening.
class CircuitBreaker {
 public:
  enum class State {
    closed,     ///< Admits every call. Opens after `failure_threshold` failures in a row.
    open,       ///< Rejects calls. The first call after `recovery_timeout` makes it half open.
    half_open,  ///< Admits `half_open_max_calls` probes. That many successes close it, and one failure opens it.
  };

  CircuitBreaker() = default;
  explicit CircuitBreaker(const BreakerConfig& config) : config_(config) {}

  /// Whether `can_execute` and `admit` look at the time; closed, they do not.
  [[nodiscard]] bool needs_time() const noexcept { return state_ != State::closed; }

  /// May a call be made? Takes a slot while half open. Becomes half open once `recovery_timeout` has passed.
  [[nodiscard]] bool can_execute(Seconds now) { return state_ == State::closed || try_acquire_slot(now).has_value(); }
  void record_success();
  void record_failure(Seconds now);
  /// A call has ended, in any way. Needed only for one that recorded neither success nor failure.
  void record_completion();

  /// `can_execute` with a permit instead of true.
  [[nodiscard]] std::optional<Permit> admit(Seconds now);
  /// Ends an admitted call: frees its slot, and records its outcome if the state is still the one that admitted it.
  /// An empty permit does nothing.
  void settle(Permit permit, Outcome outcome, Seconds now);
  /// Records one attempt of a call that goes on (`breaker_per_attempt`); its slot stays taken.
  void note(const Permit& permit, Outcome outcome, Seconds now);
  /// Whether a call may go on to its next attempt: not once the breaker has opened.
  [[nodiscard]] bool still_admitted(const Permit& permit) const noexcept {
    return permit.epoch_ == epoch_ || state_ == State::closed;
  }

  [[nodiscard]] State state() const noexcept { return state_; }
  [[nodiscard]] std::int64_t failure_count() const noexcept { return failure_count_; }
  [[nodiscard]] std::int64_t success_count() const noexcept { return success_count_; }
  /// Probes admitted while half open that have not ended.
  [[nodiscard]] std::size_t in_flight() const noexcept { return slots_.size(); }
  [[nodiscard]] std::optional<Seconds> last_failure_time() const noexcept { return last_failure_; }
  /// When it opened last; meaningful only while open.
  [[nodiscard]] Seconds opened_at() const noexcept { return opened_at_; }
  /// How often it has opened.
  [[nodiscard]] std::uint64_t trips() const noexcept { return trips_; }
  [[nodiscard]] const BreakerConfig& config() const noexcept { return config_; }

  // For callers that set v1.2's attributes by hand.

  /// A changed setting holds from the next call on.
  [[nodiscard]] BreakerConfig& config() noexcept { return config_; }
  /// Opened by hand, the open period counts from the last failure, as in v1.2, or from `now` if there was none.
  void set_state(State state, Seconds now);
  void set_failure_count(std::int64_t count) noexcept { failure_count_ = count; }
  void set_success_count(std::int64_t count) noexcept { success_count_ = count; }
  void set_in_flight(std::size_t count, Seconds now);
  /// Also moves the open period: in v1.2 it is counted from here.
  void set_last_failure_time(std::optional<Seconds> when) noexcept;

 private:
  struct Slot {
    std::uint64_t id;
    Seconds since;
  };

  [[nodiscard]] std::optional<std::uint64_t> try_acquire_slot(Seconds now);
  [[nodiscard]] std::uint64_t add_slot(Seconds now);
  [[nodiscard]] bool has_free_slot() const noexcept;
  [[nodiscard]] std::int64_t max_probes() const noexcept;
  void reclaim_slots(Seconds now);
  void free_slot(std::uint64_t id);
  void count_success();
  void count_failure(Seconds now);
  void enter(State state) noexcept;
  void trip(Seconds now);

  BreakerConfig config_;
  State state_ = State::closed;
  std::int64_t failure_count_ = 0;
  std::int64_t success_count_ = 0;
  std::optional<Seconds> last_failure_;
  Seconds opened_at_{0.0};
  std::uint64_t trips_ = 0;
  std::uint64_t epoch_ = 1;  // incremented at every change of state
  std::uint64_t last_slot_ = 0;
  std::vector<Slot> slots_;  // in order of admission, so by id and by time
  /// Outcomes that have freed a slot and whose `record_completion` may still come.
  std::int64_t completions_due_ = 0;
};

}  // namespace peercore::pool
