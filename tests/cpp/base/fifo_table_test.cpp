#include "peercore/base/fifo_table.hpp"

#include <algorithm>
#include <random>
#include <vector>

#include "gtest/gtest.h"

namespace peercore {
namespace {

struct NumbersInLine : FifoTable<std::uint32_t> {
  using FifoTable::FifoTable;

  static std::uint32_t hash_of(std::uint32_t number) { return number / 2 * 0x9e3779b1U; }

  void add(std::uint32_t number) { push(hash_of(number), number); }
  [[nodiscard]] Entry* entry_of(std::uint32_t number) const {
    return find(hash_of(number), [number](std::uint32_t value) { return value == number; });
  }
  [[nodiscard]] std::vector<std::uint32_t> all() const {
    std::vector<std::uint32_t> numbers;
    each([&](std::uint32_t number) { numbers.push_back(number); });
    return numbers;
  }
};

TEST(FifoTable, AgreesWithAList) {
  std::mt19937 random{2};  // NOLINT(cert-msc32-c,cert-msc51-cpp): the same each time
  NumbersInLine table;
  std::vector<std::uint32_t> list;
  for (int step = 0; step < 20'000; ++step) {
    const auto number = static_cast<std::uint32_t>(random() % (step < 1000 ? 3 : 300));
    auto* const entry = table.entry_of(number);
    ASSERT_EQ(entry != nullptr, std::erase(list, number) == 1) << step;
    if (entry != nullptr) {
      table.erase(*entry);
    } else {
      table.add(number);
      list.push_back(number);
    }
    ASSERT_EQ(table.all(), list) << step;
    ASSERT_TRUE(list.empty() || (table.oldest().value == list.front() && table.newest().value == list.back()));
  }
}

TEST(FifoTable, NumbersGoRound) {
  for (const std::uint32_t first : {0x7ffffff0U, 0xfffffff0U, 0U}) {
    NumbersInLine table(first);
    for (std::uint32_t number = 0; number < 100; ++number) {  // four at most: the ring stays the one that it is
      table.add(number);
      table.add(1000);
      table.erase(table.newest());
      if (number >= 2) {
        table.erase(table.oldest());
      }
      for (std::uint32_t other = 0; other < 100; ++other) {
        ASSERT_EQ(table.entry_of(other) != nullptr, other == number || other + 1 == number) << number;
      }
    }
    EXPECT_EQ(table.capacity(), 4U);
  }
}

TEST(FifoTable, WhatIsErasedBehindAnOldEntryTakesNoRoom) {
  NumbersInLine table;
  table.add(0);
  table.add(1);
  for (std::uint32_t number = 2; number <= 100'000; ++number) {
    table.add(number);
    table.erase(*table.entry_of(number - 1));
    ASSERT_LT(table.capacity(), 100U);
  }
  EXPECT_EQ(table.all(), (std::vector<std::uint32_t>{0, 100'000}));
}

}  // namespace
}  // namespace peercore
