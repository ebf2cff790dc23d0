#include "peercore/dht/routing_table.hpp"

#include <gtest/gtest.h>

#include "dht/network.hpp"

namespace peercore::dht::testing {
namespace {

using Seen = RoutingTable::Seen;

Contact far_contact(std::uint8_t number) { return {{0x80, number}, Network::endpoint(number)}; }

TEST(RoutingTable, FindsWhatSortingAllContactsFinds) {
  Tokens ids({1, 2});
  RoutingTable table(ids.next(), 4, 0);
  std::vector<Contact> all;
  for (int i = 0; i < 2000; ++i) {
    if (const Contact contact{ids.next(), {}}; table.seen(contact, {}) == Seen::added) {
      all.push_back(contact);
    }
  }
  ASSERT_GT(table.buckets().size(), 5U);
  for (const Contact& near : std::vector(all)) {
    Id target = near.id;
    target[1] ^= 1;
    std::sort(all.begin(), all.end(), [&](auto& a, auto& b) { return closer(a.id, b.id, target); });
    EXPECT_EQ(table.closest(target, 1000), all);
    EXPECT_EQ(table.closest(target, 7), std::vector(all.begin(), all.begin() + 7));
    EXPECT_TRUE(table.is_among_closest(all[9].id, target, 10));
    EXPECT_FALSE(table.is_among_closest(all[10].id, target, 10));
  }
}

TEST(RoutingTable, AFullBucketKeepsItsContactsAndPromotesTheFreshestReplacement) {
  RoutingTable table({}, 2, 2);
  for (std::uint8_t i = 0; i < 5; ++i) {
    EXPECT_EQ(table.seen(far_contact(i), Seconds(i)), i < 2 ? Seen::added : Seen::cached);
  }
  EXPECT_EQ(table.buckets()[0].replacements.size(), 2U);
  EXPECT_TRUE(table.remove(far_contact(0).id));
  EXPECT_EQ(table.closest({}, 9), (std::vector{far_contact(1), far_contact(4)}));
}

TEST(RoutingTable, AnIdAndAnEndpointOccurOnce) {
  RoutingTable table({}, 20, 2);
  table.seen(far_contact(1), {});
  EXPECT_EQ(table.seen({far_contact(1).id, Network::endpoint(2)}, {}), Seen::refused);
  EXPECT_EQ(table.seen({far_contact(2).id, Network::endpoint(1)}, {}), Seen::refused);
  EXPECT_EQ(table.seen({{}, Network::endpoint(3)}, {}), Seen::refused);
}

TEST(RoutingTable, OnlyPublicSubnetsAreLimited) {
  for (const auto& [host, expected] :
       {std::pair("203.0.113.7", 10U), {"2001:db8::1", 10U}, {"10.0.0.1", 48U}, {"::1", 48U}}) {
    RoutingTable table({}, 20, 2);
    for (std::uint8_t i = 0; i < 48; ++i) {
      table.seen({{static_cast<std::uint8_t>(0x80 >> (i / 6)), i}, *Endpoint::parse(host, i + 1)}, {});
    }
    EXPECT_EQ(table.size(), expected) << host;
  }
}

}  // namespace
}  // namespace peercore::dht::testing
