#include "peercore/pool/circuit_breaker.hpp"

#include <optional>
#include <utility>
#include <vector>

#include "gtest/gtest.h"

namespace peercore::pool {
namespace {

using State = CircuitBreaker::State;

constexpr Seconds kTrip{100.0};
constexpr Seconds kLater{131.0};  // the open period is over

CircuitBreaker tripped(std::int64_t calls = 3, bool v1_2 = false) {
  CircuitBreaker breaker({.failure_threshold = 2, .half_open_max_calls = calls, .v1_2 = v1_2});
  breaker.record_failure(kTrip);
  breaker.record_failure(kTrip);
  return breaker;
}

std::vector<Permit> admit_all(CircuitBreaker& breaker, Seconds now) {
  std::vector<Permit> permits;
  while (std::optional<Permit> permit = breaker.admit(now)) {
    permits.push_back(std::move(*permit));
    if (permits.size() == 100) {
      break;
    }
  }
  return permits;
}

TEST(CircuitBreaker, ClosedItAdmitsAndOpensAtTheThreshold) {
  CircuitBreaker breaker({.failure_threshold = 3});
  for (int i = 0; i < 2; ++i) {
    EXPECT_TRUE(breaker.can_execute(kTrip));
    breaker.record_failure(kTrip);
  }
  EXPECT_EQ(breaker.state(), State::closed);
  EXPECT_FALSE(breaker.needs_time());
  breaker.record_failure(kTrip);
  EXPECT_EQ(breaker.state(), State::open);
  EXPECT_TRUE(breaker.needs_time());
  EXPECT_EQ(breaker.failure_count(), 3);
  EXPECT_EQ(breaker.last_failure_time(), kTrip);
  EXPECT_EQ(breaker.trips(), 1U);
  EXPECT_FALSE(breaker.can_execute(kTrip));
}

TEST(CircuitBreaker, ASuccessStartsTheCountAnew) {
  CircuitBreaker breaker({.failure_threshold = 2});
  breaker.record_failure(kTrip);
  breaker.record_success();
  EXPECT_EQ(breaker.failure_count(), 0);
  breaker.record_failure(kTrip);
  EXPECT_EQ(breaker.state(), State::closed);
}

TEST(CircuitBreaker, TenFailuresCountTen) {
  CircuitBreaker breaker;
  for (int i = 0; i < 10; ++i) {
    breaker.record_failure(kTrip);
  }
  EXPECT_EQ(breaker.failure_count(), 10);
  EXPECT_EQ(breaker.trips(), 1U);
}

TEST(CircuitBreaker, TheOpenPeriodIsOverOnlyAfterTheTimeout) {
  CircuitBreaker breaker = tripped();
  EXPECT_FALSE(breaker.can_execute(Seconds{130.0}));
  EXPECT_TRUE(breaker.can_execute(Seconds{130.001}));
  EXPECT_EQ(breaker.state(), State::half_open);
  EXPECT_EQ(breaker.failure_count(), 0);
}

TEST(CircuitBreaker, ASuccessWhileOpenLeavesItOpen) {
  CircuitBreaker breaker = tripped();
  breaker.record_success();
  EXPECT_EQ(breaker.state(), State::open);
  EXPECT_EQ(breaker.failure_count(), 0);
}

TEST(CircuitBreaker, HalfOpenAFailureOpensItAgain) {
  CircuitBreaker breaker = tripped();
  ASSERT_TRUE(breaker.can_execute(kLater));
  breaker.record_failure(kLater);
  EXPECT_EQ(breaker.state(), State::open);
  EXPECT_EQ(breaker.failure_count(), 1);
  EXPECT_FALSE(breaker.can_execute(Seconds{161.0}));
  EXPECT_TRUE(breaker.can_execute(Seconds{161.1}));
}

TEST(CircuitBreaker, TwoSuccessesAfterOneAdmissionCloseItWithoutACompletion) {
  CircuitBreaker breaker = tripped(2);
  ASSERT_TRUE(breaker.can_execute(kLater));
  breaker.record_success();
  EXPECT_EQ(breaker.success_count(), 1);
  breaker.record_success();
  EXPECT_EQ(breaker.state(), State::closed);
  EXPECT_EQ(breaker.success_count(), 0);
}

TEST(CircuitBreaker, ThatAdmitsNoProbesAdmitsOne) {
  CircuitBreaker breaker = tripped(0);
  EXPECT_EQ(admit_all(breaker, kLater).size(), 1U);
}

TEST(CircuitBreaker, ExactlyTheConfiguredNumberOfProbesRun) {
  CircuitBreaker breaker = tripped(3);
  int admitted = 0;
  for (int i = 0; i < 10; ++i) {
    admitted += breaker.can_execute(kLater) ? 1 : 0;
  }
  EXPECT_EQ(admitted, 3);
  EXPECT_EQ(breaker.in_flight(), 3U);
}

TEST(CircuitBreaker, ACompletionAfterASuccessFreesNobodyElsesSlot) {
  CircuitBreaker breaker = tripped(3);
  ASSERT_EQ(admit_all(breaker, kLater).size(), 3U);
  breaker.record_success();
  EXPECT_EQ(breaker.in_flight(), 2U);
  breaker.record_completion();
  EXPECT_EQ(breaker.in_flight(), 2U);
  EXPECT_FALSE(breaker.can_execute(kLater));  // one has succeeded, two are running
  breaker.record_completion();                // one of the two was cancelled
  EXPECT_EQ(breaker.in_flight(), 1U);
  EXPECT_TRUE(breaker.can_execute(kLater));
}

TEST(CircuitBreaker, ASlotThatNobodyFreesIsTakenBackAfterTheTimeout) {
  CircuitBreaker breaker = tripped(3);
  const auto dropped = admit_all(breaker, kLater);
  EXPECT_FALSE(breaker.can_execute(kLater + Seconds{30.0}));
  EXPECT_EQ(admit_all(breaker, kLater + Seconds{30.1}).size(), 3U);
}

TEST(CircuitBreaker, SuccessesAloneCloseIt) {
  CircuitBreaker breaker = tripped(3);
  for (int i = 0; i < 3; ++i) {
    ASSERT_TRUE(breaker.can_execute(kLater));
    breaker.record_success();
  }
  EXPECT_EQ(breaker.state(), State::closed);
}

TEST(CircuitBreaker, AProbeThatNeverReachedAnAttemptFreesItsSlot) {
  CircuitBreaker breaker = tripped(1);
  for (int i = 0; i < 5; ++i) {
    std::optional<Permit> permit = breaker.admit(kLater);
    ASSERT_TRUE(permit);
    EXPECT_FALSE(breaker.admit(kLater));
    breaker.settle(std::move(*permit), Outcome::neutral, kLater);
  }
  EXPECT_EQ(breaker.state(), State::half_open);
  EXPECT_EQ(breaker.in_flight(), 0U);
}

TEST(CircuitBreaker, LateFailuresDoNotProlongTheOpenPeriod) {
  CircuitBreaker breaker = tripped();
  for (double second = 101; second < 130; ++second) {
    breaker.record_failure(Seconds{second});
  }
  EXPECT_EQ(breaker.last_failure_time(), Seconds{129.0});
  EXPECT_EQ(breaker.opened_at(), kTrip);
  EXPECT_TRUE(breaker.can_execute(Seconds{130.1}));
}

TEST(CircuitBreaker, AnOutcomeOfAnEarlierTimeCountsForNothing) {
  CircuitBreaker breaker({.failure_threshold = 1});
  Permit slow = std::move(*breaker.admit(kTrip));
  Permit slower = std::move(*breaker.admit(kTrip));
  breaker.settle(std::move(*breaker.admit(kTrip)), Outcome::failure, kTrip);
  ASSERT_EQ(breaker.state(), State::open);
  ASSERT_TRUE(breaker.can_execute(kLater));
  breaker.settle(std::move(slow), Outcome::failure, kLater);
  EXPECT_EQ(breaker.state(), State::half_open);
  breaker.settle(std::move(slower), Outcome::success, kLater);
  EXPECT_EQ(breaker.success_count(), 0);
  EXPECT_EQ(breaker.in_flight(), 1U);
}

TEST(CircuitBreaker, OneOutcomeAPermitAndNoAttemptOnceOpen) {
  CircuitBreaker breaker({.failure_threshold = 2});
  Permit first = std::move(*breaker.admit(kTrip));
  Permit other = std::move(*breaker.admit(kTrip));
  breaker.settle(std::move(first), Outcome::failure, kTrip);
  EXPECT_FALSE(first);                                        // NOLINT(bugprone-use-after-move): it says so itself
  breaker.settle(std::move(first), Outcome::failure, kTrip);  // NOLINT(bugprone-use-after-move)
  EXPECT_EQ(breaker.failure_count(), 1);
  EXPECT_TRUE(breaker.still_admitted(other));
  breaker.record_failure(kTrip);
  EXPECT_FALSE(breaker.still_admitted(other));
}

TEST(CircuitBreaker, AccountsAttemptByAttemptWhereAsked) {
  CircuitBreaker breaker = tripped(3);
  Permit probe = std::move(*breaker.admit(kLater));
  breaker.note(probe, Outcome::success, kLater);
  EXPECT_EQ(breaker.success_count(), 1);
  EXPECT_EQ(breaker.in_flight(), 1U);
  breaker.note(probe, Outcome::failure, kLater);
  EXPECT_EQ(breaker.state(), State::open);
  breaker.note(probe, Outcome::failure, kLater);
  EXPECT_EQ(breaker.failure_count(), 1);
  breaker.settle(std::move(probe), Outcome::neutral, kLater);
  EXPECT_EQ(breaker.in_flight(), 0U);
}

TEST(CircuitBreaker, V12AdmitsOneProbeMoreAndKeepsSlotsUntilTheyComplete) {
  CircuitBreaker breaker = tripped(3, true);
  EXPECT_EQ(admit_all(breaker, kLater).size(), 4U);
  EXPECT_EQ(breaker.in_flight(), 3U);
  breaker.record_success();
  EXPECT_EQ(breaker.in_flight(), 3U);
  EXPECT_FALSE(breaker.can_execute(kLater + Seconds{1000.0}));
  breaker.record_completion();
  EXPECT_EQ(breaker.in_flight(), 2U);
}

TEST(CircuitBreaker, TakesWhatIsSetByHand) {
  CircuitBreaker breaker;
  breaker.set_state(State::open, kTrip);
  EXPECT_FALSE(breaker.can_execute(Seconds{129.0}));
  breaker.set_last_failure_time(Seconds{50.0});
  EXPECT_TRUE(breaker.can_execute(kTrip));
  breaker.set_in_flight(3, kTrip);
  EXPECT_EQ(breaker.in_flight(), 3U);
  EXPECT_FALSE(breaker.can_execute(kTrip));
  breaker.set_in_flight(1, kTrip);
  EXPECT_TRUE(breaker.can_execute(kTrip));
  breaker.set_success_count(2);
  breaker.record_success();
  EXPECT_EQ(breaker.state(), State::closed);
  breaker.set_failure_count(4);
  breaker.record_failure(kTrip);
  EXPECT_EQ(breaker.state(), State::open);
  breaker.set_state(State::closed, kTrip);
  breaker.config().failure_threshold = 100;
  breaker.set_last_failure_time(std::nullopt);
  EXPECT_FALSE(breaker.last_failure_time());
  EXPECT_TRUE(breaker.can_execute(kTrip));
}

}  // namespace
}  // namespace peercore::pool
