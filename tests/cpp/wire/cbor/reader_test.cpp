#include "peercore/wire/cbor/reader.hpp"

#include <string>
#include <string_view>

#include "gtest/gtest.h"
#include "peercore/base/hex.hpp"
#include "wire/cbor/encodings.hpp"
#include "wire/cbor/hex.hpp"

namespace peercore::wire::cbor {
namespace {

// What the reader makes of the bytes, as hexadecimal digits of their deterministic encoding, or the flaw it finds.
std::string read(std::string_view hex, const Limits& limits = {}) {
  const std::string bytes = from_hex(hex);
  Encodings values;
  Reader<Encodings> reader(bytes, values, limits);
  Encodings::Made* const value = reader.document();
  if (value == nullptr) {
    EXPECT_EQ(values.open(), 0U) << "what was made is given back";
    return reader.finding().message();
  }
  const std::string again = values.take(value);
  EXPECT_EQ(values.open(), 0U);
  return to_hex(again);
}

TEST(CborReader, ReadsWhatIsDeterministicAsItIs) {
  for (const std::string_view hex : {"00",
                                     "17",
                                     "1818",
                                     "1903e8",
                                     "1a000f4240",
                                     "1bffffffffffffffff",
                                     "20",
                                     "3bffffffffffffffff",
                                     "f4",
                                     "f5",
                                     "f6",
                                     "f93c00",
                                     "fa47c35000",
                                     "fb3ff199999999999a",
                                     "f97e00",
                                     "c249010000000000000000",
                                     "c349010000000000000000",
                                     "40",
                                     "4401020304",
                                     "60",
                                     "62c3bc",
                                     "64f0908591",
                                     "80",
                                     "8301820203820405",
                                     "a0",
                                     "a201020304",
                                     "a26161016162820203",
                                     "d9010280",
                                     "d9010283010203"}) {
    EXPECT_EQ(read(hex), hex);
  }
}

TEST(CborReader, ReadsOtherEncodingsOfTheSame) {
  EXPECT_EQ(read("1800"), "00");
  EXPECT_EQ(read("1b0000000000000001"), "01");
  EXPECT_EQ(read("79000161"), "6161");
  EXPECT_EQ(read("fb3ff0000000000000"), "f93c00");
  EXPECT_EQ(read("a2616202616101"), "a2616101616202") << "keys in another order";
  EXPECT_EQ(read("c2420001"), "01");
  EXPECT_EQ(read("c240"), "00");
}

TEST(CborReader, Times) {
  const std::string epoch = read("c100");
  EXPECT_EQ(epoch, to_hex("\xC0\x78\x19"
                          "1970-01-01T00:00:00+00:00"));
  EXPECT_EQ(read("c074313937302d30312d30315430303a30303a30305a"), epoch);
  EXPECT_EQ(read("c1f90000"), epoch);
  EXPECT_EQ(read("c120"), to_hex("\xC0\x78\x19"
                                 "1969-12-31T23:59:59+00:00"));
  EXPECT_EQ(read("c073313937302d30312d30315430303a30303a3030"),
            "byte 0: no date and time from year 1 to 9999 with an offset");
  EXPECT_EQ(read("c1f97e00"), "byte 0: no date and time from year 1 to 9999 with an offset");
  EXPECT_EQ(read("c11bffffffffffffffff"), "byte 0: no date and time from year 1 to 9999 with an offset");
}

TEST(CborReader, SaysWhatIsWrongAndWhere) {
  EXPECT_EQ(read(""), "byte 0: the declared length exceeds the remaining input");
  EXPECT_EQ(read("18"), "byte 0: the declared length exceeds the remaining input");
  EXPECT_EQ(read("1b01020304050607"), "byte 0: the declared length exceeds the remaining input");
  EXPECT_EQ(read("820162c3"), "byte 2: the declared length exceeds the remaining input");
  EXPECT_EQ(read("8201"), "byte 2: the declared length exceeds the remaining input");
  EXPECT_EQ(read("a16161"), "byte 3: the declared length exceeds the remaining input");
  EXPECT_EQ(read("c2"), "byte 0: the declared length exceeds the remaining input");
  EXPECT_EQ(read("c24201"), "byte 1: the declared length exceeds the remaining input");
  EXPECT_EQ(read("0000"), "byte 1: more bytes follow the value");
  EXPECT_EQ(read("811c"), "byte 1: reserved initial byte");
  EXPECT_EQ(read("f818"), "byte 0: reserved initial byte");
  EXPECT_EQ(read("9fff"), "byte 0: indefinite lengths are not accepted");
  EXPECT_EQ(read("5f4101ff"), "byte 0: indefinite lengths are not accepted");
  EXPECT_EQ(read("ff"), "byte 0: indefinite lengths are not accepted");
  EXPECT_EQ(read("62c328"), "byte 0: the text is not valid UTF-8");
  EXPECT_EQ(read("a163eda08000"), "byte 1: the text is not valid UTF-8") << "a surrogate";
  EXPECT_EQ(read("a2616101616102"), "byte 0: two keys of the map, or items of the set, are equal");
  EXPECT_EQ(read("a201011801f6"), "byte 0: two keys of the map, or items of the set, are equal");
  EXPECT_EQ(read("d90102820101"), "byte 3: two keys of the map, or items of the set, are equal");
  EXPECT_EQ(read("a1a000"), "byte 1: a map cannot be a key or in a set");
  EXPECT_EQ(read("a181a000"), "byte 2: a map cannot be a key or in a set");
  EXPECT_EQ(read("f7"), "byte 0: simple value 23 is not accepted");
  EXPECT_EQ(read("f8ff"), "byte 0: simple value 255 is not accepted");
  EXPECT_EQ(read("d82001"), "byte 0: tag 32 is not accepted");
  EXPECT_EQ(read("c001"), "byte 0: tag 0 does not belong to this kind of item");
  EXPECT_EQ(read("c26161"), "byte 0: tag 2 does not belong to this kind of item");
  EXPECT_EQ(read("d9010201"), "byte 0: tag 258 does not belong to this kind of item");
}

TEST(CborReader, HandsOverTheTagsThatTheCallerKnows) {
  EXPECT_EQ(read("c48221190096"), "c482211896");
  EXPECT_EQ(read("c48221"), "byte 3: the declared length exceeds the remaining input");
  EXPECT_EQ(read("c4c4c4c400", {3, 100}), "byte 3: nested deeper than 3 levels");
}

TEST(CborReader, DepthIsBounded) {
  const Limits limits{3, 100};
  EXPECT_EQ(read("81818100", limits), "81818100");
  EXPECT_EQ(read("8181818100", limits), "byte 3: nested deeper than 3 levels");
  EXPECT_EQ(read("81a101d90102818000", limits), "byte 7: nested deeper than 3 levels");
  std::string deep;
  for (int i = 0; i < 100'000; ++i) {
    deep += "81";
  }
  EXPECT_EQ(read(deep), "byte 256: nested deeper than 256 levels");
}

TEST(CborReader, ItemsAreBounded) {
  const Limits limits{10, 4};
  EXPECT_EQ(read("840102030480", {10, 4}), "byte 5: more bytes follow the value");
  EXPECT_EQ(read("8401020304", limits), "8401020304");
  EXPECT_EQ(read("850102030405", limits), "byte 0: more than 4 items");
  EXPECT_EQ(read("82820102820304", limits), "byte 4: more than 4 items");
  EXPECT_EQ(read("a3010102020303", limits), "byte 0: more than 4 items");
}

// Each of the arrays claims all the bytes that follow it.
TEST(CborReader, CountsAreNotBelievedTwice) {
  std::string bytes;
  for (int i = 0; i < 200; ++i) {
    bytes += from_hex("9a00001000");
  }
  bytes.append(0x1000, '\0');
  Encodings values;
  Reader<Encodings> reader(bytes, values);
  EXPECT_EQ(reader.document(), nullptr);
  EXPECT_EQ(reader.finding().flaw, Flaw::truncated);
  EXPECT_LE(values.announced(), bytes.size());
  EXPECT_EQ(read("9bffffffffffffffff00"), "byte 0: the declared length exceeds the remaining input");
  EXPECT_EQ(read("bb800000000000000000"), "byte 0: the declared length exceeds the remaining input");
  EXPECT_EQ(read("5bffffffffffffffff00"), "byte 0: the declared length exceeds the remaining input");
}

}  // namespace
}  // namespace peercore::wire::cbor
