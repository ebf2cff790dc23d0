#include "peercore/wire/http/content_decoder.hpp"

#include <algorithm>
#include <cstddef>
#include <functional>
#include <optional>
#include <string>
#include <vector>

#include "gtest/gtest.h"
#include "wire/http/encoded.hpp"

namespace peercore::wire::http {
namespace {

struct Decoded {
  std::string body;
  std::optional<Errc> code;  // of the error that ended it

  bool operator==(const Decoded&) const = default;
};

// Decodes the body in parts of the given size.
Decoded decoded(std::string_view coding, std::string_view body, std::size_t part = SIZE_MAX,
                const DecoderLimits& limits = {}) {
  auto decoder = ContentDecoder::create(coding, limits);
  if (!decoder) {
    return {"", decoder.error().code};
  }
  Decoded result;
  while (!body.empty() && !result.code) {
    if (const auto fed = decoder.value()->feed(body.substr(0, part), result.body); !fed) {
      result.code = fed.error().code;
    }
    body.remove_prefix(std::min(part, body.size()));
  }
  if (const auto done = result.code ? Result<void>() : decoder.value()->finish(result.body); !done) {
    result.code = done.error().code;
  }
  return result;
}

struct Coding {
  const char* name;
  std::function<std::string(std::string_view)> encode;
};

const std::vector<Coding>& codings() {
  static const std::vector<Coding> all{{"gzip", gzipped},
                                       {"X-GZip", gzipped},
                                       {"deflate", with_zlib_header},
                                       {"Deflate", raw_deflated},
                                       {"zstd", [](std::string_view text) { return zstd_frame(text); }}};
  return all;
}

// Compresses somewhat, and differs from place to place.
std::string sample(std::size_t size) {
  std::string text;
  while (text.size() < size) {
    text += R"({"id":)" + std::to_string(text.size() * 2654435761U) + R"(,"name":"peer"},)";
  }
  text.resize(size);
  return text;
}

TEST(ContentDecoder, BytesInNoCodingPass) {
  for (const std::string_view coding : {"", "identity", "Identity, identity", " , "}) {
    EXPECT_EQ(decoded(coding, "abcd", 3), (Decoded{"abcd", {}}));
  }
}

TEST(ContentDecoder, EveryCodingInPartsOfAnySize) {
  for (const Coding& coding : codings()) {
    for (const std::size_t size : {0U, 1U, 100U, 100'000U}) {
      const std::string text = sample(size);
      const std::string body = coding.encode(text);
      for (const std::size_t part : {1U, 2U, 3U, 1000U, 1'000'000U}) {
        EXPECT_EQ(decoded(coding.name, body, part), (Decoded{text, {}})) << coding.name << " " << size << " " << part;
      }
    }
  }
}

TEST(ContentDecoder, ABodyWithoutAnyByteIsWhole) {
  for (const Coding& coding : codings()) {
    EXPECT_EQ(decoded(coding.name, ""), Decoded{});
  }
}

TEST(ContentDecoder, ABodyThatIsCutOffIsNoticed) {
  for (const Coding& coding : codings()) {
    const std::string body = coding.encode(sample(300));
    const std::size_t checksum = body.starts_with("\x1F\x8B") ? 8 : 0;
    for (std::size_t size = 1; size < body.size() - checksum; ++size) {
      EXPECT_EQ(decoded(coding.name, body.substr(0, size)).code, Errc::http_encoding) << coding.name << " " << size;
    }
  }
}

TEST(ContentDecoder, GzipWithAllItsContentMayEndOddly) {
  using namespace std::string_literals;
  const std::string whole = gzipped("text");
  const std::string flushed = whole.substr(0, 10) + "\0\4\0\xFB\xFFtext\0\0\0\xFF\xFF"s;  // two stored blocks
  for (const std::size_t part : {1U, 1'000U}) {
    for (const std::string& body : {whole + "\r\n", whole + "\0\0\0"s, whole + "x", whole.substr(0, whole.size() - 8),
                                    whole.substr(0, whole.size() - 1), flushed}) {
      EXPECT_EQ(decoded("gzip", body, part), (Decoded{"text", {}})) << body.size();
    }
    EXPECT_EQ(decoded("gzip", whole + whole.substr(0, 12), part).code, Errc::http_encoding);
    EXPECT_EQ(decoded("gzip", flushed + "\0"s, part).code, Errc::http_encoding);
  }
}

TEST(ContentDecoder, BytesOfAnotherKindAreRefused) {
  for (const Coding& coding : codings()) {
    EXPECT_EQ(decoded(coding.name, "\xFFplain text").code, Errc::http_encoding) << coding.name;
    for (const std::size_t part : {1U, 1'000U}) {
      EXPECT_EQ(decoded(coding.name, coding.encode("text") + "more", part).code, Errc::http_encoding) << coding.name;
    }
  }
  EXPECT_EQ(decoded("gzip", with_zlib_header("text")).code, Errc::http_encoding);
  EXPECT_EQ(decoded("deflate", gzipped("text")).code, Errc::http_encoding);
}

TEST(ContentDecoder, ADamagedBodyIsNoticed) {
  const std::string text = sample(300);
  for (const auto& [name, body] : {std::pair{"gzip", gzipped(text)}, std::pair{"deflate", with_zlib_header(text)}}) {
    std::string damaged = body;
    damaged[damaged.size() - (std::string_view(name) == "gzip" ? 8 : 4)] ^= 1;  // of the checksum
    EXPECT_EQ(decoded(name, damaged).code, Errc::http_encoding);
  }
}

TEST(ContentDecoder, MembersAndFramesFollowEachOther) {
  for (const std::size_t part : {1U, 7U, 1'000U}) {
    EXPECT_EQ(decoded("gzip", gzipped("one ") + gzipped("") + gzipped("two"), part), (Decoded{"one two", {}}));
    EXPECT_EQ(decoded("zstd", zstd_frame("one ") + zstd_frame("") + zstd_frame("two"), part), (Decoded{"one two", {}}));
  }
  EXPECT_EQ(decoded("deflate", with_zlib_header("one") + with_zlib_header("two")), (Decoded{"onetwo", {}}));
}

TEST(ContentDecoder, SeveralCodingsAreUndoneFromTheLast) {
  const std::string text = sample(50'000);
  const std::string body = zstd_frame(gzipped(with_zlib_header(text)));
  for (const std::size_t part : {1U, 1000U, 1'000'000U}) {
    EXPECT_EQ(decoded("deflate, gzip,identity, zstd", body, part), (Decoded{text, {}}));
  }
  EXPECT_EQ(decoded("zstd, gzip, deflate", body).code, Errc::http_encoding);
  EXPECT_EQ(decoded("deflate, gzip, zstd", zstd_frame(gzipped("x"))).code, Errc::http_encoding);
  const std::string inner = gzipped(text);
  EXPECT_EQ(decoded("gzip, zstd", zstd_frame(inner.substr(0, inner.size() / 2))).code, Errc::http_encoding);
}

TEST(ContentDecoder, OnlyKnownCodingsAndNotTooMany) {
  EXPECT_EQ(decoded("br", "x").code, Errc::http_encoding);
  EXPECT_EQ(decoded("gzip, br", "x").code, Errc::http_encoding);
  EXPECT_EQ(decoded("gzip, gzip, gzip", gzipped(gzipped(gzipped("x")))), (Decoded{"x", {}}));
  EXPECT_EQ(decoded("gzip, gzip, gzip, gzip", "x").code, Errc::http_too_large);
  EXPECT_TRUE(ContentDecoder::supports(""));
  EXPECT_TRUE(ContentDecoder::supports("GZIP , zstd, deflate, identity, x-gzip"));
  EXPECT_FALSE(ContentDecoder::supports("br"));
  EXPECT_FALSE(ContentDecoder::supports("gzip, utf-8"));
}

// ---- limits

TEST(ContentDecoder, OutputIsBounded) {
  DecoderLimits limits;
  limits.output_bytes = 10'000;
  for (const Coding& coding : codings()) {
    EXPECT_EQ(decoded(coding.name, coding.encode(sample(10'000)), 100, limits).code, std::nullopt) << coding.name;
    const Decoded beyond = decoded(coding.name, coding.encode(sample(1'000'000)), 1'000'000, limits);
    EXPECT_EQ(beyond.code, Errc::http_too_large) << coding.name;
    EXPECT_LE(beyond.body.size(), limits.output_bytes) << coding.name;
  }
  EXPECT_EQ(decoded("", std::string(10'000, 'x'), 999, limits).code, std::nullopt);
  EXPECT_EQ(decoded("", std::string(10'001, 'x'), 999, limits).code, Errc::http_too_large);
}

TEST(ContentDecoder, WhatWaitsToBeTakenIsBounded) {
  DecoderLimits limits;
  limits.untaken_bytes = 10'000;
  for (const Coding& coding : codings()) {
    EXPECT_EQ(decoded(coding.name, coding.encode(sample(10'001)), 100, limits).code, Errc::http_too_large);
  }
  auto decoder = ContentDecoder::create("gzip", limits);
  ASSERT_TRUE(decoder);
  for (int part = 0; part < 3; ++part) {
    std::string taken;
    EXPECT_TRUE(decoder.value()->feed(gzipped(sample(10'000)), taken));
    EXPECT_EQ(taken, sample(10'000));
  }
}

TEST(ContentDecoder, AnyRatioIsFineWithinTheBound) {
  const std::string zeros(4'000'000, '\0');
  for (const Coding& coding : codings()) {
    EXPECT_EQ(decoded(coding.name, coding.encode(zeros)).body.size(), zeros.size()) << coding.name;
  }
}

TEST(ContentDecoder, ABombInsideAnotherCodingIsNoticed) {
  DecoderLimits limits;
  limits.output_bytes = 10'000;
  const std::string inner = gzipped(std::string(1'000'000, '\0'));
  EXPECT_EQ(decoded("gzip, gzip", gzipped(inner), 1'000, limits).code, Errc::http_too_large);
  EXPECT_EQ(decoded("deflate, gzip", gzipped(std::string(100'000, '\0')), 1'000, limits).code, Errc::http_too_large);
}

TEST(ContentDecoder, HoldingGzipBackChangesNoOutcome) {
  const std::string text = std::string(3000, 'a') + "and its end";
  const std::string member = gzipped(text);
  std::string damaged = member;
  damaged[damaged.size() - 6] ^= 1;  // the checksum
  std::string misdeclared = member;
  misdeclared.back() = '\x7f';
  const std::vector<std::string> bodies{
      member,  member + member,     member + "\r\n", member.substr(0, member.size() - 8),
      damaged, misdeclared,         gzipped(""),     member.substr(0, 20),
      "x",     gzipped(text + text)};
  for (const std::string& body : bodies) {
    const Decoded expected = decoded("gzip", body, SIZE_MAX, {.output_bytes = 7000});
    for (const std::size_t held_bytes : {std::size_t{15}, std::size_t{1000}}) {
      const Decoded held = decoded("gzip", body, 7, {.output_bytes = 7000, .held_bytes = held_bytes});
      EXPECT_EQ(held.code, expected.code);
      EXPECT_TRUE(held.code || held.body == expected.body);
    }
  }
  EXPECT_EQ(decoded("gzip", member, 7, {.output_bytes = 3000, .held_bytes = 1000}).code, Errc::http_too_large);
  EXPECT_EQ(decoded("gzip, gzip", gzipped(member), 7, {.held_bytes = 1000}).body, text);
}

TEST(ContentDecoder, WindowsAreBounded) {
  const std::string text = sample(100);
  EXPECT_EQ(decoded("zstd", zstd_frame(text, 23)), (Decoded{text, {}}));
  EXPECT_EQ(decoded("zstd", zstd_frame(text, 24)).code, Errc::http_too_large);
}

}  // namespace
}  // namespace peercore::wire::http
