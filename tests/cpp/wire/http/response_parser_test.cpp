#include "peercore/wire/http/response_parser.hpp"

#include <string>
#include <vector>

#include "gtest/gtest.h"
#include "wire/http/answer_checks.hpp"

namespace peercore::wire::http {
namespace {

using namespace std::string_literals;

// ---- heads

TEST(ResponseParser, ReadsHeadAndBody) {
  const Outcome outcome = read_every_way(
      ok("Server: x\r\nContent-Type:application/json\t\r\nX-Empty:\r\ncontent-LENGTH: \t7 \r\n", "{\"a\":1}HTTP/1.1"));
  EXPECT_EQ(outcome.status, 200);
  EXPECT_EQ(outcome.minor_version, 1);
  EXPECT_EQ(outcome.reason, "OK");
  EXPECT_EQ(outcome.content_type, "application/json");
  EXPECT_EQ(outcome.content_length, 7U);
  EXPECT_TRUE(outcome.keep_alive);
  const std::vector<std::pair<std::string, std::string>> headers{
      {"Server", "x"}, {"Content-Type", "application/json"}, {"X-Empty", ""}, {"content-LENGTH", "7"}};
  EXPECT_EQ(outcome.headers, headers);
  EXPECT_EQ(outcome.body, "{\"a\":1}");
  EXPECT_TRUE(outcome.complete);
  EXPECT_EQ(outcome.rest, "HTTP/1.1") << "left to the caller";
}

TEST(ResponseParser, TheFirstFieldOfAName) {
  const Outcome outcome = read_every_way(
      ok("Location: /a\r\nlocation: /b\r\nRetry-After: 5\r\nUpgrade: x\r\nContent-Type: a/b\r\nCONTENT-TYPE: c/d\r\n"
         "Content-Length: 0\r\n"));
  EXPECT_EQ(outcome.location, "/a");
  EXPECT_EQ(outcome.retry_after, "5");
  EXPECT_EQ(outcome.upgrade, "x");
  EXPECT_EQ(outcome.content_type, "a/b");
}

TEST(ResponseParser, ContentEncodingIsOneListHoweverItIsSent) {
  EXPECT_EQ(read_every_way(ok("Content-Encoding: gzip\r\nX: y\r\nContent-encoding: zstd\r\nContent-Length: 0\r\n"))
                .content_encoding,
            "gzip, zstd");
  EXPECT_EQ(read_every_way(ok("Content-Encoding: a\r\nContent-Encoding: b\r\nContent-Encoding: c\r\n"), closed())
                .content_encoding,
            "a, b, c");
}

TEST(ResponseParser, FindsFieldsByName) {
  ResponseParser parser;
  parser.expect(false);
  const std::string bytes = ok("A: 1\r\nB:\r\na: 2\r\n");
  ASSERT_EQ(parser.next(bytes).value().event, ResponseParser::Event::head);
  EXPECT_EQ(parser.head().find("a"), "1");
  EXPECT_NE(parser.head().find("b").data(), nullptr);
  EXPECT_EQ(parser.head().find("c").data(), nullptr);
  EXPECT_GE(parser.head().find("a").data(), bytes.data()) << "views into what the parser was given";
}

TEST(ResponseParser, StatusLines) {
  for (const std::string& reason : {""s, "OK"s, "Not  Found"s, "\xC3\xA4\tx"s}) {
    EXPECT_EQ(read_every_way("HTTP/1.1 404 " + reason + "\r\nContent-Length: 0\r\n\r\n").reason, reason);
  }
  EXPECT_EQ(read_every_way("HTTP/1.1 999 x\r\nContent-Length: 0\r\n\r\n").status, 999);
  for (const std::string& line :
       {"HTTP/1.1 200"s, "\r\n\nHTTP/1.1 200 OK"s, "HTTP/2.0 200 OK"s, "HTTP/1.1 200 \x7F"s}) {
    EXPECT_EQ(read_every_way(line + "\r\nContent-Length: 1\r\n\r\na").body, "a") << line;
  }
  for (const std::string& line : {"HTTP/1.1  200 OK"s,
                                  "HTTP/1.1 200OK"s,
                                  "HTTP/1.1\t200 OK"s,
                                  " HTTP/1.1 200 OK"s,
                                  "HTTP/1.1"s,
                                  "HTTP/1.1 20 OK"s,
                                  "HTTP/1.1 2000 OK"s,
                                  "HTTP/1.1 2x0 OK"s,
                                  "HTTP/1.1 +20 OK"s,
                                  "HTTP/1.2 200 OK"s,
                                  "HTTP/1 200 OK"s,
                                  "HTTP/1.10 200 OK"s,
                                  "http/1.1 200 OK"s,
                                  "HTTP 1.1 200 OK"s,
                                  "ICY 200 OK"s,
                                  "HTTP/1.1 200 a\rb"s,
                                  ""s,
                                  "<html>"s,
                                  "SSH-2.0-x"s,
                                  "GET / HTTP/1.1"s}) {
    expect_malformed(line + "\r\nContent-Length: 0\r\n\r\n");
  }
}

TEST(ResponseParser, AnotherProtocolIsNoticedBeforeItsLineEnds) {
  EXPECT_EQ(read_answer("SSH").code, Errc::http_malformed);
  EXPECT_EQ(read_answer("\r\n<").code, Errc::http_malformed);
  EXPECT_EQ(read_answer("HTT").code, std::nullopt);
  EXPECT_EQ(read_answer("HTTP ").code, Errc::http_malformed);
}

TEST(ResponseParser, FieldsThatAreNot) {
  for (const std::string& line : {"no colon"s, ": x"s, "A B: x"s, "A: a\rb"s, "A: a\0b"s, "A: x\r\n a\0b"s, "A\0: x"s,
                                  "\xC3\xA4: x"s, "A\r: x"s, "(: x"s, "A: x\r"s}) {
    expect_malformed(ok(line + "\r\nContent-Length: 0\r\n"));
  }
}

TEST(ResponseParser, IrregularFieldsAreReadAsRegularOnes) {
  const std::vector<std::pair<std::string, std::string>> headers{{"A", "b c\td"}, {"Content-Length", "1"}};
  for (const std::string& fields :
       {"A: b c\td\nContent-Length: 1\n\n"s, "A:\r\n b\r\n c\n\td\r\nContent-Length:\r\n 1\r\n\r\n"s,
        " A : b c\td\r\nContent-Length\t: 1\r\n\n"s}) {
    const Outcome outcome = read_every_way("HTTP/1.1 200 OK\n" + fields + "ab");
    EXPECT_EQ(outcome.headers, headers) << fields;
    EXPECT_EQ(outcome.rest, "b") << fields;
  }
}

TEST(ResponseParser, TheConnectionIsNotKeptAfterADoubtfulEnd) {
  const std::string empty = ok("Content-Length: 0\r\n");
  for (const std::string& bytes :
       {ok("A: b\r\n Content-Length: 9\r\nContent-Length: 0\r\n"), ok("Content-Length : 0\r\n"),
        ok("Transfer-Encoding: chunked, chunked\r\n", "0\r\n\r\n"), ok("Transfer-Encoding:\r\nContent-Length: 0\r\n"),
        "HTTP/1.0 200 OK\r\nConnection: keep-alive\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n"s,
        "HTTP/1.1 204 x\r\nContent-Length: 9\r\n\r\n"s, "HTTP/1.1 204 x\r\nTransfer-Encoding: chunked\r\n\r\n"s,
        "HTTP/1.1 100 x\r\nContent-Length: 9\r\n\r\n" + empty, "HTTP/1.1 100 x\r\nConnection: close\r\n\r\n" + empty,
        "HTTP/1.0 100 x\r\n\r\n" + empty}) {
    const Outcome outcome = read_every_way(bytes);
    EXPECT_TRUE(outcome.complete) << bytes;
    EXPECT_FALSE(outcome.keep_alive) << bytes;
  }
  EXPECT_TRUE(read_every_way("HTTP/1.1 100 x\nContent-Length: 0\n\n" + empty).keep_alive);
}

// ---- interim answers and upgrades

TEST(ResponseParser, InterimAnswersAreSkipped) {
  const std::string interim =
      "HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 103 Early Hints\r\nLink: </a>\r\nConnection: x\r\n\r\n";
  const Outcome outcome = read_every_way(interim + ok("Content-Length: 1\r\n", "a"));
  EXPECT_EQ(outcome.status, 200);
  EXPECT_EQ(outcome.headers.size(), 1U);
  EXPECT_TRUE(outcome.keep_alive);
  EXPECT_EQ(outcome.body, "a");
  EXPECT_EQ(read_every_way(interim + interim, closed()).code, Errc::connection_lost);
  expect_malformed("HTTP/1.1 100 Continue\r\nbad\r\n\r\n");
  expect_malformed("HTTP/1.1 199 x\r\nContent-Length: 9\r\n\r\n" + ok("Content-Length: 0\r\n"));
  expect_malformed("HTTP/1.1 199 x\r\nTransfer-Encoding: chunked\r\n\r\n" + ok("Content-Length: 0\r\n"));
}

TEST(ResponseParser, InterimAnswersAreBounded) {
  Reading how;
  how.limits.informational = 3;
  const std::string interim = "HTTP/1.1 102 x\r\n\r\n";
  EXPECT_TRUE(read_every_way(interim + interim + interim + ok("Content-Length: 0\r\n"), how).complete);
  EXPECT_EQ(read_every_way(interim + interim + interim + interim, how).code, Errc::http_too_large);
}

TEST(ResponseParser, AnotherProtocolBeginsBehindTheHead) {
  const std::string bytes =
      "HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\r\n\x81\x00"s;
  const Outcome outcome = read_every_way(bytes);
  EXPECT_EQ(outcome.status, 101);
  EXPECT_EQ(outcome.upgrade, "websocket");
  EXPECT_TRUE(outcome.complete);
  EXPECT_FALSE(outcome.keep_alive);
  EXPECT_EQ(outcome.rest, "\x81\x00"s);
}

// ---- limits

TEST(ResponseParser, HeadBytesAreBounded) {
  Reading how;
  how.limits.head_bytes = 64;
  const std::string start = "HTTP/1.1 200 OK\r\nContent-Length: 0\r\nX: ";
  const std::size_t room = how.limits.head_bytes - start.size() - 4;
  expect_limit(start + std::string(room, 'x') + "\r\n\r\n", start + std::string(room + 1, 'x') + "\r\n\r\n", how);
  EXPECT_EQ(read_every_way("HTTP/1.1 200 " + std::string(51, 'x'), how).code, Errc::http_too_large);
  EXPECT_EQ(read_every_way("HTTP/1.1 200 " + std::string(50, 'x'), how).code, std::nullopt);
  EXPECT_EQ(read_every_way(std::string(70, '\n') + "x", how).code, Errc::http_too_large);
  // Each interim answer counts for itself.
  EXPECT_TRUE(
      read_every_way("HTTP/1.1 100 " + std::string(40, 'x') + "\r\n\r\n" + ok("Content-Length: 0\r\n"), how).complete);
}

TEST(ResponseParser, FieldsAreBounded) {
  Reading how;
  how.limits.headers = 3;
  expect_limit(ok("Content-Length: 0\r\nA:\r\nA:\r\n"), ok("Content-Length: 0\r\nA:\r\nA:\r\nA:\r\n"), how);
}

// ---- one parser, many answers

TEST(ResponseParser, AnErrorStaysUntilTheNextAnswer) {
  ResponseParser parser;
  parser.expect(false);
  EXPECT_EQ(parser.next("x").error().code, Errc::http_malformed);
  const std::string good = ok("Content-Length: 0\r\n");
  EXPECT_EQ(parser.next(good).error().code, Errc::http_malformed);
  EXPECT_EQ(parser.end_of_stream().error().code, Errc::http_malformed);
  parser.expect(false);
  EXPECT_EQ(parser.next(good).value().event, ResponseParser::Event::head);
  EXPECT_EQ(parser.next("").value().event, ResponseParser::Event::complete);
}

TEST(ResponseParser, NothingOfAnAnswerIsLeftInTheNext) {
  ResponseParser parser;
  const std::string first = "HTTP/1.0 503 x\r\nConnection: close\r\nTransfer-Encoding: x";
  parser.expect(true);
  ASSERT_TRUE(parser.next(first).ok());
  const std::string second = ok("Transfer-Encoding: chunked\r\n", "1\r\na\r\n0\r\n\r\n");
  parser.expect(false);
  std::string_view rest = second;
  const auto head = parser.next(rest).value();
  EXPECT_EQ(head.event, ResponseParser::Event::head);
  EXPECT_TRUE(parser.head().keep_alive);
  EXPECT_EQ(parser.head().headers.size(), 1U);
  rest.remove_prefix(head.consumed);
  EXPECT_EQ(parser.next(rest).value().data, "a");
}

TEST(ResponseParser, TellsWhetherAnAnswerHadStarted) {
  ResponseParser parser;
  parser.expect(false);
  EXPECT_FALSE(parser.started());
  EXPECT_TRUE(parser.next("").ok());
  EXPECT_FALSE(parser.started());
  EXPECT_EQ(parser.end_of_stream().error().code, Errc::connection_lost);
  EXPECT_FALSE(parser.started());
  parser.expect(false);
  EXPECT_TRUE(parser.next("H").ok());
  EXPECT_EQ(parser.end_of_stream().error().code, Errc::connection_lost);
  EXPECT_TRUE(parser.started());
  parser.expect(false);
  EXPECT_FALSE(parser.started());
}

TEST(ResponseParser, ACompleteAnswerStaysComplete) {
  ResponseParser parser;
  parser.expect(false);
  ASSERT_TRUE(parser.next(ok("Content-Length: 0\r\n")).ok());
  EXPECT_EQ(parser.next("more").value().event, ResponseParser::Event::complete);
  EXPECT_EQ(parser.next("more").value().consumed, 0U);
  EXPECT_EQ(parser.end_of_stream().value().event, ResponseParser::Event::complete);
}

}  // namespace
}  // namespace peercore::wire::http
