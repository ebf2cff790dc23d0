#include "peercore/net/http_origin.hpp"

#include <algorithm>
#include <memory>
#include <vector>

#include "net/http_client_fixture.hpp"
#include "peercore/base/platform/system.hpp"

namespace peercore::net::testing {
namespace {

using pool::Eviction;

using HttpOriginTest = HttpClientTest;

std::uint64_t evicted(const HttpOrigin& origin, Eviction why) {
  return origin.slots().counters().evicted[static_cast<std::size_t>(why)];
}

TEST_F(HttpOriginTest, KeepsAConnectionForTheNextRequest) {
  Request first;
  const FileDescriptor server = serve(first, kOk);
  EXPECT_EQ(first.exchange.response.body, "ok");
  EXPECT_EQ(origin->slots().idle(), 1U);
  Request second;
  origin->submit(second.exchange);
  EXPECT_NE(receive(server, second), "");
  send(server, kOk);
  run_until_done(second);
  EXPECT_FALSE(second.exchange.error);
  EXPECT_EQ(origin->slots().counters().opened, 1U);
  EXPECT_EQ(origin->slots().counters().reused, 1U);
}

TEST_F(HttpOriginTest, FirstComeFirstServed) {
  make_origin(limits(1, 5));
  std::vector<std::unique_ptr<Request>> requests;
  for (int i = 0; i < 5; ++i) {
    requests.push_back(std::make_unique<Request>(Request::get("/" + std::to_string(i))));
    origin->submit(requests.back()->exchange);
  }
  EXPECT_EQ(origin->slots().waiting(), 4U);
  const FileDescriptor server = listener.accept(0);
  for (int i = 0; i < 5; ++i) {
    Request& request = *requests[static_cast<std::size_t>(i)];
    EXPECT_EQ(receive(server, request).substr(0, 6), "GET /" + std::to_string(i));
    send(server, kOk);
    run_until_done(request);
    EXPECT_FALSE(request.exchange.error);
  }
}

TEST_F(HttpOriginTest, OnceRetiredKeepsNoConnectionNotEvenOfThoseWhoWaited) {
  make_origin(limits(1, 5));
  Request first, waiting;
  origin->submit(first.exchange);
  origin->submit(waiting.exchange);
  origin->retire();
  for (Request* request : {&first, &waiting}) {
    const FileDescriptor server = listener.accept(0);
    EXPECT_NE(receive(server, *request), "");
    send(server, kOk);
    run_until_done(*request);
    EXPECT_FALSE(request->exchange.error);
    char byte = 0;
    EXPECT_EQ(::recv(server.get(), &byte, 1, 0), 0) << "it is closed";
  }
  EXPECT_EQ(origin->slots().connections(), 0U);
}

TEST_F(HttpOriginTest, ACancelledRequestTakesItsConnectionWithIt) {
  make_origin(limits(1, 5));
  Request given_up;
  Request next;
  origin->submit(given_up.exchange);
  origin->submit(next.exchange);
  const FileDescriptor abandoned = listener.accept(0);
  EXPECT_NE(receive(abandoned, given_up), "");
  origin->cancel(given_up.exchange);
  EXPECT_EQ(given_up.calls, 0);
  send(abandoned, "HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nwrong");
  const FileDescriptor server = listener.accept(0);
  EXPECT_NE(receive(server, next), "");
  send(server, kOk);
  run_until_done(next);
  EXPECT_EQ(next.exchange.response.body, "ok") << "never the answer to another request";
}

TEST_F(HttpOriginTest, ACancelledWaiterLeavesTheLine) {
  make_origin(limits(1, 5));
  Request first;
  Request waiting;
  origin->submit(first.exchange);
  origin->submit(waiting.exchange);
  origin->cancel(waiting.exchange);
  EXPECT_EQ(origin->slots().waiting(), 0U);
  const FileDescriptor server = listener.accept(0);
  EXPECT_NE(receive(server, first), "");
  send(server, kOk);
  run_until_done(first);
  EXPECT_EQ(waiting.calls, 0);
  EXPECT_EQ(origin->slots().idle(), 1U);
}

// The request had not reached anybody: it is sent once more, unseen by its caller.
TEST_F(HttpOriginTest, AKeptConnectionThatDiedIsReplaced) {
  Request first;
  {
    const FileDescriptor server = serve(first, kOk);
    Request second;
    origin->submit(second.exchange);  // before the loop hears of the end
    ::shutdown(server.get(), SHUT_RDWR);
    loop.run_until([&] { return origin->counters().resent == 1; });
    const FileDescriptor fresh = listener.accept(0);
    EXPECT_NE(receive(fresh, second), "");
    send(fresh, kOk);
    run_until_done(second);
    EXPECT_FALSE(second.exchange.error);
  }
  EXPECT_EQ(origin->counters().requests, 2U);
}

TEST_F(HttpOriginTest, ConnectingAnewHasItsOwnTime) {
  constexpr Seconds kToConnect{0.05};
  Request first;
  const FileDescriptor server = serve(first, kOk);
  Request second(Request::get("/"), {loop.driver->now() + kToConnect, std::nullopt});
  origin->submit(second.exchange);
  let_pass(kToConnect);
  ::shutdown(server.get(), SHUT_RDWR);
  loop.run_until([&] { return origin->counters().resent == 1; });
  const FileDescriptor fresh = listener.accept(0);
  EXPECT_NE(receive(fresh, second), "");
  send(fresh, kOk);
  run_until_done(second);
  EXPECT_FALSE(second.exchange.error);
}

TEST_F(HttpOriginTest, APostIsNotSentTwice) {
  Request first;
  const FileDescriptor server = serve(first, kOk);
  Request post(Request::post("x"));
  origin->submit(post.exchange);
  EXPECT_NE(receive(server, post), "");
  ::shutdown(server.get(), SHUT_RDWR);
  run_until_done(post);
  ASSERT_TRUE(post.exchange.error);
  EXPECT_EQ(post.exchange.error->code, Errc::connection_lost);
  EXPECT_TRUE(post.exchange.sent());
  EXPECT_EQ(origin->counters().resent, 0U);
}

TEST_F(HttpOriginTest, APostThatCrossedThePeersCloseIsSentAgain) {
  Request first;
  FileDescriptor server = serve(first, kOk);
  Request post(Request::post("x"));
  http.cork();
  origin->submit(post.exchange);
  server = FileDescriptor();
  http.uncork();
  if (platform::is_posix_build()) {  // it cannot prove that the request never arrived
    run_until_done(post);
    EXPECT_TRUE(post.exchange.error);
    EXPECT_EQ(origin->counters().resent, 0U);
    return;
  }
  loop.run_until([&] { return origin->counters().resent == 1; });
  const FileDescriptor fresh = listener.accept(0);
  EXPECT_NE(receive(fresh, post), "");
  send(fresh, kOk);
  run_until_done(post);
  EXPECT_FALSE(post.exchange.error);
}

TEST_F(HttpOriginTest, AfterAServerErrorAPostTakesANewConnection) {
  Request first;
  const FileDescriptor server = serve(first, "HTTP/1.1 503 Busy\r\nContent-Length: 0\r\n\r\n");
  EXPECT_EQ(origin->slots().idle(), 1U);
  Request post(Request::post("x"));
  serve(post, "HTTP/1.1 500 Oops\r\nContent-Length: 0\r\n\r\n");
  EXPECT_EQ(origin->slots().counters().opened, 2U);
  EXPECT_EQ(origin->slots().connections(), 0U);
}

TEST_F(HttpOriginTest, ARequestWhoseTimeIsUpIsNotSent) {
  Request first;
  const FileDescriptor server = serve(first, kOk);
  Request late(Request::post("x"), {std::nullopt, loop.driver->now()});
  origin->submit(late.exchange);
  run_until_done(late);
  ASSERT_TRUE(late.exchange.error);
  EXPECT_EQ(late.exchange.error->code, Errc::request_timeout);
  EXPECT_FALSE(late.exchange.sent());
}

TEST_F(HttpOriginTest, F39_BytesOnAnIdleConnectionEndIt) {
  Request first;
  const FileDescriptor server = serve(first, kOk);
  send(server, "HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nwrong");
  loop.run_until([&] { return origin->slots().connections() == 0; });
  EXPECT_EQ(origin->counters().unsolicited, 1U);
}

TEST_F(HttpOriginTest, F39_AlsoIfTheLoopHasNotSeenThem) {
  Request first;
  const FileDescriptor server = serve(first, kOk);
  send(server, "HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nwrong");
  let_pass(Seconds{0.001});
  Request second;
  serve(second, kOk);
  EXPECT_EQ(second.exchange.response.body, "ok");
}

TEST_F(HttpOriginTest, F17_SaturationIsNoFaultOfThePeer) {
  make_origin(limits(1, 5));
  Request first;
  Request waiting(Request::get("/"), {loop.driver->now() + Seconds{0.005}, std::nullopt});
  origin->submit(first.exchange);
  origin->submit(waiting.exchange);
  run_until_done(waiting);
  EXPECT_EQ(waiting.exchange.error->code, Errc::pool_saturated);
  EXPECT_FALSE(waiting.exchange.sent());
  EXPECT_FALSE(first.exchange.done());
  origin->cancel(first.exchange);
}

TEST_F(HttpOriginTest, TheWholeRequestHasABound) {
  Request slow(Request::get("/"), {std::nullopt, loop.driver->now() + Seconds{0.005}});
  origin->submit(slow.exchange);
  run_until_done(slow);
  EXPECT_EQ(slow.exchange.error->code, Errc::request_timeout);
  EXPECT_EQ(slow.calls, 1);
  EXPECT_EQ(origin->slots().connections(), 0U);
}

TEST_F(HttpOriginTest, IdleConnectionsEndAfterTheirTime) {
  make_origin(limits(10, 5, Seconds{0.005}));
  Request first;
  const FileDescriptor server = serve(first, kOk);
  loop.run_until([&] { return origin->slots().connections() == 0; });
  EXPECT_EQ(evicted(*origin, Eviction::expired), 1U);
}

TEST_F(HttpOriginTest, CloseFailsWhatIsPending) {
  make_origin(limits(1, 5));
  Request on_connection;
  Request waiting;
  origin->submit(on_connection.exchange);
  origin->submit(waiting.exchange);
  origin->close({Errc::connection_lost, "closed"});
  for (const Request* each : {&on_connection, &waiting}) {
    ASSERT_TRUE(each->exchange.done());
    EXPECT_EQ(each->exchange.error->detail, "closed");
    EXPECT_EQ(each->calls, 1);
  }
  EXPECT_EQ(origin->slots().connections(), 0U);
}

TEST_F(HttpOriginTest, WhoeverIsToldOfTheEndMayCancelTheOthers) {
  make_origin(limits(2, 5));
  std::vector<std::unique_ptr<Request>> requests;
  for (int i = 0; i < 4; ++i) {
    requests.push_back(std::make_unique<Request>());
    requests.back()->then = [&] {
      for (const std::unique_ptr<Request>& each : requests) {
        origin->cancel(each->exchange);
      }
    };
    origin->submit(requests.back()->exchange);
  }
  origin->close({Errc::connection_lost, "closed"});
  int told = 0;
  for (const std::unique_ptr<Request>& each : requests) {
    told += each->calls;
  }
  EXPECT_EQ(told, 1);
  EXPECT_EQ(origin->slots().connections(), 0U);
}

// Whatever call of the system fails, the exchange ends, once, and the next one is served.
TEST_F(HttpOriginTest, TheNthSystemCallFails) {
  for (std::size_t n = 0; n < 40; ++n) {
    make_origin({});
    calls.made = 0;
    calls.fail_at = n;
    Request request(Request::get("/"), {std::nullopt, loop.driver->now() + Seconds{0.05}});
    origin->submit(request.exchange);
    FileDescriptor server;
    if (!request.exchange.done()) {
      loop.run_until([&] { return request.exchange.done() || request.exchange.sent(); });
    }
    if (!request.exchange.done()) {
      server = listener.accept(0);
      send(server, kOk);
      run_until_done(request);
    }
    EXPECT_EQ(request.calls, 1) << n;
    const bool failed = request.exchange.error.has_value();
    calls.fail_at = FailingCalls::kNever;
    if (calls.made <= n) {
      EXPECT_FALSE(failed) << n << ": nothing had failed";
      break;
    }
    origin->retire();
    Request next;
    origin->submit(next.exchange);
    FileDescriptor fresh = listener.accept(0);
    while (true) {  // connections of the failed attempt may stand in line
      std::string received(1 << 12, '\0');
      if (::recv(fresh.get(), received.data(), received.size(), MSG_DONTWAIT) > 0) {
        break;
      }
      loop.driver->turn();
      if (next.exchange.sent()) {
        received.resize(static_cast<std::size_t>(
            std::max<ssize_t>(::recv(fresh.get(), received.data(), received.size(), MSG_DONTWAIT), 0)));
        if (!received.empty()) {
          break;
        }
        fresh = listener.accept(0);
      }
    }
    send(fresh, kOk);
    run_until_done(next);
    EXPECT_FALSE(next.exchange.error) << n << ": " << next.exchange.error->message();
  }
}

TEST_F(HttpOriginTest, NewConnectionsTakeTheAddressesOfANameInTurn) {
  const Listener second(*Address::numeric("127.0.0.2", listener.port()));
  const Resolver::Addresses addresses{listener.address(), second.address(), *Address::numeric("127.0.0.3", 0)};
  const auto lookup = [addresses](const std::string& /*host*/) { return Result<Resolver::Addresses>(addresses); };
  const auto resolver = std::make_shared<Resolver>(BlockingPool::shared(), loop.clock, ResolverConfig{}, lookup);
  HttpLoop named(*loop.driver, Dialer(*loop.driver, resolver));
  HttpOriginSettings settings;
  settings.target.host = "replicas.test";
  settings.target.port = listener.port();
  HttpOrigin replicas(named, settings);
  const Listener& first = listener;
  for (const Listener* expected : {&first, &second, &first, &first, &second}) {  // the third address refuses
    Request request;
    replicas.submit(request.exchange);
    loop.run_until([&] { return request.exchange.sent(); });
    replicas.cancel(request.exchange);
    pollfd waiting{expected->fd(), POLLIN, 0};
    ASSERT_EQ(::poll(&waiting, 1, 30'000), 1);
    EXPECT_TRUE(expected->accept().is_open());
  }
}

}  // namespace
}  // namespace peercore::net::testing
