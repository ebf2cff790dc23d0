#include "peercore/net/idle_limit.hpp"

#include <array>
#include <string>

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
  /// An "x" for each closed connection, and a "." for each other.
  [[nodiscard]] std::string closed() const {
    std::string text;
    for (const FakeIdleConnection& each : connections) {
      text += each.closed ? 'x' : '.';
    }
    return text;
  }

  std::size_t allowed = 4;
  IdleLimit limit{[this] { return allowed; }};
  LoopRunner loop;
  LoopRunner other_loop;
  std::array<FakeIdleConnection, 7> connections;
};

TEST_F(IdleLimitTest, ClosesThoseThatHaveBeenIdleLongest) {
  add(0, 4, loop);
  connections[0].leave_idle_limit();
  add(0, 1, loop);
  EXPECT_EQ(closed(), ".......");
  add(4, 6, loop);
  EXPECT_EQ(closed(), ".xx....");
  EXPECT_EQ(limit.size(), 4U);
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
  EXPECT_EQ(closed(), "xxxxx..");
}

TEST_F(IdleLimitTest, AnotherLoopClosesItsOwnConnections) {
  add(0, 4, other_loop);
  add(4, 5, loop);
  EXPECT_EQ(closed(), ".......");
  other_loop.driver->turn();
  EXPECT_EQ(closed(), "x......");
}

TEST_F(IdleLimitTest, AConnectionThatIsReusedBeforeItsCloseStaysOpen) {
  add(0, 5, loop, IdleLimit::Closing::from_inbox);
  connections[0].leave_idle_limit();
  loop.driver->turn();
  EXPECT_EQ(closed(), ".......");
}

TEST_F(IdleLimitTest, ALoopThatDoesNotRunCannotLiftTheLimit) {
  add(0, 4, other_loop);
  add(4, 7, loop);
  EXPECT_EQ(closed(), ".....xx");
  EXPECT_EQ(limit.size(), 5U);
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
  EXPECT_EQ(earlier->slots().connections(), 0U);
  EXPECT_EQ(earlier->slots().counters().evicted[static_cast<std::size_t>(pool::Eviction::idle_limit)], 1U);
  EXPECT_EQ(limit.size(), 1U);

  origin->submit(third.exchange);
  EXPECT_EQ(limit.size(), 0U);
  origin->cancel(third.exchange);
}

}  // namespace
}  // namespace peercore::net::testing
