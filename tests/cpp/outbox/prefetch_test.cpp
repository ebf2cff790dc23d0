#include "peercore/outbox/prefetch.hpp"

#include "gtest/gtest.h"

namespace peercore::outbox {
namespace {

Prefetch after_fast_sends(int count) {
  Prefetch prefetch(16);
  prefetch.claimed(/*messages=*/1, /*recipients=*/1, /*has_backlog=*/true);
  for (int i = 0; i < count; ++i) {
    prefetch.sent(true);
  }
  return prefetch;
}

TEST(Prefetch, GrowsWithFastSendsUpToALimitAndEndsWithASlowOne) {
  EXPECT_EQ(after_fast_sends(2).recipients(16, 256), 24);
  Prefetch prefetch = after_fast_sends(100);
  EXPECT_EQ(prefetch.recipients(16, 256), 64);
  EXPECT_EQ(prefetch.recipients(16, 40), 20) << "each recipient needs room for two leases";
  prefetch.sent(false);
  EXPECT_EQ(prefetch.recipients(16, 256), 16);
}

TEST(Prefetch, AnEmptyClaimEndsItOnlyIfTheBacklogIsGone) {
  Prefetch prefetch = after_fast_sends(100);
  prefetch.claimed(0, 0, /*has_backlog=*/true);
  EXPECT_EQ(prefetch.recipients(16, 256), 64);
  prefetch.claimed(0, 0, /*has_backlog=*/false);
  EXPECT_EQ(prefetch.recipients(16, 256), 16);
}

}  // namespace
}  // namespace peercore::outbox
