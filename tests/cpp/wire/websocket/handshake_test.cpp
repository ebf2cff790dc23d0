#include "peercore/wire/websocket/handshake.hpp"

#include <gtest/gtest.h>

#include <array>
#include <tuple>
#include <utility>

namespace peercore::wire::websocket {
namespace {

// The nonce of RFC 6455 §1.3: "the sample nonce".
constexpr std::array<std::uint8_t, 16> kNonce = {'t', 'h', 'e', ' ', 's', 'a', 'm', 'p',
                                                 'l', 'e', ' ', 'n', 'o', 'n', 'c', 'e'};

const std::string kResponse =
    "HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
    "Sec-WebSocket-Accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo=\r\n\r\n";

std::string replaced(std::string text, std::string_view what, std::string_view by) {
  text.replace(text.find(what), what.size(), by);
  return text;
}

ClientHandshake asked(std::span<const std::string> subprotocols = {}) {
  ClientHandshake client(kNonce);
  std::string out;
  EXPECT_TRUE(client.append_request(out, "server.example.com", "/chat?x=1", {}, subprotocols));
  return client;
}

TEST(HandshakeTest, AcceptsTheKeyOfTheRfc) {
  EXPECT_EQ(accept_token("dGhlIHNhbXBsZSBub25jZQ==").value(), "s3pPLMBiTxaQ9kYGzzhZRbK+xOo=");
}

TEST(ClientHandshakeTest, WritesTheRequest) {
  ClientHandshake client(kNonce);
  std::string out;
  const std::array<http::Header, 1> own{{{"Authorization", "Bearer t"}}};
  const std::array<std::string, 2> subprotocols{"pcp.v2", "pcp.v1"};
  ASSERT_TRUE(client.append_request(out, "server.example.com", "/chat?x=1", own, subprotocols));
  EXPECT_EQ(out,
            "GET /chat?x=1 HTTP/1.1\r\nHost: server.example.com\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
            "Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\nSec-WebSocket-Version: 13\r\n"
            "Sec-WebSocket-Protocol: pcp.v2, pcp.v1\r\nAuthorization: Bearer t\r\n\r\n");
}

TEST(ClientHandshakeTest, RefusesHeadersThatBreakIt) {
  for (const auto& [name, value] : {std::pair{"Sec-WebSocket-Key", "mine"}, std::pair{"upgrade", "h2c"},
                                    std::pair{"X", "a\r\nY: b"}, std::pair{"bad name", "x"}}) {
    ClientHandshake client(kNonce);
    std::string out;
    const std::array<http::Header, 1> own{{{name, value}}};
    const Result<void> written = client.append_request(out, "h", "/", own);
    ASSERT_FALSE(written) << name;
    EXPECT_EQ(written.error().code, Errc::request_refused);
    EXPECT_EQ(out, "");
  }
  ClientHandshake client(kNonce);
  std::string out;
  const std::array<std::string, 1> bad{"a, b"};
  EXPECT_FALSE(client.append_request(out, "h", "/", {}, bad));
}

TEST(ClientHandshakeTest, ReadsTheResponseWhereverItIsSplitAndLeavesTheFrames) {
  const std::string bytes = kResponse + "\x81\x05Hello";
  ClientHandshake client = asked();
  for (std::size_t size = 0; size < kResponse.size(); ++size) {
    const Result<std::size_t> read = client.read(std::string_view(bytes).substr(0, size));
    ASSERT_TRUE(read) << read.error().message();
    ASSERT_EQ(read.value(), 0U);
  }
  EXPECT_EQ(client.read(bytes).value(), kResponse.size());
  EXPECT_EQ(client.status(), 101);
}

TEST(ClientHandshakeTest, PassesOverInterimResponses) {
  const std::string bytes = "HTTP/1.1 103 Early Hints\r\n\r\n" + kResponse;
  for (std::size_t split = 0; split < bytes.size(); ++split) {
    ClientHandshake client = asked();
    ASSERT_EQ(client.read(std::string_view(bytes).substr(0, split)).value(), 0U);
    ASSERT_EQ(client.read(bytes).value(), bytes.size());
  }
}

TEST(ClientHandshakeTest, TakesAnyCaseAndListsAsTheRfcSays) {
  ClientHandshake client = asked();
  const std::string response = replaced(replaced(kResponse, "Upgrade: websocket", "upgrade: WebSocket"),
                                        "Connection: Upgrade", "connection: keep-alive, upgrade");
  EXPECT_EQ(client.read(response).value(), response.size());
}

TEST(ClientHandshakeTest, ChoosesNothingThatWasNotOffered) {
  const std::array<std::string, 2> offered{"pcp.v2", "pcp.v1"};
  const auto with = [](std::string_view field) {
    return replaced(kResponse, "\r\n\r\n", std::string(field) + "\r\n\r\n");
  };
  ClientHandshake client = asked(offered);
  ASSERT_TRUE(client.read(with("\r\nSec-WebSocket-Protocol: pcp.v1")));
  EXPECT_EQ(client.subprotocol(), "pcp.v1");
  EXPECT_TRUE(asked(offered).read(kResponse)) << "the server may choose none";
  EXPECT_FALSE(asked(offered).read(with("\r\nSec-WebSocket-Protocol: pcp.v3")));
  EXPECT_FALSE(asked(offered).read(with("\r\nSec-WebSocket-Protocol: pcp.v1, pcp.v2")));
  EXPECT_FALSE(asked().read(with("\r\nSec-WebSocket-Protocol: pcp.v1")));
  EXPECT_FALSE(asked().read(with("\r\nSec-WebSocket-Extensions: permessage-deflate")));
}

TEST(ClientHandshakeTest, RefusesResponsesThatDoNotFit) {
  const std::vector<std::pair<std::string, Errc>> bad = {
      {"HTTP/1.1 403 Forbidden\r\nContent-Length: 0\r\n\r\n", Errc::websocket_protocol},
      {"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n", Errc::websocket_protocol},
      {replaced(kResponse, "s3pP", "t3pP"), Errc::websocket_protocol},
      {replaced(kResponse, "Sec-WebSocket-Accept", "X"), Errc::websocket_protocol},
      {replaced(kResponse, "Upgrade: websocket", "Upgrade: h2c"), Errc::websocket_protocol},
      {replaced(kResponse, "Connection: Upgrade\r\n", ""), Errc::websocket_protocol},
      {replaced(kResponse, "\r\n\r\n", "\r\nSec-WebSocket-Accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo=\r\n\r\n"),
       Errc::websocket_protocol},
      {"SSH-2.0-OpenSSH_9.2\r\n", Errc::http_malformed},
      {"HTTP/1.1 101 X\r\nA: " + std::string(2 * kHandshakeBytes, 'a') + "\r\n\r\n", Errc::http_too_large},
  };
  for (const auto& [response, code] : bad) {
    const Result<std::size_t> read = asked().read(response);
    ASSERT_FALSE(read) << response.substr(0, 200);
    EXPECT_EQ(read.error().code, code) << read.error().message();
  }
  ClientHandshake client = asked();
  EXPECT_EQ(client.read(bad[0].first).error().message(), "the WebSocket handshake was refused with status 403");
  EXPECT_EQ(client.status(), 403);
}

TEST(ClientHandshakeTest, OnlyARedirectWithOneLocationLeadsOn) {
  const auto location = [](const std::string& head) {
    ClientHandshake client = asked();
    EXPECT_FALSE(client.read("HTTP/1.1 " + head + "\r\nContent-Length: 0\r\n\r\n"));
    return client.location();
  };
  EXPECT_EQ(location("302 Found\r\nlocation: /new"), "/new");
  EXPECT_EQ(location("302 Found\r\nLocation: /a\r\nLocation: /b"), "");
  EXPECT_EQ(location("201 Created\r\nLocation: /new"), "");
}

const std::string kRequest =
    "GET /chat?x=1 HTTP/1.1\r\nHost: h\r\nupgrade: WebSocket\r\nConnection: keep-alive, Upgrade\r\n"
    "Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\nSec-WebSocket-Version: 13\r\n"
    "Sec-WebSocket-Protocol: a, b\r\nSec-WebSocket-Extensions: permessage-deflate\r\n\r\n";

TEST(ServerHandshakeTest, AcceptsARequestThatComesByteByByte) {
  ServerHandshake server;
  for (std::size_t size = 0; size < kRequest.size(); ++size) {
    ASSERT_EQ(server.read(kRequest.substr(0, size)).value(), 0U);
  }
  ASSERT_EQ(server.read(kRequest + "frames").value(), kRequest.size());
  EXPECT_EQ(server.target(), "/chat?x=1");
  EXPECT_FALSE(server.has_origin());
  std::string out;
  server.append_acceptance(out, "not offered");
  EXPECT_EQ(out, kResponse);
  out.clear();
  server.append_acceptance(out, "b");
  EXPECT_EQ(out, replaced(kResponse, "\r\n\r\n", "\r\nSec-WebSocket-Protocol: b\r\n\r\n"));
}

TEST(ServerHandshakeTest, NoticesAnEmptyOrigin) {
  ServerHandshake server;
  ASSERT_TRUE(server.read(replaced(kRequest, "Host: h", "oRigin:")));
  EXPECT_TRUE(server.has_origin());
}

TEST(ServerHandshakeTest, KeepsOriginAndHostUnlessTheyAreRepeated) {
  ServerHandshake once;
  ASSERT_TRUE(once.read(replaced(kRequest, "Host: h", "Host: h:80\r\norigin: http://h")));
  EXPECT_EQ(once.origin(), "http://h");
  EXPECT_EQ(once.host(), "h:80");
  ServerHandshake twice;
  ASSERT_TRUE(twice.read(replaced(kRequest, "Host: h", "Host: h\r\nHost: h\r\nOrigin: a\r\nOrigin: a")));
  EXPECT_TRUE(twice.has_origin());
  EXPECT_EQ(twice.origin(), "");
  EXPECT_EQ(twice.host(), "");
}

TEST(ServerHandshakeTest, RefusesWithTheFittingStatus) {
  const std::string large = "X: " + std::string(kHandshakeBytes, 'x');
  const std::vector<std::tuple<std::string_view, std::string_view, int>> cases = {
      {"GET", "POST", 400},
      {"/chat", "chat", 400},
      {"/chat", "/\xff", 400},
      {"HTTP/1.1", "HTTP/2", 400},
      {"Host: h", "Host", 400},
      {"Host: h", "Origin : h", 400},
      {"Host: h", "Host: h\nOrigin: o", 400},
      {"Host: h", "Content-Length: 1", 400},
      {"Host: h", "Transfer-Encoding: chunked", 400},
      {"Host: h", "Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==", 400},
      {"ZQ==", "ZQ=", 400},
      {"a, b", "a b", 400},
      {"upgrade: WebSocket", "upgrade: h2c", 426},
      {"keep-alive, Upgrade", "close", 426},
      {": 13", ": 8", 426},
      {"Host: h", large, 431},
  };
  for (const auto& [what, by, status] : cases) {
    ServerHandshake server;
    EXPECT_FALSE(server.read(replaced(kRequest, what, by))) << by;
    EXPECT_EQ(server.refusal_status(), status) << by;
  }
}

}  // namespace
}  // namespace peercore::wire::websocket
