// Links between two nodes through random histories, each from a seed. A seed that fails is in the message;
// PEERCORE_SIM_SEED=<seed> runs it alone.

#include <cstdint>
#include <cstdlib>
#include <numeric>
#include <string>
#include <vector>

#include "gtest/gtest.h"
#include "sim/link_history.hpp"

namespace peercore::link::sim {
namespace {

constexpr std::uint64_t kBlocks = 10;  // of 35 seeds: the three tests with cuts go through 1,050 histories

std::vector<std::uint64_t> seeds_of(std::uint64_t block) {
  if (const char* seed = std::getenv("PEERCORE_SIM_SEED"); seed != nullptr) {
    return block == 0 ? std::vector<std::uint64_t>{std::strtoull(seed, nullptr, 10)} : std::vector<std::uint64_t>{};
  }
  std::vector<std::uint64_t> seeds(std::getenv("PEERCORE_SOAK") != nullptr ? 1000 : 35);
  std::iota(seeds.begin(), seeds.end(), block * seeds.size());
  return seeds;
}

class LinkSim : public ::testing::TestWithParam<std::uint64_t> {};
INSTANTIATE_TEST_SUITE_P(Seeds, LinkSim, ::testing::Range(std::uint64_t{0}, kBlocks));

void live(std::uint64_t seed, const Trouble& trouble) {
  SCOPED_TRACE("PEERCORE_SIM_SEED=" + std::to_string(seed));
  LinkHistory history(seed, trouble);
  history.run(2000);
  history.settle();
  EXPECT_EQ(history.faults(), std::vector<std::string>{});
  EXPECT_GT(history.delivered(), 100U);
  EXPECT_TRUE(!trouble.cuts || history.connections() > 1);
}

TEST_P(LinkSim, AQuietConnectionCarriesEverything) {
  for (const std::uint64_t seed : seeds_of(GetParam())) {
    live(seed, {});
  }
}

TEST_P(LinkSim, NothingIsLostOrDoubledWhenConnectionsBreak) {
  for (const std::uint64_t seed : seeds_of(GetParam())) {
    live(seed, {.cuts = true, .holds = true});
  }
}

TEST_P(LinkSim, BothSidesMayDialAtTheSameTime) {
  for (const std::uint64_t seed : seeds_of(GetParam())) {
    live(seed, {.cuts = true, .both_dial = true});
  }
}

TEST_P(LinkSim, AProcessThatComesBackGetsWhatItHadNotAcknowledged) {
  for (const std::uint64_t seed : seeds_of(GetParam())) {
    live(seed, {.cuts = true, .both_dial = true, .restarts = true, .holds = true});
  }
}

TEST_P(LinkSim, AProcessThatLeavesInGoodOrderGetsNothingTwice) {
  for (const std::uint64_t seed : seeds_of(GetParam())) {
    live(seed, {.both_dial = true, .leaves = true});
  }
}

}  // namespace
}  // namespace peercore::link::sim
