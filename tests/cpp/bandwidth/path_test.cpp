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
  EXPECT_EQ(compression_level(kUnlimited), 0);
  EXPECT_GT(compression_level(2e7), 0);
  EXPECT_GT(compression_level(1e6), compression_level(2e7));
  EXPECT_GT(compression_level(1e5), compression_level(1e6));
}

TEST(PathTest, APeerThatIsBusyWithWhatItDecompressesIsNoSlowLine) {
  for (const std::uint64_t at_once : {1U, 4U}) {
    Path path;
    Seconds now{1};
    path.on_handshake(Seconds{0.0001}, now);
    for (std::uint64_t probe = 1; probe <= 400; ++probe) {
      static_cast<void>(path.on_sent(Priority::normal, 80'000 / at_once, now));
      path.on_probe(probe, now);
      if (probe % at_once == 0) {
        path.on_response(probe, std::nullopt, now += Seconds{0.01});
      }
    }
    EXPECT_EQ(compression_level(path, 10, false, now), at_once == 1 ? 3 : 0);
  }
}

}  // namespace
}  // namespace peercore::bandwidth
