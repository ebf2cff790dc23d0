#include "peercore/registry/limits.hpp"

#include <cstddef>
#include <cstdint>
#include <functional>
#include <limits>
#include <set>
#include <string>

#include "crdt/entry_values.hpp"
#include "gtest/gtest.h"

namespace peercore::registry {
namespace {

using crdt::testing::Values;

Refusal checked(const std::function<void(Values&)>& change) {
  Limits limits;
  limits.max_text_bytes = 100;
  limits.max_capabilities = 4;
  limits.max_capability_bytes = 10;
  limits.max_clock_nodes = 3;
  Values values;
  change(values);
  return check(values.entry().view(), limits);
}

TEST(Limits, EveryRefusalHasANameOfItsOwn) {
  std::set<std::string> names;
  for (std::size_t n = 0; n < kRefusals; ++n) {
    names.insert(name_of(static_cast<Refusal>(n)));
  }
  EXPECT_EQ(names.size(), kRefusals);
  EXPECT_EQ(names.count("unknown"), 0U);
  EXPECT_STREQ(name_of(Refusal::stamp_ahead), "stamp_ahead");
}

TEST(Limits, WhatFitsExactlyIsAccepted) {
  EXPECT_EQ(checked([](Values& values) {
              const std::string longest(100, 'x');
              values.entity_id = values.entity_name = values.endpoint = values.node_id = longest;
              values.signature = values.public_key = longest;
              values.capabilities.assign(4, std::string(10, 'c'));
              values.clock = {{"a", 1}, {"b", 1}, {longest, std::numeric_limits<std::int64_t>::max()}};
              values.version = std::numeric_limits<std::int64_t>::max();
              values.hlc = {std::numeric_limits<std::int64_t>::max(), std::numeric_limits<std::int64_t>::max()};
              values.registered_at.us = kEarliestUs;
              values.last_heartbeat.us = kLatestUs;
            }),
            Refusal::none);
  EXPECT_EQ(checked([](Values& values) {
              values.entity_name = values.endpoint = values.node_id = "";
              values.capabilities.clear();
              values.clock.clear();
              values.version = 0;
              values.hlc = {};
            }),
            Refusal::none);
}

// What a peer may send is bounded.
TEST(Limits, RefusesTextsThatAreTooLong) {
  const std::string long_text(101, 'x');
  const std::function<void(Values&)> changes[] = {
      [&](Values& values) { values.entity_id = long_text; },
      [&](Values& values) { values.entity_name = long_text; },
      [&](Values& values) { values.endpoint = long_text; },
      [&](Values& values) { values.node_id = long_text; },
      [&](Values& values) { values.signature = long_text; },
      [&](Values& values) { values.public_key = long_text; },
      [&](Values& values) { values.clock = {{long_text, 1}}; },
      [&](Values& values) { values.capabilities = {"a", std::string(11, 'c')}; }};
  for (const auto& change : changes) {
    EXPECT_EQ(checked(change), Refusal::text_too_long);
  }
}

TEST(Limits, RefusesListsThatAreTooLong) {
  EXPECT_EQ(checked([](Values& values) { values.capabilities.assign(5, "c"); }), Refusal::too_many_items);
  EXPECT_EQ(checked([](Values& values) { values.clock = {{"a", 1}, {"b", 1}, {"c", 1}, {"d", 1}}; }),
            Refusal::too_many_items);
}

TEST(Limits, RefusesNumbersBelowZeroTimesThatDoNotExistAndNoId) {
  EXPECT_EQ(checked([](Values& values) { values.entity_id = ""; }), Refusal::empty_id);
  EXPECT_EQ(checked([](Values& values) { values.version = -1; }), Refusal::out_of_range);
  EXPECT_EQ(checked([](Values& values) { values.hlc.ms = -1; }), Refusal::out_of_range);
  EXPECT_EQ(checked([](Values& values) { values.hlc.counter = -1; }), Refusal::out_of_range);
  EXPECT_EQ(checked([](Values& values) { values.registered_at.us = kEarliestUs - 1; }), Refusal::invalid_time);
  EXPECT_EQ(checked([](Values& values) { values.last_heartbeat.us = kLatestUs + 1; }), Refusal::invalid_time);
  EXPECT_EQ(checked([](Values& values) { values.last_heartbeat.us = std::numeric_limits<std::int64_t>::min(); }),
            Refusal::invalid_time);
}

}  // namespace
}  // namespace peercore::registry
