#include "peercore/routing/held_messages.hpp"

#include <set>
#include <string>

#include "gtest/gtest.h"

namespace peercore::routing {
namespace {

// Every third id has the same hash as two others.
HashedId colliding(const std::string& id) { return {id, static_cast<std::uint32_t>(std::stoul(id) / 3)}; }

Held& add(HeldMessages& messages, const std::string& id) {
  Held& held = messages.add({}, colliding(id).hash);
  held.message.id = id;
  return held;
}

TEST(HeldMessages, EachStaysWhereItIsUntilItIsErased) {
  HeldMessages messages;
  std::vector<Held*> added;
  for (int i = 0; i < 1000; ++i) {
    added.push_back(&add(messages, std::to_string(i)));
  }
  for (int i = 0; i < 1000; i += 2) {
    messages.erase(*added[static_cast<std::size_t>(i)]);
  }
  EXPECT_EQ(messages.size(), 500U);
  for (int i = 0; i < 1000; ++i) {
    Held* const expected = i % 2 == 0 ? nullptr : added[static_cast<std::size_t>(i)];
    EXPECT_EQ(messages.find(colliding(std::to_string(i))), expected) << i;
  }
}

TEST(HeldMessages, GoesThroughAll) {
  HeldMessages messages;
  std::set<std::string> seen;
  for (const char* id : {"1", "2", "3", "4"}) {
    add(messages, id);
  }
  messages.erase(*messages.find(colliding("2")));
  messages.each([&](const Held& held) { seen.insert(held.message.id); });
  EXPECT_EQ(seen, (std::set<std::string>{"1", "3", "4"}));
}

}  // namespace
}  // namespace peercore::routing
