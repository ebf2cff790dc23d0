#include "peercore/bandwidth/path.hpp"

#include <gtest/gtest.h>

#include "peercore/bandwidth/pacer.hpp"

namespace peercore::bandwidth {
namespace {

// What the windows do on a line is in tests/sim.
TEST(PathTest, AFullWindowLeavesRoomForCriticalBytesAndOpensWithAResponse) {
  Path path;
  while (path.admits(Priority::normal)) {
    static_cast<void>(path.on_sent(Priority::normal, 1000, Seconds{1}));
  }
  EXPECT_TRUE(path.admits(Priority::critical));
  EXPECT_TRUE(path.needs_probe());
  path.on_probe(7, Seconds{1});
  path.on_response(8, Seconds{1e18}, Seconds{1.01});
  EXPECT_FALSE(path.admits(Priority::normal)) << "no probe had that number";
  path.on_response(7, Seconds{1e18}, Seconds{1.01});
  EXPECT_TRUE(path.admits(Priority::background));
}

TEST(PathTest, ALineThatStopsIsCongested) {
  Path path;
  path.on_probe(1, Seconds{1});
  path.on_response(1, std::nullopt, Seconds{1.01});
  path.on_probe(2, Seconds{2});
  EXPECT_EQ(path.wait_behind(0, Seconds{2.1}), Seconds{0});
  EXPECT_GT(path.wait_behind(0, Seconds{5}), Seconds{2});
}

TEST(PathTest, TheSlowerTheLineTheHarderItCompresses) {
  const Path path;
  const auto level = [&](double limit) { return compression_level(path, limit, false, Seconds{1}); };
  EXPECT_EQ(level(kUnlimited), 0);
  EXPECT_GT(level(2e7), 0);
  EXPECT_GT(level(1e6), level(2e7));
  EXPECT_GT(level(1e5), level(1e6));
}

}  // namespace
}  // namespace peercore::bandwidth
