#include "peercore/routing/forwarded_ids.hpp"

#include <functional>
#include <string>
#include <string_view>
#include <vector>

#include "gtest/gtest.h"

namespace peercore::routing {
namespace {

HashedId key(std::string_view id) { return {id, static_cast<std::uint32_t>(std::hash<std::string_view>()(id))}; }

TEST(ForwardedIds, KnowsAnIdOnce) {
  ForwardedIds ids(Seconds{60}, 10);
  EXPECT_TRUE(ids.add(key("a"), Seconds{0}));
  EXPECT_FALSE(ids.add(key("a"), Seconds{1}));
  EXPECT_TRUE(ids.contains(key("a")));
  ids.forget(key("a"));
  ids.forget(key("b"));
  EXPECT_FALSE(ids.contains(key("a")));
}

TEST(ForwardedIds, ForgetsWhatIsTooOld) {
  ForwardedIds ids(Seconds{60}, 10);
  ids.add(key("a"), Seconds{0});
  ids.add(key("b"), Seconds{30});
  ids.age(Seconds{61});
  EXPECT_FALSE(ids.contains(key("a")));
  EXPECT_TRUE(ids.contains(key("b")));
}

TEST(ForwardedIds, TheOldestMakesRoom) {
  ForwardedIds ids(Seconds{60}, 2);
  for (const char* id : {"a", "b", "c"}) {
    ids.add(key(id), Seconds{0});
  }
  std::vector<std::string> kept;
  ids.each([&](std::string_view id, Seconds) { kept.emplace_back(id); });
  EXPECT_EQ(kept, (std::vector<std::string>{"b", "c"}));
  EXPECT_EQ(ids.size(), 2U);
}

}  // namespace
}  // namespace peercore::routing
