#include "peercore/registry/sketch.hpp"

#include <algorithm>
#include <cstdint>
#include <limits>
#include <random>
#include <set>
#include <string>
#include <string_view>
#include <vector>

#include "gmock/gmock.h"
#include "gtest/gtest.h"
#include "peercore/crypto/base64.hpp"

namespace peercore::registry {
namespace {

using ::testing::ElementsAre;
using ::testing::IsEmpty;

using Fingerprints = std::vector<std::uint64_t>;

constexpr std::uint64_t kOne = 0x0123456789ABCDEF;
constexpr std::uint64_t kLargest = std::numeric_limits<std::uint64_t>::max();
// Their cells on level 0, from the table in docs/internals/formats/registry_gossip.md.
constexpr std::size_t kCellsOfOne[] = {13, 31, 39, 58};
constexpr std::uint32_t kCheckOfOne = 0x87CBFBFE;

Sketch sketch_of(const Fingerprints& fingerprints, std::size_t level = 0) {
  Sketch sketch(level);
  for (const std::uint64_t fingerprint : fingerprints) {
    sketch.add(fingerprint);
  }
  return sketch;
}

Fingerprints some(std::size_t number, std::mt19937_64& random) {
  Fingerprints fingerprints(number);
  std::generate(fingerprints.begin(), fingerprints.end(), [&] { return random() | 1U; });
  return fingerprints;
}

Fingerprints sorted(Fingerprints fingerprints) {
  std::sort(fingerprints.begin(), fingerprints.end());
  return fingerprints;
}

/// Text of a sketch of 64 cells, written by hand. Cells have to be set in their order.
class RawSketch {
 public:
  RawSketch& cell(std::size_t at, std::uint64_t count, std::uint32_t check, std::uint64_t sum) {
    zeros(at - next_);
    number(count);
    bytes_.append(reinterpret_cast<const char*>(&check), sizeof(check));
    bytes_.append(reinterpret_cast<const char*>(&sum), sizeof(sum));
    next_ = at + 1;
    return *this;
  }
  RawSketch& zeros(std::size_t run) {
    if (run > 0) {
      number(0);
      number(run - 1);
      next_ += run;
    }
    return *this;
  }
  RawSketch& raw(std::string_view bytes) {
    bytes_ += bytes;
    return *this;
  }
  [[nodiscard]] std::string text() {
    zeros(Sketch::kSizes[0] - next_);
    return crypto::base64_encode(bytes_);
  }

 private:
  void number(std::uint64_t value) {
    for (; value >= 0x80U; value >>= 7U) {
      bytes_ += static_cast<char>(value | 0x80U);
    }
    bytes_ += static_cast<char>(value);
  }
  std::string bytes_ = "\x10";
  std::size_t next_ = 0;
};

// ---- differences

TEST(Sketch, EqualSetsDifferInNothing) {
  for (std::size_t level = 0; level < Sketch::kLevels; ++level) {
    const auto found = sketch_of({1, kOne}, level).differences(sketch_of({kOne, 1}, level));
    ASSERT_TRUE(found);
    EXPECT_THAT(found->mine, IsEmpty());
    EXPECT_THAT(found->theirs, IsEmpty());
  }
}

TEST(Sketch, TellsWhichSideHasWhat) {
  const auto found = sketch_of({1, kOne, 7}).differences(sketch_of({kOne, kLargest}));
  ASSERT_TRUE(found);
  EXPECT_THAT(found->mine, ElementsAre(1U, 7U));
  EXPECT_THAT(found->theirs, ElementsAre(kLargest));
}

TEST(Sketch, ReadsTheDifferenceOfLargeSets) {
  std::mt19937_64 random(5);
  const Fingerprints shared = some(10'000, random);
  for (std::size_t level = 0; level < Sketch::kLevels; ++level) {
    const Fingerprints mine = some(Sketch::kSizes[level] / 8, random);
    const Fingerprints theirs = some(Sketch::kSizes[level] / 8, random);
    Sketch left = sketch_of(shared, level);
    Sketch right = left;
    std::for_each(mine.begin(), mine.end(), [&](std::uint64_t one) { left.add(one); });
    std::for_each(theirs.begin(), theirs.end(), [&](std::uint64_t one) { right.add(one); });
    const auto found = left.differences(right);
    ASSERT_TRUE(found) << level;
    EXPECT_EQ(found->mine, sorted(mine));
    EXPECT_EQ(found->theirs, sorted(theirs));
  }
}

TEST(Sketch, WhatIsRemovedWasNeverThere) {
  Sketch sketch = sketch_of({1, kOne, 7});
  sketch.remove(kOne);
  sketch.remove(1);
  EXPECT_EQ(sketch, sketch_of({7}));
  sketch.remove(7);
  EXPECT_EQ(sketch, Sketch(0));
}

TEST(Sketch, SizesDoNotMix) {
  EXPECT_FALSE(Sketch(0).differences(Sketch(1)));
  EXPECT_EQ(sketch_of({1}).estimate(sketch_of({}, 1)), 0U);
}

TEST(Sketch, SaysSoWhenThereAreTooMany) {
  std::mt19937_64 random(6);
  for (std::size_t level = 0; level < Sketch::kLevels; ++level) {
    EXPECT_FALSE(sketch_of(some(Sketch::kSizes[level] * 2, random), level).differences(Sketch(level)));
  }
}

// What the choice of four cells an element was made by. The seed is fixed, so this is no matter of luck.
TEST(Sketch, Reads20DifferencesNearlyAlwaysAnd40Mostly) {
  constexpr int kRuns = 2000;
  std::mt19937_64 random(7);
  const auto failures = [&](std::size_t differences) {
    int failed = 0;
    for (int run = 0; run < kRuns; ++run) {
      failed += sketch_of(some(differences, random)).differences(Sketch(0)) ? 0 : 1;
    }
    return failed;
  };
  EXPECT_LE(failures(10), kRuns * 3 / 1000);
  EXPECT_LE(failures(20), kRuns * 7 / 1000);
  EXPECT_LE(failures(30), kRuns * 14 / 1000);
  EXPECT_LE(failures(40), kRuns * 60 / 1000);
}

TEST(Sketch, EstimatesWhatItCannotRead) {
  std::mt19937_64 random(8);
  const Fingerprints shared = some(3000, random);
  for (const std::size_t differences : {100U, 300U, 1000U, 5000U}) {
    const Fingerprints only = some(differences, random);
    Sketch left = sketch_of(shared);
    Sketch right = left;
    for (std::size_t i = 0; i < only.size(); ++i) {
      (i % 3 == 0 ? left : right).add(only[i]);
    }
    const std::size_t estimate = left.estimate(right);
    EXPECT_GT(estimate, differences / 2);
    EXPECT_LT(estimate, differences * 2);
    EXPECT_EQ(left.estimate(right), right.estimate(left));
  }
  EXPECT_EQ(sketch_of(shared).estimate(sketch_of(shared)), 0U);
  EXPECT_EQ(sketch_of({1}).estimate(Sketch(0)), 1U);
}

// ---- text form

TEST(Sketch, TextIsWhatTheDocumentSays) {
  EXPECT_EQ(Sketch(0).encode(), "EAA/");
  EXPECT_EQ(Sketch(1).encode(), "EQD/Aw==");
  EXPECT_EQ(Sketch(2).encode(), "EgD/Hw==");
  EXPECT_EQ(sketch_of({kOne}).encode(),
            "EAAMAf77y4fvzauJZ0UjAQAQAf77y4fvzauJZ0UjAQAGAf77y4fvzauJZ0UjAQARAf77y4fvzauJZ0UjAQAE");
  EXPECT_EQ(sketch_of({kOne}, 1).encode(),
            "EQASAf77y4fvzauJZ0UjAQCMAQH++8uH782riWdFIwEAeAH++8uH782riWdFIwEA1gEB/vvLh+/Nq4lnRSMBAAs=");
  EXPECT_EQ(sketch_of({kOne}, 2).encode(),
            "EgC9AQH++8uH782riWdFIwEArQkB/vvLh+/Nq4lnRSMBAL8LAf77y4fvzauJZ0UjAQDgCAH++8uH782riWdFIwEAbg==");
  EXPECT_EQ(sketch_of({1, kOne, kLargest}).encode(),
            "EAELcrVk//////////8B/LxWtAEAAAAAAAAAAAoB/vvLh+/Nq4lnRSMBAAMB/LxWtAEAAAAAAAAAAAEBC3K1ZP//////////"
            "AAgB/vvLh+/Nq4lnRSMBAAYC9Yl+4xAyVHaYutz+AAMB/LxWtAEAAAAAAAAAAAsBC3K1ZP//////////AgJHnTPuzauJZ0UjAQAE");
}

TEST(Sketch, TextRoundTrip) {
  std::mt19937_64 random(9);
  for (std::size_t level = 0; level < Sketch::kLevels; ++level) {
    for (const std::size_t number : {0U, 1U, 60U, 700U, 20'000U}) {
      const Sketch sketch = sketch_of(some(number, random), level);
      const auto decoded = Sketch::decode(sketch.encode());
      ASSERT_TRUE(decoded) << level << ' ' << number;
      EXPECT_EQ(*decoded, sketch);
      EXPECT_EQ(decoded->level(), level);
    }
  }
}

TEST(Sketch, TextOfTenThousandElementsIsSmall) {
  std::mt19937_64 random(10);
  const Fingerprints fingerprints = some(10'000, random);
  EXPECT_LE(sketch_of(fingerprints).encode().size(), 1400U);
  EXPECT_LE(sketch_of(fingerprints, 1).encode().size(), 18U * 512U);
  EXPECT_LE(sketch_of(fingerprints, 2).encode().size(), 18U * 4096U);
}

TEST(Sketch, HandWrittenTextIsRead) {
  RawSketch raw;
  for (const std::size_t at : kCellsOfOne) {
    raw.cell(at, 1, kCheckOfOne, kOne);
  }
  EXPECT_EQ(Sketch::decode(raw.text()), sketch_of({kOne}));
}

TEST(Sketch, TextThatNoSketchHasIsRefused) {
  const auto refused = [](const std::string& bytes) { return !Sketch::decode(crypto::base64_encode(bytes)); };
  using namespace std::string_literals;
  EXPECT_FALSE(refused("\x10\x00\x3F"s));
  EXPECT_FALSE(Sketch::decode(""));
  EXPECT_FALSE(Sketch::decode("EAA")) << "no base64";
  EXPECT_FALSE(Sketch::decode("EAA/ ")) << "no base64";
  EXPECT_TRUE(refused("\x20\x00\x3F"s)) << "another version";
  EXPECT_TRUE(refused("\x13\x00\x3F"s)) << "another level";
  EXPECT_TRUE(refused("\x10"s)) << "no cells";
  EXPECT_TRUE(refused("\x10\x00"s)) << "run without its length";
  EXPECT_TRUE(refused("\x10\x00\x3E"s)) << "too few cells";
  EXPECT_TRUE(refused("\x10\x00\x40"s)) << "too many cells";
  EXPECT_TRUE(refused("\x10\x00\xFF\xFF\xFF\xFF\x07"s)) << "far too many cells";
  EXPECT_TRUE(refused("\x10\x00\xFF\xFF\xFF\xFF\xFF\xFF\xFF\xFF\xFF\x01"s)) << "longest number";
  EXPECT_TRUE(refused("\x10\x00\x3F\x00"s)) << "more behind the cells";
  EXPECT_TRUE(refused("\x10\x00\xBF\x00"s)) << "number longer than it has to be";
  EXPECT_TRUE(refused("\x10\x00\x1F\x00\x1F"s)) << "two runs in a row";
  EXPECT_TRUE(refused("\x10\x01\x00\x00\x00"s)) << "cell cut off";
}

TEST(Sketch, CountsThatNoSetHasAreRefused) {
  EXPECT_FALSE(Sketch::decode(RawSketch().cell(0, 1, 2, 3).text())) << "an element has a cell in each quarter";
  const auto with_counts = [](std::uint64_t count) {
    RawSketch raw;
    for (const std::size_t at : {0U, 16U, 32U, 48U}) {
      raw.cell(at, count, 2, 3);
    }
    return Sketch::decode(raw.text());
  };
  EXPECT_TRUE(with_counts(0x7FFFFFFF));
  EXPECT_FALSE(with_counts(0x80000000));
  EXPECT_FALSE(with_counts(0xFFFFFFFF));
}

TEST(Sketch, LargestTextIsReadAndALargerOneRefused) {
  std::string bytes = "\x10";
  for (std::size_t cell = 0; cell < 64; ++cell) {
    bytes += "\xFF\xFF\xFF\xFF\x07";
    bytes.append(12, '\xFF');
  }
  const auto sketch = Sketch::decode(crypto::base64_encode(bytes));
  ASSERT_TRUE(sketch);
  EXPECT_EQ(sketch->encode(), crypto::base64_encode(bytes));
  EXPECT_LE(sketch->encode().size(), 23U * 64U);
  EXPECT_FALSE(Sketch::decode(std::string(200'000, 'A')));
}

// ---- cells that were made to do harm

// One cell is right and three are not: taking the element out of all its cells puts it into three, for ever.
TEST(Sketch, CellsThatNeverEndAreGivenUp) {
  const auto hostile = Sketch::decode(RawSketch()
                                          .cell(kCellsOfOne[0], 1, kCheckOfOne, kOne)
                                          .cell(16, 1, kCheckOfOne, kOne)
                                          .cell(32, 1, kCheckOfOne, kOne)
                                          .cell(48, 1, kCheckOfOne, kOne)
                                          .text());
  ASSERT_TRUE(hostile);
  EXPECT_FALSE(Sketch(0).differences(*hostile));
  EXPECT_FALSE(hostile->differences(Sketch(0)));
  EXPECT_FALSE(hostile->differences(sketch_of({1, 2, 3})));
}

TEST(Sketch, AnElementThatIsThereMoreThanOnceIsNotRead) {
  for (const std::uint64_t times : {2U, 3U}) {
    RawSketch raw;
    for (const std::size_t at : kCellsOfOne) {
      raw.cell(at, times, times % 2 == 0 ? 0 : kCheckOfOne, times % 2 == 0 ? 0 : kOne);
    }
    const auto hostile = Sketch::decode(raw.text());
    ASSERT_TRUE(hostile);
    EXPECT_FALSE(Sketch(0).differences(*hostile)) << times;
    EXPECT_FALSE(hostile->differences(Sketch(0))) << times;
  }
}

TEST(Sketch, RandomCellsEndAndNameNothingTwice) {
  std::mt19937_64 random(11);
  for (int run = 0; run < 300; ++run) {
    Sketch mine = sketch_of(some(random() % 60, random));
    RawSketch raw;
    for (std::size_t at = 0; at < 64; ++at) {
      raw.cell(at, at % 16 == 0 ? 4 : 1, static_cast<std::uint32_t>(random()), random());
    }
    const auto hostile = Sketch::decode(raw.text());
    ASSERT_TRUE(hostile);
    const auto found = mine.differences(*hostile);
    if (found) {
      std::set<std::uint64_t> all(found->mine.begin(), found->mine.end());
      all.insert(found->theirs.begin(), found->theirs.end());
      EXPECT_EQ(all.size(), found->mine.size() + found->theirs.size());
      EXPECT_LE(all.size(), 64U);
    }
  }
}

}  // namespace
}  // namespace peercore::registry
