#include "peercore/net/http_lease.hpp"

#include <string>

#include "net/http_client_fixture.hpp"

namespace peercore::net::testing {
namespace {

class HttpLeaseTest : public HttpClientTest {
 protected:
  static HttpRequest nothing() {
    HttpRequest request;
    request.only_connect = true;
    return request;
  }
  /// Has the lease get a connection; returns the server's end of it.
  FileDescriptor connect() {
    Request connecting(nothing());
    connecting.exchange.lease = &lease;
    origin->submit(connecting.exchange);
    FileDescriptor server = listener.accept(0);
    run_until_done(connecting);
    EXPECT_FALSE(connecting.exchange.error);
    EXPECT_NE(lease.connection(), nullptr);
    return server;
  }
  /// One request of the lease, answered over the connection whose server's end is given.
  void ask(const FileDescriptor& server, const std::string& answer = kOk) {
    Request request;
    request.exchange.lease = &lease;
    origin->submit(request.exchange);
    EXPECT_NE(receive(server, request), "");
    send(server, answer);
    run_until_done(request);
    EXPECT_FALSE(request.exchange.error);
  }

  HttpLease lease;
};

TEST_F(HttpLeaseTest, KeepsOneConnectionFromOthers) {
  make_origin(limits(2, 5));
  const FileDescriptor leased = connect();
  ask(leased);
  Request other;
  const FileDescriptor second = serve(other, kOk);
  ask(leased);
  EXPECT_EQ(origin->slots().in_use(), 1U);
  EXPECT_EQ(origin->counters().requests, 3U) << "to connect is none";
  lease.end();
  EXPECT_EQ(lease.connection(), nullptr);
  EXPECT_EQ(origin->slots().idle(), 2U);
}

TEST_F(HttpLeaseTest, WhoWaitsGetsItAtTheEnd) {
  make_origin(limits(1, 5));
  const FileDescriptor leased = connect();
  Request waiting;
  origin->submit(waiting.exchange);
  EXPECT_EQ(origin->slots().waiting(), 1U);
  lease.end();
  EXPECT_NE(receive(leased, waiting), "");
  send(leased, kOk);
  run_until_done(waiting);
  EXPECT_FALSE(waiting.exchange.error);
}

TEST_F(HttpLeaseTest, WhoWaitsGetsNoneThatEndedMeanwhile) {
  make_origin(limits(1, 5));
  Request waiting(Request::post("x"));
  {
    const FileDescriptor leased = connect();
    origin->submit(waiting.exchange);
  }
  lease.end();  // before the loop hears of the end
  ASSERT_EQ(origin->slots().counters().opened, 2U);
  const FileDescriptor server = listener.accept(0);
  EXPECT_NE(receive(server, waiting), "");
  send(server, kOk);
  run_until_done(waiting);
  EXPECT_FALSE(waiting.exchange.error);
}

TEST_F(HttpLeaseTest, TakesAnotherConnectionWhenItsOwnHasGone) {
  {
    const FileDescriptor leased = connect();
  }
  loop.run_until([&] { return lease.connection() == nullptr; });
  const FileDescriptor second = connect();
  ask(second, "HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 0\r\n\r\n");
  EXPECT_EQ(lease.connection(), nullptr);
  EXPECT_EQ(origin->slots().connections(), 0U);
  const FileDescriptor third = connect();
  origin->retire();
  ask(third);
  lease.end();
  EXPECT_EQ(origin->slots().connections(), 0U) << "it was retired meanwhile";
}

TEST_F(HttpLeaseTest, OneThatIsBusyGoesBackWithItsAnswer) {
  const FileDescriptor leased = connect();
  Request first, second;
  first.exchange.lease = second.exchange.lease = &lease;
  origin->submit(first.exchange);
  EXPECT_NE(receive(leased, first), "");
  const FileDescriptor other = serve(second, kOk);
  lease.end();
  EXPECT_EQ(origin->slots().in_use(), 1U);
  send(leased, kOk);
  run_until_done(first);
  EXPECT_EQ(origin->slots().idle(), 2U);
}

TEST_F(HttpLeaseTest, GoesOverToAnotherOrigin) {
  const FileDescriptor leased = connect();
  HttpOriginSettings settings;
  settings.target.host = "127.0.0.1";
  settings.target.port = listener.port();
  HttpOrigin elsewhere(http, settings);
  Request request;
  request.exchange.lease = &lease;
  elsewhere.submit(request.exchange);
  EXPECT_EQ(origin->slots().idle(), 1U);
  const FileDescriptor server = listener.accept(0);
  EXPECT_NE(receive(server, request), "");
  send(server, kOk);
  run_until_done(request);
  EXPECT_EQ(elsewhere.slots().in_use(), 1U);
  elsewhere.close({Errc::connection_lost, "the test is over"});
  EXPECT_EQ(lease.connection(), nullptr);
}

TEST_F(HttpLeaseTest, IsToldWhenThereIsNoConnectionToBeHad) {
  make_origin(limits(1, 5));
  Request busy;
  origin->submit(busy.exchange);
  Request connecting(nothing(), {loop.driver->now() + Seconds{0.005}, std::nullopt});
  connecting.exchange.lease = &lease;
  origin->submit(connecting.exchange);
  run_until_done(connecting);
  ASSERT_TRUE(connecting.exchange.error);
  EXPECT_EQ(connecting.exchange.error->code, Errc::pool_saturated);
  EXPECT_EQ(lease.connection(), nullptr);
  origin->cancel(busy.exchange);
}

}  // namespace
}  // namespace peercore::net::testing
