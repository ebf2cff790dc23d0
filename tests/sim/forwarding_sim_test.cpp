// Store-and-forward over random networks, each from a seed. A seed that fails is in the message;
// PEERCORE_SIM_SEED=<seed> runs it alone.

#include <cstdint>
#include <cstdlib>
#include <vector>

#include "gtest/gtest.h"
#include "sim/hop_network.hpp"

namespace peercore::routing::sim {
namespace {

constexpr std::uint64_t kBlocks = 8;
constexpr double kSending = 300;  // seconds in which messages are sent
constexpr double kOver = 30'000;  // no message lives that long, not even when liars prolong its life

std::vector<std::uint64_t> seeds_of(std::uint64_t block) {
  if (const char* seed = std::getenv("PEERCORE_SIM_SEED"); seed != nullptr) {
    return block == 0 ? std::vector<std::uint64_t>{std::strtoull(seed, nullptr, 10)} : std::vector<std::uint64_t>{};
  }
  const std::uint64_t per_block = std::getenv("PEERCORE_SOAK") != nullptr ? 250 : 26;
  std::vector<std::uint64_t> seeds(per_block);
  for (std::uint64_t i = 0; i < per_block; ++i) {
    seeds[i] = block * per_block + i;
  }
  return seeds;
}

/// Every twentieth network is a large one.
std::size_t size_of(std::uint64_t seed) { return seed % 20 == 19 ? 200 : 3 + seed * 7 % 38; }

void live(HopNetwork& network) {
  for (double now = 0; now < kSending; now += 10) {
    network.run_until(now);
    network.send_one();
  }
  network.run_until(kOver);
}

void expect_honest_ends(const HopNetwork& network) {
  EXPECT_EQ(network.left_in_queues(), 0U);
  EXPECT_EQ(network.loops(), 0);
  EXPECT_LE(network.longest_way(), 11U) << "ten hops after the first one";
  for (const auto& [id, sent] : network.sent()) {
    EXPECT_TRUE(sent.told) << id << " ended without a word";
    EXPECT_LE(sent.handled, 1) << id << " was delivered more than once";
    EXPECT_TRUE(!sent.confirmed || sent.handled == 1) << id << " was confirmed and never delivered";
    EXPECT_TRUE(sent.confirmed || !sent.reason.empty()) << id;
  }
}

class ForwardingSim : public testing::TestWithParam<std::uint64_t> {};
INSTANTIATE_TEST_SUITE_P(Seeds, ForwardingSim, testing::Range(std::uint64_t{0}, kBlocks));

TEST_P(ForwardingSim, EveryMessageArrivesWhereNothingGoesWrong) {
  for (const std::uint64_t seed : seeds_of(GetParam())) {
    SCOPED_TRACE("PEERCORE_SIM_SEED=" + std::to_string(seed));
    HopNetwork network(seed, size_of(seed), {});
    live(network);
    expect_honest_ends(network);
    for (const auto& [id, sent] : network.sent()) {
      EXPECT_TRUE(sent.confirmed) << id << ": " << sent.reason;
    }
  }
}

TEST_P(ForwardingSim, LossPartitionsAndRestartsLoseNothingThatIsNotReported) {
  for (const std::uint64_t seed : seeds_of(GetParam())) {
    SCOPED_TRACE("PEERCORE_SIM_SEED=" + std::to_string(seed));
    Trouble trouble;
    trouble.lost_requests = trouble.lost_answers = 0.1;
    trouble.handler_errors = 0.1;
    trouble.restarts = trouble.partitions = true;
    HopNetwork network(seed, size_of(seed), trouble);
    live(network);
    expect_honest_ends(network);
    std::size_t confirmed = 0;
    for (const auto& [id, sent] : network.sent()) {
      confirmed += sent.confirmed ? 1U : 0U;
    }
    EXPECT_GE(confirmed * 10, network.sent().size() * 9) << confirmed << " of " << network.sent().size();
  }
}

TEST_P(ForwardingSim, NoMessageIsGivenUpBeforeThreeConfirmTimeouts) {
  for (const std::uint64_t seed : seeds_of(GetParam())) {
    SCOPED_TRACE("PEERCORE_SIM_SEED=" + std::to_string(seed));
    const Trouble trouble{.lost_requests = 0.3, .restarts = true, .partitions = true, .few_retries = true};
    HopNetwork network(seed, size_of(seed), trouble);
    live(network);
    expect_honest_ends(network);
    for (const auto& [id, sent] : network.sent()) {
      const bool has_waited = sent.told_at >= sent.sent_at + 3 * HopNetwork::kConfirmTimeout;
      EXPECT_TRUE(sent.confirmed || has_waited) << id << ": " << sent.reason;
    }
  }
}

TEST_P(ForwardingSim, LyingHopsCauseNeitherLoopsNorFalseConfirmations) {
  for (const std::uint64_t seed : seeds_of(GetParam())) {
    SCOPED_TRACE("PEERCORE_SIM_SEED=" + std::to_string(seed));
    Trouble trouble;
    trouble.lost_answers = 0.05;
    trouble.liars = 0.2;
    HopNetwork network(seed, size_of(seed), trouble);
    live(network);
    expect_honest_ends(network);
  }
}

}  // namespace
}  // namespace peercore::routing::sim
