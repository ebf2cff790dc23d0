#include "peercore/net/http_connection.hpp"

#include <malloc.h>

#include <algorithm>
#include <string>

#include "net/http_client_fixture.hpp"

namespace peercore::net::testing {
namespace {

using HttpConnectionTest = HttpClientTest;

TEST_F(HttpConnectionTest, ReadsAnAnswerCutAtEveryPlace) {
  const std::string answer =
      "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\nX-A: b\r\n\r\n5\r\nhello\r\n6\r\n world\r\n0\r\n\r\n";
  make_origin(limits(10, 0));
  for (std::size_t cut = 1; cut < answer.size(); ++cut) {
    Request request;
    origin->submit(request.exchange);
    const FileDescriptor server = listener.accept(0);
    EXPECT_NE(receive(server, request), "");
    send(server, answer.substr(0, cut));
    loop.driver->turn();
    send(server, answer.substr(cut));
    run_until_done(request);
    ASSERT_FALSE(request.exchange.error) << cut << ": " << request.exchange.error->message();
    EXPECT_EQ(request.exchange.response.body, "hello world") << cut;
    EXPECT_EQ(request.exchange.response.fields, "Transfer-Encoding: chunked\r\nX-A: b");
  }
}

TEST_F(HttpConnectionTest, AnIdleConnectionHoldsNoBuffer) {
  const std::string answer = "HTTP/1.1 200 OK\r\nContent-Length: 50000\r\n\r\n" + std::string(50'000, 'x');
  Request first;
  const FileDescriptor server = serve(first, kOk);
  const std::size_t before = ::mallinfo2().uordblks;
  {
    Request request;
    origin->submit(request.exchange);
    EXPECT_NE(receive(server, request), "");
    send(server, answer.substr(0, 10));
    loop.driver->turn();
    send(server, answer.substr(10));
    run_until_done(request);
    EXPECT_EQ(request.exchange.response.body.size(), 50'000U);
  }
  EXPECT_EQ(origin->slots().idle(), 1U);
  EXPECT_LT(::mallinfo2().uordblks, before + 10'000);
}

TEST_F(HttpConnectionTest, TheEndOfTheConnectionEndsTheBody) {
  Request request;
  origin->submit(request.exchange);
  {
    const FileDescriptor server = listener.accept(0);
    EXPECT_NE(receive(server, request), "");
    send(server, "HTTP/1.1 200 OK\r\n\r\nall of it");
  }
  run_until_done(request);
  EXPECT_FALSE(request.exchange.error);
  EXPECT_EQ(request.exchange.response.body, "all of it");
  EXPECT_EQ(origin->slots().connections(), 0U);
}

TEST_F(HttpConnectionTest, ABodyThatIsCutOffIsAnError) {
  Request request;
  origin->submit(request.exchange);
  {
    const FileDescriptor server = listener.accept(0);
    EXPECT_NE(receive(server, request), "");
    send(server, "HTTP/1.1 200 OK\r\nContent-Length: 10\r\n\r\nhalf");
  }
  run_until_done(request);
  ASSERT_TRUE(request.exchange.error);
  EXPECT_EQ(request.exchange.error->code, Errc::connection_lost);
}

TEST_F(HttpConnectionTest, GarbageIsAnErrorAndEndsTheConnection) {
  Request request;
  const FileDescriptor server = serve(request, "SSH-2.0-OpenSSH_9.2\r\n\r\n");
  ASSERT_TRUE(request.exchange.error);
  EXPECT_EQ(request.exchange.error->code, Errc::http_malformed);
  EXPECT_EQ(origin->slots().connections(), 0U);
}

TEST_F(HttpConnectionTest, BytesAfterTheAnswerEndTheConnection) {
  Request request;
  const FileDescriptor server = serve(request, std::string(kOk) + "HTTP/1.1 200 OK\r\n");
  EXPECT_FALSE(request.exchange.error);
  EXPECT_EQ(request.exchange.response.body, "ok");
  EXPECT_EQ(origin->slots().connections(), 0U);
  EXPECT_EQ(origin->counters().unsolicited, 1U);
}

TEST_F(HttpConnectionTest, AnAnswerThatIsTooLargeIsRefused) {
  Request request;
  const FileDescriptor server = serve(request, "HTTP/1.1 200 OK\r\nContent-Length: 1048577\r\n\r\n");
  ASSERT_TRUE(request.exchange.error);
  EXPECT_EQ(request.exchange.error->code, Errc::http_too_large);
}

TEST_F(HttpConnectionTest, HalfARequestAtATime) {
  calls.most_bytes = 7;
  Request request;
  origin->submit(request.exchange);
  const FileDescriptor server = listener.accept(0);
  EXPECT_EQ(receive(server, request), "GET / HTTP/1.1\r\nHost: h\r\n\r\n");
  send(server, kOk);
  run_until_done(request);
  EXPECT_EQ(request.exchange.response.body, "ok");
}

TEST_F(HttpConnectionTest, AnEarlyAnswerCountsAlthoughTheRequestWasNotTaken) {
  Request request(Request::post(std::string(std::size_t{8} << 20U, 'x')));
  origin->submit(request.exchange);
  const FileDescriptor server = listener.accept(0);
  loop.run_until([&] { return request.exchange.sent(); });
  send(server, "HTTP/1.1 413 Content Too Large\r\nContent-Length: 0\r\n\r\n");
  run_until_done(request);
  EXPECT_FALSE(request.exchange.error);
  EXPECT_EQ(request.exchange.response.status, 413);
  EXPECT_EQ(origin->slots().connections(), 0U) << "the rest of the body never went out";
}

TEST_F(HttpConnectionTest, AResetAmidALargeRequestHasItSentAgain) {
  HttpRequest large = Request::post(std::string(std::size_t{8} << 20U, 'x'));
  large.idempotent = true;
  Request first, put(std::move(large));
  {
    const FileDescriptor server = serve(first, kOk);
    origin->submit(put.exchange);
    reset_at_end(server);
  }
  loop.run_until([&] { return origin->counters().resent == 1; });
  const FileDescriptor server = listener.accept(0);
  loop.run_until([&] { return put.exchange.sent(); });
  send(server, kOk);
  run_until_done(put);
  EXPECT_EQ(put.exchange.response.body, "ok");
}

TEST_F(HttpConnectionTest, TheLastOfABatchMayBreakWhenItIsSent) {
  Request first;
  const FileDescriptor server = serve(first, kOk);
  http.cork();
  http.unsent.resize(HttpLoop::kMaxUnsent - 1);  // whose connections have gone
  Request last(Request::post("x"));
  calls.fail_at = calls.made + 1;  // the connection is looked at, then written to
  origin->submit(last.exchange);
  EXPECT_EQ(origin->counters().resent, 1U);  // none of it had left
  EXPECT_TRUE(http.corked);
  http.uncork();
  origin->cancel(last.exchange);
}

TEST_F(HttpConnectionTest, ThePeerSaysHowLongItKeepsAConnection) {
  Request request;
  origin->submit(request.exchange);
  const FileDescriptor server = listener.accept(0);
  EXPECT_NE(receive(server, request), "");
  send(server, "HTTP/1.1 200 OK\r\nKeep-Alive: timeout=5\r\nContent-Length: 1000\r\n\r\n");
  loop.run_until([&] { return request.exchange.head_arrived(); });
  send(server, std::string(1000, 'x'));  // read to where the head was
  run_until_done(request);
  EXPECT_LT(origin->slots().next_expiry(), loop.driver->now() + Seconds{4.5});
}

TEST_F(HttpConnectionTest, AStreamedBodyWaitsForItsReader) {
  HttpRequest wanted = Request::get("/");
  wanted.streaming = true;
  Request request(std::move(wanted));
  origin->submit(request.exchange);
  const FileDescriptor server = listener.accept(SOCK_NONBLOCK);
  loop.run_until([&] { return request.exchange.sent(); });
  const std::string part(1 << 16, 'y');
  send(server, "HTTP/1.1 200 OK\r\nContent-Length: " + std::to_string(part.size() * 1000) + "\r\n\r\n");
  std::size_t sent = 0;
  while (sent < part.size() * 1000) {
    const ssize_t size =
        ::send(server.get(), part.data(), std::min(part.size(), part.size() * 1000 - sent), MSG_NOSIGNAL);
    if (size < 0) {
      break;  // nobody reads any more
    }
    sent += static_cast<std::size_t>(size);
    loop.driver->turn();
  }
  EXPECT_LT(sent, std::size_t{16} << 20U);
  EXPECT_LE(request.exchange.response.body.size(), 5 * HttpLoop::kReadSize);
  std::size_t taken = 0;
  while (!request.exchange.done()) {
    taken += origin->take_body(request.exchange).size();
    const std::size_t left = part.size() * 1000 - sent;
    const ssize_t size = left > 0 ? ::send(server.get(), part.data(), std::min(part.size(), left), MSG_NOSIGNAL) : 0;
    sent += size > 0 ? static_cast<std::size_t>(size) : 0;
    loop.driver->turn();
  }
  taken += origin->take_body(request.exchange).size();
  EXPECT_FALSE(request.exchange.error);
  EXPECT_EQ(taken, part.size() * 1000);
}

TEST_F(HttpConnectionTest, AResetWhileNobodyReadsIsNotReportedForEver) {
  HttpRequest wanted = Request::get("/");
  wanted.streaming = true;
  Request request(std::move(wanted));
  origin->submit(request.exchange);
  {
    const FileDescriptor server = listener.accept(0);
    EXPECT_NE(receive(server, request), "");
    send(server, "HTTP/1.1 200 OK\r\nContent-Length: 1000000000\r\n\r\n");
    while (request.exchange.response.body.size() < 4 * HttpLoop::kReadSize) {
      send(server, std::string(1000, 'y'));
      loop.driver->turn();
    }
    reset_at_end(server);
  }
  loop.driver->turn();
  pollfd one{loop.driver->fd(), POLLIN, 0};
  EXPECT_EQ(::poll(&one, 1, 20), 0) << "the loop would spin";
  EXPECT_FALSE(request.exchange.done());
  EXPECT_GE(origin->take_body(request.exchange).size(), 4 * HttpLoop::kReadSize);
  run_until_done(request);
  ASSERT_TRUE(request.exchange.error);
  EXPECT_EQ(request.exchange.error->code, Errc::connection_lost);
}

TEST_F(HttpConnectionTest, AnUploadGoesOutPartByPart) {
  HttpRequest wanted;
  wanted.bytes = "POST / HTTP/1.1\r\nHost: h\r\nTransfer-Encoding: chunked\r\n\r\n";
  wanted.upload = true;
  Request request(std::move(wanted));
  origin->submit(request.exchange);
  const FileDescriptor server = listener.accept(0);
  EXPECT_NE(receive(server, request), "");
  origin->send(request.exchange, "3\r\nabc\r\n", false);
  EXPECT_EQ(receive(server, request), "3\r\nabc\r\n");
  origin->send(request.exchange, "0\r\n\r\n", true);
  EXPECT_EQ(receive(server, request), "0\r\n\r\n");
  send(server, kOk);
  run_until_done(request);
  EXPECT_EQ(request.exchange.response.body, "ok");
  EXPECT_EQ(origin->slots().idle(), 1U);
}

}  // namespace
}  // namespace peercore::net::testing
