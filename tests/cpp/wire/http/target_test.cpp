#include "peercore/wire/http/target.hpp"

#include <string>
#include <vector>

#include "gtest/gtest.h"

namespace peercore::wire::http {
namespace {

std::string target(std::string_view base, std::string_view path, const std::vector<QueryParameter>& parameters = {}) {
  const Result<std::string> made = request_target(parse_url(base).value(), path, parameters);
  return made.ok() ? made.value() : made.error().message();
}

// tests/python/wire/test_http_targets.py compares many more with yarl.
TEST(Target, PathsFollowThePrefix) {
  EXPECT_EQ(target("http://h", ""), "/");
  EXPECT_EQ(target("http://h", "/"), "/");
  EXPECT_EQ(target("http://h", "a"), "/a");
  EXPECT_EQ(target("http://h/api/", "/a"), "/api/a");
  EXPECT_EQ(target("http://h/api", "a"), "/api/a");
  EXPECT_EQ(target("http://h/api", ""), "/api");
  EXPECT_EQ(target("http://h", "?x=1"), "/?x=1");
  EXPECT_EQ(target("http://h/api", "?x=1"), "/api?x=1");
  EXPECT_EQ(target("http://h", "//other/x"), "//other/x");
}

TEST(Target, WhatMayNotStandInAUrlIsQuoted) {
  EXPECT_EQ(target("http://h", "/a b\"<>\\^`{|}\xC3\xA9\x7F\x01"), "/a%20b%22%3C%3E%5C%5E%60%7B%7C%7D%C3%A9%7F%01");
  EXPECT_EQ(target("http://h", "/a-b.c_d~e!$&'()*+,;=:@/"), "/a-b.c_d~e!$&'()*+,;=:@/");
  EXPECT_EQ(target("http://h", "/a?b c=d+e/?:@&\"[]"), "/a?b+c=d+e/?:@&%22%5B%5D");
  EXPECT_EQ(target("http://h", "/a#b?c"), "/a");
  EXPECT_EQ(target("http://h", "/a?"), "/a");
  EXPECT_EQ(target("http://h", "/a?#f"), "/a");
}

TEST(Target, EscapesAreKeptAndStrayPercentSignsQuoted) {
  EXPECT_EQ(target("http://h", "/%41%7e%2f%2b%20%c3%A9"), "/A~%2F%2B%20%C3%A9");
  EXPECT_EQ(target("http://h", "/%"), "/%25");
  EXPECT_EQ(target("http://h", "/%4"), "/%254");
  EXPECT_EQ(target("http://h", "/%zz%%41"), "/%25zz%25A");
  EXPECT_EQ(target("http://h", "/?%3d%26%2B%3B%41%20"), "/?%3D%26%2B%3BA%20");
  EXPECT_EQ(target("http://h", "/%0d%0aX:%20y"), "/%0D%0AX:%20y");
}

TEST(Target, DotSegmentsAreResolved) {
  EXPECT_EQ(target("http://h", "/a/./b/../c"), "/a/c");
  EXPECT_EQ(target("http://h", "/../../a"), "/a");
  EXPECT_EQ(target("http://h", "/a/.."), "/");
  EXPECT_EQ(target("http://h", "/a/b/."), "/a/b/");
  EXPECT_EQ(target("http://h", "/a%2e/%2E%2e/b"), "/b");
  EXPECT_EQ(target("http://h", "/.a/..b"), "/.a/..b");
  EXPECT_EQ(target("http://h", "/a?b/../c"), "/a?b/../c");
}

TEST(Target, ParametersComeAfterTheQuery) {
  EXPECT_EQ(target("http://h", "/a", {{"b c", "d+e&f=%g;\xC3\xA9"}, {"b c", ""}}),
            "/a?b+c=d%2Be%26f%3D%25g%3B%C3%A9&b+c=");
  EXPECT_EQ(target("http://h", "/a?x=1", {{"y", "2"}}), "/a?x=1&y=2");
  EXPECT_EQ(target("http://h", "/a?x=1&", {{"y", "2"}}), "/a?x=1&y=2");
  EXPECT_EQ(target("http://h", "/a?", {{"y", "?/:@"}}), "/a?y=?/:@");
  EXPECT_EQ(target("http://h", "/a#f", {{"y", "2"}}), "/a?y=2");
  const Url url = parse_url("http://h").value();
  EXPECT_EQ(request_target(url, "/a", "b=%41 c;+").value(), "/a?b=%2541+c;+");
  EXPECT_EQ(request_target(url, "/a?x", "b").value(), "/a?x&b");
  EXPECT_EQ(request_target(url, "/a", std::string_view()).value(), "/a");
}

TEST(Target, APostKeepsItsUrlAsWrittenAndAppendsThePath) {
  EXPECT_EQ(post_target("", ""), "/");
  EXPECT_EQ(post_target("?a=%2f", ""), "/?a=%2f");
  EXPECT_EQ(post_target("/hook/?#top", ""), "/hook/?");
  EXPECT_EQ(post_target("", "run"), "/run");
  EXPECT_EQ(post_target("/api//?a=1", "/run/?b=2#top"), "/api/run/?a=1&b=2");
  EXPECT_EQ(post_target("/api/", "?b=2"), "/api/?b=2");
}

TEST(Target, APostsPathChangesNeitherTheHostNorTheHeaders) {
  EXPECT_EQ(post_target("", "@other"), "/@other");
  EXPECT_EQ(post_target("", "http://other/"), "/http://other/");
  EXPECT_EQ(post_target("", "/ \r\n\x7f\xc3\xa9?\t"), "/%20%0D%0A%7F%C3%A9?%09");
}

TEST(Target, LineBreaksAreRefused) {
  const Url url = parse_url("http://h").value();
  for (const std::string_view path : {"/a\r\nX: y", "/a\n", "/a\rb", "/a\tb", "/a?b\n", "/a#\n"}) {
    ASSERT_FALSE(request_target(url, path).ok()) << path;
    EXPECT_EQ(request_target(url, path).error().code, Errc::request_refused);
  }
}

// ---- redirects

std::string redirected(std::string_view location, std::string_view base = "http://h:81/p",
                       std::string_view from = "/p/a/b?q") {
  const Result<Redirect> to = resolve_redirect(parse_url(base).value(), from, location);
  if (!to.ok()) {
    EXPECT_EQ(to.error().code, Errc::http_malformed);
    return "";
  }
  const Url& url = to.value().url;
  EXPECT_EQ(url.prefix, "");
  return url.scheme + "://" + url.host_header + to.value().target;
}

TEST(Redirect, RelativeLocations) {
  EXPECT_EQ(redirected("/x?y#z"), "http://h:81/x?y");
  EXPECT_EQ(redirected("c"), "http://h:81/p/a/c");
  EXPECT_EQ(redirected("../c"), "http://h:81/p/c");
  EXPECT_EQ(redirected("../../../../c"), "http://h:81/c");
  EXPECT_EQ(redirected("?x"), "http://h:81/p/a/b?x");
  EXPECT_EQ(redirected("#f"), "http://h:81/p/a/b?q");
  EXPECT_EQ(redirected("c d\xC3\xA9"), "http://h:81/p/a/c%20d%C3%A9");
  EXPECT_EQ(redirected("/a:b"), "http://h:81/a:b");
  EXPECT_EQ(redirected("http:/x"), "http://h:81/x");
}

TEST(Redirect, AbsoluteLocations) {
  EXPECT_EQ(redirected("http://i"), "http://i/");
  EXPECT_EQ(redirected("https://i:82?x"), "https://i:82/?x");
  EXPECT_EQ(redirected("//i/x"), "http://i/x");
  EXPECT_EQ(redirected("//i/x", "https://h"), "https://i/x");
  EXPECT_EQ(redirected("http://i/../x"), "http://i/x");
}

TEST(Redirect, OtherThingsAreRefused) {
  for (const std::string_view bad : {"ftp://h/", "javascript:x", "https:x", "https:/x", "http://", "//",
                                     "http+unix://s/", "/a\tb", "http://h:0/", "mailto:a@b", "a:b"}) {
    EXPECT_EQ(redirected(bad), "") << bad;
  }
}

}  // namespace
}  // namespace peercore::wire::http
