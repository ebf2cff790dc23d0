#include "peercore/net/idle_limit.hpp"

#include <algorithm>
#include <array>
#include <functional>
#include <utility>

#include "net/http_client_fixture.hpp"

namespace peercore::net::testing {
namespace {

struct FakeIdleConnection final : IdleLimit::Connection {
  void close_idle() override { closed = true; }
  bool closed = false;
};

class IdleLimitTest : public ::testing::Test {
 protected:
  void add(std::size_t first, std::size_t end, LoopRunner& on,
           IdleLimit::Closing closing = IdleLimit::Closing::inline_on_own_loop) {
    for (std::size_t i = first; i < end; ++i) {
      limit.add(connections.at(i), *on.driver->inbox(), closing);
    }
  }
  [[nodiscard]] std::ptrdiff_t closed() const {
    return std::ranges::count(connections, true, &FakeIdleConnection::closed);
  }

  std::size_t allowed = 4;
  IdleLimit limit{[this] { return allowed; }};
  LoopRunner loop;
  LoopRunner other_loop;
  std::array<FakeIdleConnection, 120> connections;
};

TEST_F(IdleLimitTest, ClosesThoseBeyondTheLimit) {
  add(0, 4, loop);
  connections[0].leave_idle_limit();
  add(0, 1, loop);
  EXPECT_EQ(closed(), 0);
  add(4, 6, loop);
  EXPECT_EQ(closed(), 2);
  EXPECT_EQ(limit.size(), 4U);
}

TEST_F(IdleLimitTest, ARoundRobinJustAboveTheLimitReusesMostConnections) {
  allowed = 100;
  limit.refresh();
  add(0, connections.size(), loop);
  std::size_t reused = 0;
  const std::size_t requests = 10 * connections.size();
  for (std::size_t request = 0; request < requests; ++request) {
    const std::size_t i = request % connections.size();
    reused += std::exchange(connections.at(i).closed, false) ? 0U : 1U;
    connections.at(i).leave_idle_limit();
    add(i, i + 1, loop);
    ASSERT_EQ(limit.size(), allowed);
  }
  EXPECT_GT(reused, requests * 6 / 10);
}

TEST_F(IdleLimitTest, ADestroyedConnectionIsNotCounted) {
  {
    FakeIdleConnection gone;
    limit.add(gone, *loop.driver->inbox(), IdleLimit::Closing::inline_on_own_loop);
  }
  EXPECT_EQ(limit.size(), 0U);
}

TEST_F(IdleLimitTest, FollowsAChangedLimit) {
  add(0, 4, loop);
  allowed = 0;
  limit.refresh();
  add(4, 5, loop);
  EXPECT_EQ(closed(), 5);
}

TEST_F(IdleLimitTest, AnotherLoopClosesItsOwnConnections) {
  add(0, 4, other_loop);
  allowed = 0;
  limit.refresh();
  add(4, 5, loop);
  EXPECT_EQ(closed(), 1);
  EXPECT_TRUE(connections[4].closed);
  other_loop.driver->turn();
  EXPECT_EQ(closed(), 5);
}

TEST_F(IdleLimitTest, AConnectionThatIsReusedBeforeItsCloseStaysOpen) {
  add(0, 5, loop, IdleLimit::Closing::from_inbox);
  for (FakeIdleConnection& each : connections) {
    each.leave_idle_limit();
  }
  loop.driver->turn();
  EXPECT_EQ(closed(), 0);
}

TEST_F(IdleLimitTest, ALoopThatDoesNotRunCannotLiftTheLimit) {
  add(0, 4, other_loop);
  for (std::size_t i = 4; i < connections.size(); ++i) {
    add(i, i + 1, loop);
    ASSERT_LE(limit.size(), 5U);
  }
  EXPECT_TRUE(std::none_of(connections.begin(), connections.begin() + 4, std::mem_fn(&FakeIdleConnection::closed)));
}

using HttpIdleLimitTest = HttpClientTest;

TEST_F(HttpIdleLimitTest, OriginsShareOneLimit) {
  IdleLimit limit([] { return 1U; });
  HttpOriginSettings settings;
  settings.target.host = "127.0.0.1";
  settings.target.port = listener.port();
  settings.idle_limit = &limit;
  origin = std::make_unique<HttpOrigin>(http, settings);
  Request first, second, third;
  const FileDescriptor first_server = serve(first, kOk);
  const std::unique_ptr<HttpOrigin> earlier = std::exchange(origin, std::make_unique<HttpOrigin>(http, settings));
  const FileDescriptor second_server = serve(second, kOk);
  EXPECT_EQ(limit.size(), 1U);
  const bool earlier_was_closed = earlier->slots().connections() == 0;
  HttpOrigin& closed = earlier_was_closed ? *earlier : *origin;
  HttpOrigin& kept = earlier_was_closed ? *origin : *earlier;
  EXPECT_EQ(closed.slots().connections(), 0U);
  EXPECT_EQ(closed.slots().counters().evicted[static_cast<std::size_t>(pool::Eviction::idle_limit)], 1U);

  kept.submit(third.exchange);
  EXPECT_EQ(limit.size(), 0U);
  kept.cancel(third.exchange);
}

}  // namespace
}  // namespace peercore::net::testing
