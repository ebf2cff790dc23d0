#include "peercore/dht/calls.hpp"

#include <gtest/gtest.h>

#include "dht/network.hpp"

namespace peercore::dht::testing {
namespace {

TEST(Calls, ABurstIsLimitedAndSilenceEndsInFailure) {
  Calls calls;
  Tokens tokens({1, 2});
  for (std::size_t i = 0; i < Calls::kWindow + 2; ++i) {
    calls.add({{}, Method::ping, {}, {}, 0, tokens.next()});
  }
  const Token first = calls.next_to_send({})->token;
  for (std::size_t i = 1; i < Calls::kWindow; ++i) {
    ASSERT_NE(calls.next_to_send({}), nullptr);
  }
  EXPECT_EQ(calls.next_to_send({}), nullptr);
  calls.take(*calls.find(first));
  EXPECT_NE(calls.next_to_send({}), nullptr);
  EXPECT_EQ(calls.deadline(), Calls::kBurstTime);
  EXPECT_NE(calls.next_to_send(Calls::kBurstTime), nullptr);

  std::size_t failed = 0;
  for (Seconds now = calls.deadline(); now < Seconds(5.1); now = calls.deadline()) {
    const auto overdue = calls.next_overdue(now);
    failed += overdue && overdue->stage == Call::Stage::failed ? 1U : 0U;
  }
  EXPECT_EQ(failed, Calls::kWindow + 1);
}

}  // namespace
}  // namespace peercore::dht::testing
