// Random use of a breaker against a plain account of what should be: every slot and every outcome in a list.

#include <algorithm>
#include <cstdint>
#include <optional>
#include <random>
#include <utility>
#include <vector>

#include "gtest/gtest.h"
#include "peercore/pool/circuit_breaker.hpp"

namespace peercore::pool {
namespace {

using State = CircuitBreaker::State;

constexpr int kCalls = 200'000;

struct Model {
  struct Probe {
    int serial;
    double since;
  };
  BreakerConfig config;
  State state = State::closed;
  std::int64_t failures = 0;
  std::int64_t successes = 0;
  double opened_at = 0.0;
  std::optional<double> last_failure;
  int changes = 0;  // of the state
  int due = 0;      // completions of probes that have ended already
  std::vector<Probe> probes;

  void change(State to) {
    state = to;
    ++changes;
    due = 0;
  }

  [[nodiscard]] bool room() const {
    const std::int64_t most =
        config.v1_2 ? config.half_open_max_calls : std::max<std::int64_t>(1, config.half_open_max_calls);
    return successes + failures + static_cast<std::int64_t>(probes.size()) < most;
  }

  bool admit(int serial, double now) {
    if (state == State::closed) {
      return true;
    }
    if (state == State::open) {
      if (now - opened_at <= config.recovery_timeout.count()) {
        return false;
      }
      change(State::half_open);
      failures = successes = 0;
      probes.clear();
      if (!config.v1_2) {
        probes.push_back({serial, now});
      }
      return true;
    }
    if (!room() && !config.v1_2) {
      std::erase_if(probes, [&](const Probe& probe) { return now - probe.since > config.recovery_timeout.count(); });
    }
    if (!room()) {
      return false;
    }
    probes.push_back({serial, now});
    return true;
  }

  void success() {
    if (state != State::half_open) {
      failures = 0;
    } else if (++successes >= std::max<std::int64_t>(1, config.half_open_max_calls)) {
      change(State::closed);
      failures = successes = 0;
    }
  }

  void failure(double now) {
    ++failures;
    last_failure = now;
    if (state == State::half_open || (state == State::closed && failures >= config.failure_threshold)) {
      change(State::open);
      opened_at = now;
    }
  }

  bool free_oldest() {
    if (state != State::half_open || config.v1_2 || probes.empty()) {
      return false;
    }
    probes.erase(probes.begin());
    return true;
  }

  void completion() {
    if (state == State::half_open && due > 0) {
      --due;
    } else if (state == State::half_open && !probes.empty()) {
      probes.erase(probes.begin());
    }
  }
};

struct Call {
  Permit permit;
  int serial;
  int changes;  // when it was admitted
};

class BreakerModel : public ::testing::TestWithParam<BreakerConfig> {
 protected:
  const std::uint64_t seed_ = std::random_device{}();

  void step() {
    now_ += pick(20) == 0 ? 40.0 : 0.25 * pick(8);
    switch (pick(8)) {
      case 0:
        EXPECT_EQ(breaker_.can_execute(Seconds{now_}), model_.admit(++serial_, now_));
        break;
      case 1:
        if (model_.free_oldest()) {
          ++model_.due;
        }
        model_.success();
        breaker_.record_success();
        break;
      case 2:
        model_.free_oldest();
        model_.failure(now_);
        breaker_.record_failure(Seconds{now_});
        break;
      case 3:
        model_.completion();
        breaker_.record_completion();
        break;
      case 4:
      case 5:
        admit();
        break;
      default:
        end();
    }
  }

  void compare() const {
    ASSERT_EQ(breaker_.state(), model_.state);
    ASSERT_EQ(breaker_.failure_count(), model_.failures);
    ASSERT_EQ(breaker_.success_count(), model_.successes);
    ASSERT_EQ(breaker_.in_flight(), model_.probes.size());
    ASSERT_EQ(breaker_.last_failure_time().has_value(), model_.last_failure.has_value());
    ASSERT_EQ(breaker_.last_failure_time().value_or(Seconds{0}).count(), model_.last_failure.value_or(0.0));
  }

 private:
  int pick(int below) { return static_cast<int>(random_() % static_cast<unsigned>(below)); }

  void admit() {
    const int serial = ++serial_;
    std::optional<Permit> permit = breaker_.admit(Seconds{now_});
    ASSERT_EQ(permit.has_value(), model_.admit(serial, now_));
    if (permit) {
      calls_.push_back({std::move(*permit), serial, model_.changes});
    }
  }

  void account(const Call& call, Outcome outcome) {
    if (call.changes != model_.changes || outcome == Outcome::neutral) {
      return;
    }
    outcome == Outcome::success ? model_.success() : model_.failure(now_);
  }

  void end() {
    if (calls_.empty()) {
      return;
    }
    std::swap(calls_[static_cast<std::size_t>(pick(static_cast<int>(calls_.size())))], calls_.back());
    const auto outcome = static_cast<Outcome>(pick(3));
    Call& call = calls_.back();
    ASSERT_EQ(breaker_.still_admitted(call.permit), call.changes == model_.changes || model_.state == State::closed);
    if (pick(4) == 0) {
      account(call, outcome);
      breaker_.note(call.permit, outcome, Seconds{now_});
      return;
    }
    std::erase_if(model_.probes, [&](const Model::Probe& probe) { return probe.serial == call.serial; });
    account(call, outcome);
    if (pick(10) != 0) {
      breaker_.settle(std::move(call.permit), outcome, Seconds{now_});
    } else {  // twice: the second time it says nothing
      Permit permit = std::move(call.permit);
      breaker_.settle(std::move(permit), outcome, Seconds{now_});
      breaker_.settle(std::move(call.permit), Outcome::failure, Seconds{now_});
    }
    calls_.pop_back();
  }

  std::mt19937_64 random_{seed_};
  CircuitBreaker breaker_{GetParam()};
  Model model_{.config = GetParam(), .last_failure = std::nullopt, .probes = {}};
  std::vector<Call> calls_;
  double now_ = 1000.0;
  int serial_ = 0;
};

TEST_P(BreakerModel, AgreesAtEveryStep) {
  SCOPED_TRACE(::testing::Message() << "seed " << seed_);
  for (int i = 0; i < kCalls && !HasFatalFailure() && !HasNonfatalFailure(); ++i) {
    step();
    compare();
  }
}

INSTANTIATE_TEST_SUITE_P(Configurations, BreakerModel,
                         ::testing::Values(BreakerConfig{},
                                           BreakerConfig{.failure_threshold = 1, .half_open_max_calls = 1},
                                           BreakerConfig{.failure_threshold = 2, .half_open_max_calls = 20},
                                           BreakerConfig{.recovery_timeout = Seconds{0}},
                                           BreakerConfig{.failure_threshold = 2, .v1_2 = true}));

// However calls come and end: no more run at once while half open than are configured, unless some were taken back.
TEST(BreakerModel, NeverMoreProbesAtOnceThanConfigured) {
  const std::uint64_t seed = std::random_device{}();
  SCOPED_TRACE(::testing::Message() << "seed " << seed);
  std::mt19937_64 random(seed);
  CircuitBreaker breaker({.failure_threshold = 1, .recovery_timeout = Seconds{1e6}, .half_open_max_calls = 4});
  double now = 0.0;
  for (int round = 0; round < 20'000; ++round) {
    breaker.set_state(State::open, Seconds{now});
    breaker.set_last_failure_time(Seconds{now});
    now += 2e6;
    std::vector<Permit> running;
    for (int i = 0; i < 20; ++i) {
      if (std::optional<Permit> permit = breaker.admit(Seconds{now})) {
        running.push_back(std::move(*permit));
      }
      if (breaker.state() != State::half_open) {
        break;
      }
      ASSERT_LE(running.size(), 4U);
      if (!running.empty() && random() % 2 == 0) {
        const auto outcome = static_cast<Outcome>(random() % 3);
        breaker.settle(std::move(running.back()), outcome, Seconds{now});
        running.pop_back();
      }
    }
  }
}

}  // namespace
}  // namespace peercore::pool
