#include "peercore/ratelimit/shared_table.hpp"

#include <gtest/gtest.h>

#include <array>
#include <cstring>
#include <random>
#include <string>
#include <vector>

#include "usual_config.hpp"

namespace peercore::ratelimit {
namespace {

using testing::kUsual;

bool always(std::span<std::byte> /*part*/) noexcept { return true; }
bool never(std::span<std::byte> /*part*/) noexcept { return false; }

SharedTable::Digest digest(std::uint64_t number) { return (number + 1) * 0x9E3779B97F4A7C15U; }

class Memory {
 public:
  explicit Memory(std::size_t capacity) : size_(SharedTable::bytes_for(capacity)), lines_(size_ / sizeof(Line) + 1) {}

  std::span<std::byte> bytes() { return std::as_writable_bytes(std::span(lines_)).first(size_); }
  Result<SharedTable> open(SharedTable::Reserve reserve = always) {
    return SharedTable::open(bytes(), {1, 2}, reserve, Rules{}, counters);
  }

  Counters counters;

 private:
  struct alignas(64) Line {
    std::array<std::byte, 64> bytes;
  };
  std::size_t size_;
  std::vector<Line> lines_;
};

TEST(SharedTable, DecidesAndEvictsAsTheEmbeddedTableDoesAlsoAcrossRepairs) {
  Memory memory(20);
  SharedTable shared = memory.open().value();
  BucketTable embedded({.max_buckets = 20}, Rules{});
  std::mt19937 random(1);  // NOLINT(cert-msc32-c,cert-msc51-cpp): a repeatable trace
  Seconds now{0.0};
  for (int step = 0; step < 20'000; ++step) {
    now += Seconds{static_cast<double>(random() % 100 + 1) / 1000.0};
    const std::uint64_t number = random() % 40;
    const std::string text = std::to_string(number);
    const KeyView key{text, digest(number), 1};
    const auto cost = static_cast<double>(random() % 6 + 1);
    const Decision expected = embedded.check(key, kUsual, now, cost).value();
    const Decision found = shared.check(digest(number), kUsual, now, cost);
    ASSERT_EQ(found.admitted, expected.admitted) << step;
    ASSERT_EQ(found.bucket.tokens, expected.bucket.tokens) << step;
    ASSERT_EQ(shared.size(), embedded.size());
    if (step % 97 == 0) {
      shared.repair();
    }
  }
  EXPECT_GT(memory.counters.evicted, 1000U);
  EXPECT_EQ(memory.counters.denied, embedded.counters().denied);
}

TEST(SharedTable, RepairCompletesAWriteThatWasCutShort) {
  constexpr std::size_t kRedoSlot = 52;
  constexpr std::size_t kFirstEntry = 128;
  Memory memory(4);
  SharedTable table = memory.open().value();
  ASSERT_TRUE(table.check(digest(1), kUsual, Seconds{1.0}, 3).admitted);
  std::memset(&memory.bytes()[kRedoSlot], 0, sizeof(SharedTable::Slot));
  std::memset(&memory.bytes()[kFirstEntry], 0xAB, memory.bytes().size() - kFirstEntry);
  table.repair();
  EXPECT_EQ(table.peek(digest(1)).value_or(Bucket()).tokens, 7.0);
  EXPECT_EQ(table.size(), 1U);
}

TEST(SharedTable, TheHighWordOfACountEndsWithItsWindowAlsoIfAWriterIgnoresIt) {
  constexpr std::size_t kWindowStart = 128 + 24;
  constexpr std::size_t kCountLow = 128 + 40;
  Memory memory(4);
  SharedTable table = memory.open().value();
  Bucket bucket(1.0, Seconds{1.0});
  bucket.request_count = (std::int64_t{3} << 32U) + 7;
  table.put(digest(1), bucket, kUsual, Seconds{1.0});
  table.repair();
  EXPECT_EQ(table.peek(digest(1)).value_or(Bucket()).request_count, bucket.request_count);
  std::uint32_t low = 0;
  std::memcpy(&low, &memory.bytes()[kCountLow], sizeof(low));
  EXPECT_EQ(low, 7U);

  const double next_window = 62.5;
  std::memcpy(&memory.bytes()[kWindowStart], &next_window, sizeof(next_window));
  EXPECT_EQ(table.peek(digest(1)).value_or(Bucket()).request_count, 7);
}

TEST(SharedTable, EvictsInsteadOfGrowingWhenMemoryIsOut) {
  Memory memory(5000);
  EXPECT_EQ(memory.open(never).error().code, Errc::out_of_memory);
  ASSERT_TRUE(memory.open().ok());
  SharedTable table = memory.open(never).value();
  for (std::uint64_t number = 0; number < 2000; ++number) {
    ASSERT_TRUE(table.check(digest(number), kUsual, Seconds{0.0}, 1).admitted);
  }
  EXPECT_EQ(table.size(), 1024U);
}

TEST(SharedTable, ClearedBucketsDoNotComeBackWithARepair) {
  Memory memory(4);
  SharedTable table = memory.open().value();
  for (std::uint64_t number = 0; number < 3; ++number) {
    ASSERT_TRUE(table.check(digest(number), kUsual, Seconds{0.0}, 1).admitted);
  }
  EXPECT_TRUE(table.erase(digest(0)));
  table.repair();
  EXPECT_EQ(table.size(), 2U);
  table.clear();
  table.repair();
  EXPECT_EQ(table.size(), 0U);
}

}  // namespace
}  // namespace peercore::ratelimit
