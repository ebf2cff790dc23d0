#include "peercore/node/address_book.hpp"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <string>
#include <vector>

namespace peercore::node {
namespace {

Endpoint endpoint_at(const char* text) { return Endpoint::parse_any(text).value(); }

TEST(AddressBookTest, TriesAddedByRankThenLearnedInTheirOrderThenStartsOver) {
  AddressBook book;
  book.set(AddressBook::Origin::hint, {endpoint_at("memory://hint")});
  book.set(AddressBook::Origin::found,
           {endpoint_at("relay://found:1"), endpoint_at("ws://found"), endpoint_at("tcp://f:1")});
  book.set(AddressBook::Origin::added, {endpoint_at("nats://added"), endpoint_at("pipe://added")});
  std::vector<std::string> tried;
  while (tried.size() < 7) {
    const Endpoint next = book.next().value_or(Endpoint{});
    tried.push_back(next.text());
    book.on_failed(next, Seconds{0});
  }
  EXPECT_THAT(tried, ::testing::ElementsAre("pipe://added", "nats://added", "ws://found", "tcp://f:1",
                                            "relay://found:1", "memory://hint", "pipe://added"));
}

TEST(AddressBookTest, RanksTheSchemes) {
  EXPECT_LT(rank_of("tcp"), rank_of("quic"));
  EXPECT_LT(rank_of("quic"), rank_of("ws"));
  EXPECT_LT(rank_of("wss"), rank_of("turn"));
  EXPECT_LT(rank_of("turn"), rank_of("nats"));
  EXPECT_LT(rank_of("nats"), rank_of("relay"));
  EXPECT_LT(rank_of("relay"), rank_of("relay+ws"));
  EXPECT_EQ(rank_of("relay+ws"), rank_of("relay+wss"));
}

TEST(AddressBookTest, AHintCannotRemoveAnAddedAddress) {
  AddressBook book;
  const Endpoint added = endpoint_at("tcp://added:1");
  book.set(AddressBook::Origin::added, {added});
  EXPECT_FALSE(book.set(AddressBook::Origin::hint, {added}));
  EXPECT_FALSE(book.set(AddressBook::Origin::hint, {}));
  EXPECT_EQ(book.next(), added);
}

TEST(AddressBookTest, ProbesAFailingAddressWithBackoff) {
  AddressBook book;
  const Endpoint direct = endpoint_at("tcp://direct:1");
  const Route relayed{"relay", endpoint_at("relay://far:1")};
  book.set(AddressBook::Origin::added, {direct, endpoint_at("relay://far:1")});
  std::vector<int> times;
  for (int now = 0; now < 30; ++now) {
    for (const Endpoint& due : book.take_due_probes(relayed, Seconds{now})) {
      times.push_back(now);
      book.on_failed(due, Seconds{now});
    }
  }
  EXPECT_THAT(times, ::testing::ElementsAre(0, 1, 3, 7, 15, 23));
  EXPECT_FALSE(book.better_than(relayed));
  book.on_probed(direct, Seconds{1});
  EXPECT_EQ(book.better_than(relayed), direct);
}

}  // namespace
}  // namespace peercore::node
