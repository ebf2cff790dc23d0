#include "peercore/registry/heartbeat_list.hpp"

#include <limits>

#include "gtest/gtest.h"

namespace peercore::registry {
namespace {

// The test vector of docs/internals/formats/registry_gossip.md.
constexpr ListedHeartbeat kItem{0x0123456789abcdef, {1'767'323'045'678'900, -3600}, 7, true};
constexpr std::string_view kText = "ASNFZ4mrze8ABkde9ldPNP//8fAAAAAAAAAABwAB";

TEST(HeartbeatList, HasTheDocumentedForm) {
  EXPECT_EQ(encode_heartbeats({kItem}), kText);
  EXPECT_EQ(kText.size(), kListedHeartbeatChars);
  EXPECT_EQ(encode_heartbeats({}), "");
}

TEST(HeartbeatList, ComesBackAsItWas) {
  constexpr auto kLowest = std::numeric_limits<std::int64_t>::min();
  const std::vector<ListedHeartbeat> list{kItem, {}, {~std::uint64_t{0}, {kLowest, 86'399}, kLowest, false}};
  EXPECT_EQ(decode_heartbeats(encode_heartbeats(list)), list);
  EXPECT_EQ(decode_heartbeats(""), std::vector<ListedHeartbeat>());
}

TEST(HeartbeatList, IgnoresUnknownFlags) {
  EXPECT_EQ(decode_heartbeats(std::string(kText.substr(0, 38)) + "//"), std::vector{kItem});
}

TEST(HeartbeatList, RefusesWhatIsMalformed) {
  EXPECT_FALSE(decode_heartbeats(kText.substr(4)));
  EXPECT_FALSE(decode_heartbeats(std::string(kListedHeartbeatChars, '!')));
  EXPECT_FALSE(decode_heartbeats(encode_heartbeats({{1, {0, 86'400}, 1, false}})));
  EXPECT_FALSE(decode_heartbeats(encode_heartbeats({{1, {0, -86'400}, 1, false}})));
}

}  // namespace
}  // namespace peercore::registry
