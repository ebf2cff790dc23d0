#include <string>

#include "gtest/gtest.h"
#include "peercore/wire/http/response_parser.hpp"
#include "wire/http/answer_checks.hpp"

namespace peercore::wire::http {
namespace {

using namespace std::string_literals;

// ---- where the body ends

TEST(ResponseBody, LengthsThatAreNone) {
  for (const std::string& fields :
       {"Content-Length:"s, "Content-Length: -1"s, "Content-Length: +1"s, "Content-Length: 1 1"s,
        "Content-Length: 1,1"s, "Content-Length: 0x1"s, "Content-Length: 1.0"s, "Content-Length: x"s,
        "Content-Length: 18446744073709551616"s, "Content-Length: 1\r\nContent-Length: 2"s,
        "Content-Length: 1\r\ncontent-length: 1"s, "Content-Length: \xD9\xA1"s,
        "Content-Length: 1\r\nTransfer-Encoding: chunked"s, "Transfer-Encoding: chunked\r\nContent-Length: 1"s}) {
    expect_malformed(ok(fields + "\r\n", "1\r\na\r\n0\r\n\r\n"));
    Reading head = closed();
    head.head_request = true;
    expect_malformed(ok(fields + "\r\n"), head);
  }
}

TEST(ResponseBody, TheLastTransferCodingDecides) {
  const std::string body = "1\r\na\r\n0\r\n\r\n";
  for (const std::string& codings : {"\tChunked "s, "gzip, chunked"s, "chunked\r\nTransfer-Encoding: chunked"s}) {
    EXPECT_EQ(read_every_way(ok("TRANSFER-encoding: " + codings + "\r\n", body)).body, "a") << codings;
  }
  for (const std::string& codings : {""s, "identity"s, "chunked, gzip"s, "xchunked"s}) {
    EXPECT_EQ(read_every_way(ok("Transfer-Encoding: " + codings + "\r\n", body), closed()).body, body) << codings;
  }
}

TEST(ResponseBody, ABodyOfACertainLength) {
  EXPECT_EQ(read_every_way(ok("Content-Length: 0\r\n", "x")).rest, "x");
  EXPECT_EQ(read_every_way(ok("Content-Length: 0003\r\n", "abcd")).body, "abc");
  const Outcome cut = read_every_way(ok("Content-Length: 4\r\n", "abc"), closed());
  EXPECT_EQ(cut.code, Errc::connection_lost);
  EXPECT_EQ(cut.body, "abc");
  EXPECT_FALSE(read_every_way(ok("Content-Length: 4\r\n", "abc")).complete);
}

TEST(ResponseBody, ABodyThatEndsWithTheConnection) {
  const Outcome outcome = read_every_way(ok("", "abc\r\n\r\n"), closed());
  EXPECT_TRUE(outcome.complete);
  EXPECT_EQ(outcome.body, "abc\r\n\r\n");
  EXPECT_FALSE(outcome.keep_alive);
  EXPECT_TRUE(read_every_way(ok(""), closed()).complete);
  EXPECT_FALSE(read_every_way(ok("", "abc")).complete);
}

TEST(ResponseBody, AnswersWithoutABody) {
  for (const std::string& fields : {""s, "Content-Length: 9\r\n"s, "Transfer-Encoding: chunked\r\n"s}) {
    for (const std::string& line : {"HTTP/1.1 204 x\r\n"s, "HTTP/1.1 304 x\r\n"s}) {
      const Outcome outcome = read_every_way(line + fields + "\r\nrest");
      EXPECT_TRUE(outcome.complete);
      EXPECT_EQ(outcome.rest, "rest");
      EXPECT_EQ(outcome.keep_alive, fields.empty() || outcome.status == 304);
    }
    EXPECT_EQ(read_every_way(ok(fields, "rest"), kHead).rest, "rest");
  }
  Reading small = kHead;
  small.limits.body_bytes = 8;
  EXPECT_EQ(read_every_way(ok("Content-Length: 9\r\n"), small).content_length, 9U) << "announced, but none of it comes";
}

TEST(ResponseBody, WhetherTheConnectionMayBeUsedAgain) {
  const auto kept = [](const std::string& version, const std::string& fields) {
    return read_every_way("HTTP/" + version + " 200 OK\r\nContent-Length: 0\r\n" + fields + "\r\n").keep_alive;
  };
  EXPECT_TRUE(kept("1.1", ""));
  EXPECT_TRUE(kept("1.1", "Connection: keep-alive, x\r\n"));
  EXPECT_FALSE(kept("1.1", "Connection: Close\r\n"));
  EXPECT_FALSE(kept("1.1", "Connection: x ,close\r\n"));
  EXPECT_FALSE(kept("1.1", "Connection: keep-alive\r\nConnection: close\r\n"));
  EXPECT_TRUE(kept("1.1", "Proxy-Connection: close\r\nX-Connect: close\r\nXonnection: close\r\n"));
  EXPECT_FALSE(kept("1.0", ""));
  EXPECT_TRUE(kept("1.0", "Connection: Keep-Alive\r\n"));
  EXPECT_FALSE(kept("1.0", "Connection: keep-alive, close\r\n"));
}

// ---- chunks

TEST(ResponseBody, Chunks) {
  const Outcome outcome = read_every_way(
      chunked("5\r\nhello\r\n00A;name=\"v;\\\"\"\r\n, world\r\n!\r\n0;x\r\nA: trailer\r\nB:\r\n\r\nrest"));
  EXPECT_EQ(outcome.body, "hello, world\r\n!");
  EXPECT_TRUE(outcome.complete);
  EXPECT_TRUE(outcome.keep_alive);
  EXPECT_EQ(outcome.rest, "rest");
  EXPECT_EQ(outcome.headers.size(), 1U) << "trailers are dropped";
  EXPECT_EQ(read_every_way(chunked("0\r\n\r\n")).body, "");
  EXPECT_EQ(read_every_way(chunked("1 \r\na\n0\nA: b\n c\r\n\nrest")).rest, "rest");
  EXPECT_EQ(read_every_way(chunked("5\r\nhello\r\n0\r\n"), closed()).code, Errc::connection_lost);
}

TEST(ResponseBody, ChunksThatAreNot) {
  for (const std::string& body :
       {"5\r\nhello0\r\n\r\n"s, "5\r\nhello\r0\r\n\r\n"s, "5\r\nhello!\r\n0\r\n\r\n"s, "\r\n5\r\nhello\r\n0\r\n\r\n"s,
        "x\r\n"s, "-1\r\n"s, " 5\r\nhello\r\n0\r\n\r\n"s, "0x5\r\nhello\r\n0\r\n\r\n"s,
        "10000000000000005\r\nhello\r\n"s, "5;a=\n\r\nhello\r\n0\r\n\r\n"s, "0\r\nno colon\r\n\r\n"s,
        "0\r\n folded: x\r\n\r\n"s, "0\r\n: x\r\n\r\n"s, "0\r\nHTTP/1.1 200 OK\r\n\r\n"s, "1\r\nab\r\n0\r\n\r\n"s}) {
    expect_malformed(chunked(body));
  }
}

TEST(ResponseBody, ManyPartsOfOneChunkNeedOneChunkLine) {
  ResponseParser parser;
  parser.expect(false);
  const std::string bytes = chunked("6\r\nabcdef\r\n0\r\n\r\n");
  const std::size_t head = parser.next(bytes).value().consumed;
  const std::string_view body = std::string_view(bytes).substr(head);
  const auto first = parser.next(body.substr(0, 5)).value();
  EXPECT_EQ(first.event, ResponseParser::Event::data);
  EXPECT_EQ(first.data, "ab");
  EXPECT_EQ(first.consumed, 5U) << "the chunk line and the data behind it at once";
  EXPECT_EQ(parser.next(body.substr(5)).value().data, "cdef");
  EXPECT_EQ(parser.body_received(), 6U);
}

// ---- limits

TEST(ResponseBody, BodiesAreBounded) {
  Reading how = closed();
  how.limits.body_bytes = 5;
  expect_limit(ok("Content-Length: 5\r\n", "hello"), ok("Content-Length: 6\r\n", "hello!"), how);
  expect_limit(ok("", "hello"), ok("", "hello!"), how);
  expect_limit(chunked("3\r\nhel\r\n2\r\nlo\r\n0\r\n\r\n"), chunked("3\r\nhel\r\n3\r\nlo!\r\n0\r\n\r\n"), how);
  EXPECT_EQ(read_every_way(chunked("ffffffffffffffff\r\n"), how).code, Errc::http_too_large);
  EXPECT_EQ(read_every_way(chunked("1\r\na\r\nffffffffffffffff\r\n"), how).code, Errc::http_too_large);
}

TEST(ResponseBody, ChunkLinesAreBounded) {
  Reading how;
  how.limits.chunk_line_bytes = 8;
  expect_limit(chunked("1;abcd\r\na\r\n0\r\n\r\n"), chunked("1;abcde\r\na\r\n0\r\n\r\n"), how);
  how.limits.body_bytes = 6;
  expect_limit(chunked("1;ab\r\na\r\n0;cd\r\n\r\n"), chunked("1;ab\r\na\r\n0;cde\r\n\r\n"), how);
}

TEST(ResponseBody, TrailersAreBounded) {
  Reading how;
  how.limits.headers = 2;
  expect_limit(chunked("0\r\nA:\r\nB:\r\n\r\n"), chunked("0\r\nA:\r\nB:\r\nC:\r\n\r\n"), how);
  how.limits.head_bytes = 60;
  const auto with_trailer = [](std::size_t size) { return chunked("0\r\nA:" + std::string(size, 'x') + "\r\n\r\n"); };
  expect_limit(with_trailer(54), with_trailer(55), how);
}

}  // namespace
}  // namespace peercore::wire::http
