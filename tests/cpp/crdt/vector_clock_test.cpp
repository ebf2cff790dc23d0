#include "peercore/crdt/vector_clock.hpp"

#include <algorithm>
#include <limits>
#include <string>

#include "crdt/entry_values.hpp"
#include "gtest/gtest.h"

namespace peercore::crdt {
namespace {

using testing::ClockBytes;
using testing::Counts;
using testing::counts_of;
using testing::RandomValues;

Causality compare_counts(const Counts& a, const Counts& b) {
  return compare(ClockBytes(a).view(), ClockBytes(b).view());
}

// Reads bytes as a clock; its size is what an iteration finds.
Counts read(const std::string& bytes) { return counts_of(ClockView(bytes, 0)); }

TEST(VectorClock, ComparesByWhatEachHasSeen) {
  EXPECT_EQ(compare_counts({}, {}), Causality::equal);
  EXPECT_EQ(compare_counts({{"a", 1}}, {{"a", 1}}), Causality::equal);
  EXPECT_EQ(compare_counts({}, {{"a", 1}}), Causality::before);
  EXPECT_EQ(compare_counts({{"a", 2}}, {{"a", 1}}), Causality::after);
  EXPECT_EQ(compare_counts({{"a", 1}, {"c", 1}}, {{"a", 1}, {"b", 1}, {"c", 1}}), Causality::before);
  EXPECT_EQ(compare_counts({{"a", 1}}, {{"b", 1}}), Causality::concurrent);
  EXPECT_EQ(compare_counts({{"a", 2}, {"b", 1}}, {{"a", 1}, {"b", 2}}), Causality::concurrent);
}

// A node with no events is a node that is not there.
TEST(VectorClock, ZeroIsAbsent) {
  const ClockBytes clock({{"a", 1}, {"b", 2}});
  EXPECT_EQ(read(with_count(clock.view(), "a", 0)), (Counts{{"b", 2}}));
  EXPECT_EQ(read(with_count(clock.view(), "c", 0)), (Counts{{"a", 1}, {"b", 2}}));
  EXPECT_EQ(with_count({}, "a", 0), "");
  EXPECT_EQ(clock.view().count_of("c"), 0);
}

TEST(VectorClock, SetsOneNodesCount) {
  const ClockBytes clock({{"b", 2}});
  EXPECT_EQ(read(with_count(clock.view(), "b", 3)), (Counts{{"b", 3}}));
  EXPECT_EQ(read(with_count(clock.view(), "a", 1)), (Counts{{"a", 1}, {"b", 2}}));
  EXPECT_EQ(read(with_count(clock.view(), "c", 1)), (Counts{{"b", 2}, {"c", 1}}));
  EXPECT_EQ(read(with_count({}, "", 1)), (Counts{{"", 1}}));
}

TEST(VectorClock, SumSaturates) {
  constexpr std::int64_t kLimit = std::numeric_limits<std::int64_t>::max();
  EXPECT_EQ(ClockView().sum(), 0);
  EXPECT_EQ(ClockBytes({{"a", 5}, {"b", 7}}).view().sum(), 12);
  EXPECT_EQ(ClockBytes({{"a", kLimit}, {"b", 1}, {"c", kLimit}}).view().sum(), kLimit);
}

class AgainstAMap : public ::testing::TestWithParam<unsigned> {};

TEST_P(AgainstAMap, EveryOperationAgrees) {
  SCOPED_TRACE(::testing::Message() << "seed " << GetParam());
  RandomValues random(GetParam());
  for (int step = 0; step < 2000; ++step) {
    const Counts a = random.clock();
    const Counts b = random.clock();
    const ClockBytes left(a);
    const ClockBytes right(b);
    ASSERT_EQ(counts_of(left.view()), a);
    ASSERT_EQ(left.view().size(), a.size());
    ASSERT_EQ(left.view() == right.view(), a == b);

    bool is_before = false;
    bool is_after = false;
    for (const char* node : {"", "a", "node-\xc3\xa9", "other"}) {
      const std::int64_t in_a = a.contains(node) ? a.at(node) : 0;
      const std::int64_t in_b = b.contains(node) ? b.at(node) : 0;
      ASSERT_EQ(left.view().count_of(node), in_a);
      is_before = is_before || in_a < in_b;
      is_after = is_after || in_a > in_b;
    }
    const Causality one_way = is_after ? Causality::after : Causality::equal;
    const Causality expected = is_before ? (is_after ? Causality::concurrent : Causality::before) : one_way;
    ASSERT_EQ(compare(left.view(), right.view()), expected);

    const std::string node = random.one_of({"", "a", "b", "zz"});
    Counts changed = a;
    changed[node] = random.one_of<std::int64_t>({0, 1, 9});
    ASSERT_EQ(with_count(left.view(), node, changed[node]), ClockBytes(changed).view().bytes());
  }
}

INSTANTIATE_TEST_SUITE_P(Seeds, AgainstAMap, ::testing::Range(1U, 9U));

}  // namespace
}  // namespace peercore::crdt
