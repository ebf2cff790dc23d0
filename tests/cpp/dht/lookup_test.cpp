#include "peercore/dht/lookup.hpp"

#include <gtest/gtest.h>

#include "dht/network.hpp"

namespace peercore::dht::testing {
namespace {

std::vector<Lookup::Candidate*> ask_all(Lookup& lookup) {
  std::vector<Lookup::Candidate*> asked;
  while (Lookup::Candidate* next = lookup.next()) {
    asked.push_back(next);
  }
  return asked;
}

TEST(Lookup, AsksThreeThenAllOfTheClosestAndPassesOverALateOne) {
  Lookup lookup({});
  for (std::uint8_t i = 30; i > 0; --i) {
    lookup.add({{i}, Network::endpoint(i)}, 1);
  }
  const auto first = ask_all(lookup);
  ASSERT_EQ(first.size(), 3U);
  first[0]->state = first[1]->state = Lookup::State::answered;
  first[2]->state = Lookup::State::slow;
  for (auto* each : ask_all(lookup)) {
    each->state = Lookup::State::answered;
  }
  EXPECT_FALSE(lookup.done());
  first[2]->state = Lookup::State::late;
  EXPECT_TRUE(lookup.done());
  EXPECT_EQ(lookup.closest().back().contact.id, Id{21});
}

TEST(Lookup, OneEndpointCannotFillItWithIds) {
  Lookup lookup({});
  for (std::uint8_t i = 1; i <= 30; ++i) {
    lookup.add({{i}, Network::endpoint(i / 30)}, 1);
  }
  EXPECT_EQ(ask_all(lookup).size(), 2U);
}

}  // namespace
}  // namespace peercore::dht::testing
