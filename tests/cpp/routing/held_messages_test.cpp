#include "peercore/routing/held_messages.hpp"

#include <set>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "gtest/gtest.h"

namespace peercore::routing {
namespace {

// Every third id has the same hash as two others.
HashedId colliding(const std::string& id) { return {id, static_cast<std::uint32_t>(std::stoul(id) / 3)}; }

Held& add(HeldMessages& messages, const std::string& id) {
  HopMessage message;
  message.id = id;
  return messages.add(std::move(message), colliding(id).hash);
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

TEST(HeldMessages, AMessageOutlivesTheTextsThatItCameWith) {
  HeldMessages messages;
  const std::string payload = R"({"text": ")" + std::string(300, 'x') + R"("})";
  std::string came = "7alicedavebobcarol" + payload;
  const std::string_view texts = came;
  std::vector<std::string_view> path = {texts.substr(10, 3), texts.substr(13, 5)};
  HopMessage message;
  message.id = texts.substr(0, 1);
  message.original_sender = texts.substr(1, 5);
  message.final_destination = texts.substr(6, 4);
  message.path = path;
  message.payload = texts.substr(18);

  const HopMessage& kept = messages.add(std::move(message), colliding("7").hash).message;
  came.assign(came.size(), '?');
  path.assign(2, "?");

  EXPECT_EQ(kept.id, "7");
  EXPECT_EQ(kept.original_sender, "alice");
  EXPECT_EQ(kept.final_destination, "dave");
  EXPECT_EQ(std::vector(kept.path.begin(), kept.path.end()), (std::vector<std::string_view>{"bob", "carol"}));
  EXPECT_EQ(kept.payload, payload);
}

TEST(HeldMessages, GoesThroughAll) {
  HeldMessages messages;
  std::set<std::string> seen;
  for (const char* id : {"1", "2", "3", "4"}) {
    add(messages, id);
  }
  messages.erase(*messages.find(colliding("2")));
  messages.each([&](const Held& held) { seen.emplace(held.message.id); });
  EXPECT_EQ(seen, (std::set<std::string>{"1", "3", "4"}));
}

}  // namespace
}  // namespace peercore::routing
