#include "peercore/wire/http/url.hpp"

#include <string>

#include "gtest/gtest.h"

namespace peercore::wire::http {
namespace {

Url read(std::string_view text) {
  const Result<Url> url = parse_url(text);
  EXPECT_TRUE(url.ok()) << text << ": " << url.error().message();
  return url.ok() ? url.value() : Url{};
}

TEST(Url, HostPortAndPrefix) {
  const Url plain = read("http://Peer-1.Example.com");
  EXPECT_EQ(plain.scheme, "http");
  EXPECT_EQ(plain.host, "peer-1.example.com");
  EXPECT_EQ(plain.port, 80);
  EXPECT_EQ(plain.prefix, "");
  EXPECT_EQ(plain.host_header, "peer-1.example.com");
  EXPECT_FALSE(plain.secure());
  const Url full = read("HTTPS://h_1:8443/api/v1///");
  EXPECT_EQ(full.scheme, "https");
  EXPECT_TRUE(full.secure());
  EXPECT_EQ(full.port, 8443);
  EXPECT_EQ(full.prefix, "/api/v1");
  EXPECT_EQ(full.host_header, "h_1:8443");
  EXPECT_EQ(read("https://h").port, 443);
}

TEST(Url, TheSchemesOwnPortIsNotPartOfTheHostField) {
  EXPECT_EQ(read("http://h:80").host_header, "h");
  EXPECT_EQ(read("http://h:").host_header, "h");
  EXPECT_EQ(read("http://h:443").host_header, "h:443");
  EXPECT_EQ(read("https://h:443").host_header, "h");
  EXPECT_EQ(read("http://h:00081").host_header, "h:81");
}

TEST(Url, Addresses) {
  EXPECT_EQ(read("http://127.0.0.1:8000").host, "127.0.0.1");
  EXPECT_EQ(read("http://[::1]").host, "::1");
  EXPECT_EQ(read("http://[::1]").host_header, "[::1]");
  EXPECT_EQ(read("http://[2001:DB8::1]:81/p").host_header, "[2001:db8::1]:81");
  EXPECT_EQ(read("http://[::ffff:1.2.3.4]").host, "::ffff:1.2.3.4");
  for (const std::string_view zone : {"http://[fe80::1%25eth0]:81", "http://[fe80::1%eth0]:81"}) {
    EXPECT_EQ(read(zone).host, "fe80::1%eth0");
    EXPECT_EQ(read(zone).host_header, "[fe80::1]:81");
  }
}

TEST(Url, ATrailingDotAndAZoneAreForTheResolverAlone) {
  const Url url = read("https://Peer.example..:8443");
  EXPECT_EQ(url.host, "peer.example.");
  EXPECT_EQ(url.host_header, "peer.example:8443");
  EXPECT_EQ(server_name_of(url.host), "peer.example");
  EXPECT_EQ(server_name_of("fe80::1%eth0"), "fe80::1");
  for (const char* text : {"https://peer.example.", "http://[fe80::1%eth0]:81", "http://[fe80::1%25250]"}) {
    EXPECT_EQ(read(text).origin(), text);
  }
}

TEST(Url, AUnixSocketIsReadButIsNoBaseUrl) {
  EXPECT_FALSE(parse_url("http+unix://%2Frun%2Fapp.sock").ok());
  std::string_view rest;
  const Url url = parse_any_url("http+unix://%2Frun%2fmy%20app.sock/v1", rest).value();
  EXPECT_EQ(url.scheme, "http+unix");
  EXPECT_EQ(url.unix_path, "/run/my app.sock");
  EXPECT_EQ(url.host, "localhost");
  EXPECT_EQ(url.host_header, "localhost");
  EXPECT_EQ(url.port, 0);
  EXPECT_EQ(rest, "/v1");
  for (const std::string_view bad : {"http+unix://", "http+unix:///run/a.sock", "http+unix://a%00b", "http+unix://%2",
                                     "http+unix://%", "http+unix://%2x"}) {
    EXPECT_FALSE(parse_any_url(bad, rest).ok()) << bad;
  }
}

TEST(Url, UserinfoIsKeptApart) {
  const Url url = read("http://me:p%40ss@h:81/x");
  EXPECT_EQ(url.userinfo, "me:p%40ss");
  EXPECT_EQ(url.host, "h");
  EXPECT_EQ(url.host_header, "h:81");
  EXPECT_EQ(read("http://a@b@h").host, "h");
  EXPECT_EQ(read("http://h/@x").userinfo, "");
}

TEST(Url, OriginsAreComparedByWhereTheyConnect) {
  EXPECT_TRUE(read("http://h/a").same_origin(read("http://H:80/b")));
  EXPECT_FALSE(read("http://h").same_origin(read("https://h")));
  EXPECT_FALSE(read("http://h").same_origin(read("http://h:81")));
}

TEST(Url, BadOnesAreRefused) {
  using namespace std::string_literals;
  for (const std::string& bad : {""s,
                                 "h"s,
                                 "h:80"s,
                                 "//h"s,
                                 "ftp://h"s,
                                 "http:/h"s,
                                 "http://"s,
                                 "http:///p"s,
                                 "http://:80"s,
                                 "http://h:0"s,
                                 "http://h:65536"s,
                                 "http://h:x"s,
                                 "http://h:-1"s,
                                 "http://h:1x"s,
                                 "http://h:99999999999999999999"s,
                                 "http://h h"s,
                                 "http://h\r\nX: y"s,
                                 "http://h/\r\n"s,
                                 " http://h"s,
                                 "http://h "s,
                                 "http://h\0"s,
                                 "http://h\x7F"s,
                                 "http://h\t/"s,
                                 "http://b\xC3\xBC"
                                 "cher.de"s,
                                 "http://h%41"s,
                                 "http://h,i"s,
                                 "http://h\\i"s,
                                 "http://h\\@i"s,
                                 "http://."s,
                                 "http://[:::]"s,
                                 "http://[::1"s,
                                 "http://[::1]x"s,
                                 "http://[]"s,
                                 "http://[h]"s,
                                 "http://[1.2.3.4]"s,
                                 "http://::1"s,
                                 "http://[fe80::1%]"s,
                                 "http://[fe80::1%25a/b]"s,
                                 "http://h?x=1"s,
                                 "http://h/p?x"s,
                                 "http://h#f"s,
                                 "http://h/p#f"s,
                                 "http://"s + std::string(256, 'a')}) {
    const Result<Url> url = parse_url(bad);
    ASSERT_FALSE(url.ok()) << bad;
    EXPECT_EQ(url.error().code, Errc::request_refused);
    EXPECT_NE(url.error().message(), "request refused") << "says what is wrong";
  }
}

TEST(Url, OriginLeavesTheRest) {
  std::string_view rest;
  const Result<Url> url = parse_origin("https://h:81/a b?c#d", rest);
  ASSERT_TRUE(url.ok());
  EXPECT_EQ(rest, "/a b?c#d");
  EXPECT_EQ(url.value().prefix, "");
  ASSERT_TRUE(parse_origin("http://h?q", rest).ok());
  EXPECT_EQ(rest, "?q");
}

}  // namespace
}  // namespace peercore::wire::http
