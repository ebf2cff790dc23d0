#include "peercore/pool/peer_slots.hpp"

#include <optional>
#include <vector>

#include "gmock/gmock.h"
#include "gtest/gtest.h"

namespace peercore::pool {
namespace {

using ::testing::ElementsAre;
using ::testing::IsEmpty;
using ::testing::UnorderedElementsAre;
using Acquire = PeerSlots::Acquired::Kind;
using Release = PeerSlots::Released::Kind;

constexpr Seconds kNow{100.0};

std::uint64_t evicted(const PeerSlots& slots, Eviction why) {
  return slots.counters().evicted[static_cast<std::size_t>(why)];
}

PeerSlots::ConnectionId open_one(PeerSlots& slots) {
  const auto acquired = slots.acquire(kNow);
  EXPECT_EQ(acquired.kind, Acquire::open);
  return acquired.connection;
}

PeerSlots::WaiterId wait(PeerSlots& slots) {
  const auto acquired = slots.acquire(kNow);
  EXPECT_EQ(acquired.kind, Acquire::wait);
  return acquired.waiter;
}

TEST(PeerSlots, OpensUpToTheLimitAndThenMakesWait) {
  PeerSlots slots({.max_connections = 2});
  const auto first = open_one(slots);
  EXPECT_NE(open_one(slots), first);
  EXPECT_NE(wait(slots), 0U);
  EXPECT_EQ(slots.in_use(), 2U);
  EXPECT_EQ(slots.waiting(), 1U);
  EXPECT_EQ(slots.counters().opened, 2U);
  EXPECT_EQ(slots.counters().waited, 1U);
}

TEST(PeerSlots, NoLimitIsNone) {
  PeerSlots slots({.max_connections = 0});
  for (int i = 0; i < 1000; ++i) {
    open_one(slots);
  }
  EXPECT_EQ(slots.connections(), 1000U);
}

TEST(PeerSlots, TheOneReleasedLastIsUsedFirst) {
  PeerSlots slots;
  const auto a = open_one(slots);
  const auto b = open_one(slots);
  EXPECT_EQ(slots.released(a, true, kNow).kind, Release::kept);
  EXPECT_EQ(slots.released(b, true, kNow).kind, Release::kept);
  EXPECT_EQ(slots.idle(), 2U);
  const auto acquired = slots.acquire(kNow);
  EXPECT_EQ(acquired.kind, Acquire::reuse);
  EXPECT_EQ(acquired.connection, b);
  EXPECT_EQ(slots.acquire(kNow).connection, a);
  EXPECT_EQ(slots.counters().reused, 2U);
}

TEST(PeerSlots, WaitersAreServedInOrder) {
  PeerSlots slots({.max_connections = 1});
  const auto connection = open_one(slots);
  const auto first = wait(slots);
  const auto second = wait(slots);
  const auto third = wait(slots);
  EXPECT_TRUE(slots.cancel(second));
  EXPECT_FALSE(slots.cancel(second));
  const auto released = slots.released(connection, true, kNow);
  EXPECT_EQ(released.kind, Release::handed);
  EXPECT_EQ(released.grant.waiter, first);
  EXPECT_EQ(released.grant.connection, connection);
  EXPECT_FALSE(released.grant.open);
  EXPECT_FALSE(slots.cancel(first));
  EXPECT_EQ(slots.released(connection, false, kNow).kind, Release::close);
  const auto grant = slots.closed(connection);
  ASSERT_TRUE(grant);
  EXPECT_EQ(grant->waiter, third);
  EXPECT_TRUE(grant->open);
  EXPECT_NE(grant->connection, connection);
  EXPECT_EQ(slots.in_use(), 1U);
  EXPECT_FALSE(slots.closed(connection));
}

TEST(PeerSlots, APlaceholderTakesAnIdleConnectionOnlyAtTheLimit) {
  PeerSlots slots({.max_connections = 2});
  ASSERT_EQ(slots.released(open_one(slots), true, kNow).kind, Release::kept);
  EXPECT_EQ(slots.acquire_placeholder(kNow).kind, Acquire::open);
  EXPECT_EQ(slots.acquire_placeholder(kNow).kind, Acquire::reuse);
  EXPECT_EQ(slots.acquire_placeholder(kNow).kind, Acquire::wait);
}

TEST(PeerSlots, AWaiterThatGivesUpLeavesNothingBehind) {
  PeerSlots slots({.max_connections = 1});
  const auto connection = open_one(slots);
  EXPECT_TRUE(slots.cancel(wait(slots)));
  EXPECT_EQ(slots.waiting(), 0U);
  EXPECT_EQ(slots.released(connection, true, kNow).kind, Release::kept);
}

TEST(PeerSlots, APlaceholderCountsOnlyAgainstTheLimit) {
  PeerSlots slots({.max_connections = 1});
  const auto place = open_one(slots);
  slots.mark_placeholder(place);
  EXPECT_EQ(slots.counters().opened, 0U);
  wait(slots);
  EXPECT_TRUE(slots.closed(place));
  EXPECT_EQ(evicted(slots, Eviction::failed), 0U);
}

TEST(PeerSlots, IdleConnectionsBeyondMaxKeepaliveCloseAfterAGracePeriod) {
  PeerSlots slots({.max_keepalive = 1});
  const auto a = open_one(slots);
  const auto b = open_one(slots);
  EXPECT_EQ(slots.released(b, true, kNow).kind, Release::kept);
  EXPECT_EQ(slots.released(a, true, kNow).kind, Release::kept);
  EXPECT_EQ(slots.next_expiry(), kNow + PeerSlots::kSurplusGrace);
  EXPECT_THAT(slots.expire(kNow + PeerSlots::kSurplusGrace / 2), IsEmpty());
  EXPECT_THAT(slots.expire(kNow + PeerSlots::kSurplusGrace), ElementsAre(b));
  EXPECT_EQ(slots.connections(), 2U);  // it counts until it is closed
  EXPECT_EQ(slots.in_use(), 0U);
  EXPECT_FALSE(slots.closed(b));
  EXPECT_EQ(slots.connections(), 1U);
  EXPECT_EQ(evicted(slots, Eviction::idle_limit), 1U);
}

TEST(PeerSlots, NoKeepAliveKeepsNoneButHandsOn) {
  PeerSlots slots({.max_connections = 1, .max_keepalive = 0});
  const auto connection = open_one(slots);
  wait(slots);
  EXPECT_EQ(slots.released(connection, true, kNow).kind, Release::handed);
  EXPECT_EQ(slots.released(connection, true, kNow).kind, Release::close);
}

TEST(PeerSlots, IdleConnectionsExpire) {
  PeerSlots slots;
  EXPECT_EQ(slots.next_expiry(), PeerSlots::kForever);
  const auto a = open_one(slots);
  const auto b = open_one(slots);
  const auto c = open_one(slots);
  EXPECT_EQ(slots.released(a, true, kNow).kind, Release::kept);
  EXPECT_EQ(slots.released(b, true, kNow + Seconds{1}, Seconds{5}).kind, Release::kept);
  EXPECT_EQ(slots.released(c, true, kNow + Seconds{2}, Seconds{500}).kind, Release::kept);
  EXPECT_EQ(slots.next_expiry(), kNow + Seconds{6});
  EXPECT_THAT(slots.expire(kNow + Seconds{5.9}), IsEmpty());
  EXPECT_THAT(slots.expire(kNow + Seconds{6}), ElementsAre(b));
  EXPECT_EQ(slots.next_expiry(), kNow + Seconds{30});
  EXPECT_THAT(slots.expire(kNow + Seconds{40}), ElementsAre(a, c));
  EXPECT_EQ(slots.next_expiry(), PeerSlots::kForever);
  EXPECT_EQ(evicted(slots, Eviction::expired), 3U);
  EXPECT_EQ(slots.idle(), 0U);
}

TEST(PeerSlots, WhatHasExpiredIsNotHandedOut) {
  PeerSlots slots;
  const auto a = open_one(slots);
  const auto b = open_one(slots);
  EXPECT_EQ(slots.released(a, true, kNow).kind, Release::kept);
  EXPECT_EQ(slots.released(b, true, kNow, Seconds{1}).kind, Release::kept);
  EXPECT_EQ(slots.acquire(kNow + Seconds{2}).connection, a);
  EXPECT_EQ(slots.acquire(kNow + Seconds{2}).kind, Acquire::open);
}

TEST(PeerSlots, APeerThatKeepsNothingIsBelieved) {
  PeerSlots slots;
  EXPECT_EQ(slots.released(open_one(slots), true, kNow, Seconds{0}).kind, Release::close);
  EXPECT_EQ(evicted(slots, Eviction::expired), 1U);
}

TEST(PeerSlots, AnIdleConnectionThatEndsIsForgotten) {
  PeerSlots slots;
  const auto connection = open_one(slots);
  EXPECT_EQ(slots.released(connection, true, kNow).kind, Release::kept);
  EXPECT_FALSE(slots.closed(connection));
  EXPECT_EQ(evicted(slots, Eviction::stale), 1U);
  EXPECT_EQ(slots.next_expiry(), PeerSlots::kForever);
  EXPECT_EQ(slots.acquire(kNow).kind, Acquire::open);
}

TEST(PeerSlots, ADeadConnectionIsReplacedWithoutWaitingAgain) {
  PeerSlots slots({.max_connections = 1});
  EXPECT_EQ(slots.released(open_one(slots), true, kNow).kind, Release::kept);
  const auto dead = slots.acquire(kNow).connection;
  wait(slots);
  const auto fresh = slots.replace(dead);
  EXPECT_NE(fresh, dead);
  EXPECT_EQ(slots.connections(), 1U);
  EXPECT_EQ(slots.waiting(), 1U);
  EXPECT_FALSE(slots.closed(dead));
  EXPECT_EQ(slots.released(fresh, true, kNow).kind, Release::handed);
}

TEST(PeerSlots, AFailedConnectionLetsTheNextOneTry) {
  PeerSlots slots({.max_connections = 1});
  const auto connection = open_one(slots);
  const auto waiter = wait(slots);
  const auto grant = slots.closed(connection);
  ASSERT_TRUE(grant);
  EXPECT_EQ(grant->waiter, waiter);
  EXPECT_EQ(evicted(slots, Eviction::failed), 1U);
}

TEST(PeerSlots, AnIdThatIsGoneDoesNoHarm) {
  PeerSlots slots({.max_connections = 1});
  const auto old = open_one(slots);
  EXPECT_FALSE(slots.closed(old));
  const auto fresh = open_one(slots);
  EXPECT_EQ(PeerSlots::index_of(fresh), PeerSlots::index_of(old));
  EXPECT_EQ(slots.released(old, true, kNow).kind, Release::close);
  EXPECT_FALSE(slots.closed(old));
  EXPECT_EQ(slots.in_use(), 1U);
}

TEST(PeerSlots, HigherLimitsServeThoseWhoWait) {
  PeerSlots slots({.max_connections = 1});
  open_one(slots);
  const auto first = wait(slots);
  const auto second = wait(slots);
  wait(slots);
  const auto changes = slots.reconfigure({.max_connections = 3}, kNow);
  ASSERT_EQ(changes.grants.size(), 2U);
  EXPECT_EQ(changes.grants[0].waiter, first);
  EXPECT_EQ(changes.grants[1].waiter, second);
  EXPECT_TRUE(changes.grants[1].open);
  EXPECT_THAT(changes.close, IsEmpty());
  EXPECT_EQ(slots.waiting(), 1U);
}

TEST(PeerSlots, LowerLimitsHoldForWhatIsThere) {
  PeerSlots slots({.max_connections = 4, .max_keepalive = 4});
  const auto a = open_one(slots);
  const auto b = open_one(slots);
  const auto c = open_one(slots);
  const auto d = open_one(slots);
  EXPECT_EQ(slots.released(a, true, kNow).kind, Release::kept);
  EXPECT_EQ(slots.released(b, true, kNow + Seconds{9}).kind, Release::kept);
  const auto changes = slots.reconfigure({.max_connections = 1, .max_keepalive = 1, .keepalive_timeout = Seconds{5}},
                                         kNow + Seconds{10});
  EXPECT_THAT(changes.close, UnorderedElementsAre(a, b));
  EXPECT_EQ(slots.released(c, true, kNow + Seconds{10}).kind, Release::close);
  EXPECT_EQ(slots.released(d, true, kNow + Seconds{10}).kind, Release::kept);
  EXPECT_EQ(slots.next_expiry(), kNow + Seconds{15});
  EXPECT_EQ(slots.acquire(kNow + Seconds{11}).connection, d);
  wait(slots);  // those to be closed still count
  for (const auto id : {a, b}) {
    EXPECT_FALSE(slots.closed(id));
  }
}

TEST(PeerSlots, RetiredConnectionsAreNotUsedAgain) {
  PeerSlots slots({.max_connections = 2});
  const auto idle = open_one(slots);
  const auto busy = open_one(slots);
  EXPECT_EQ(slots.released(idle, true, kNow).kind, Release::kept);
  EXPECT_THAT(slots.retire(), ElementsAre(idle));
  EXPECT_FALSE(slots.closed(idle));
  EXPECT_EQ(slots.released(busy, true, kNow).kind, Release::close);
  EXPECT_FALSE(slots.closed(busy));
  EXPECT_EQ(evicted(slots, Eviction::retired), 2U);
  EXPECT_EQ(slots.released(open_one(slots), true, kNow).kind, Release::kept);
}

}  // namespace
}  // namespace peercore::pool
