// Two running nodes with one key, and a third that takes them for one peer.

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <algorithm>
#include <array>
#include <cstdint>
#include <deque>
#include <string>

#include "sim/node_network.hpp"

namespace peercore::node::testing {
namespace {

constexpr Seconds kNoTimeout{1e9};

bool has_nothing_pending(const SimNode* node) {
  return node->delivered.size() + node->answered.size() + node->failed.size() == node->last_ticket;
}

/// The number of the identity, 1 or 2, that leads on a link between the two, or of the other.
std::uint8_t identity_that(bool leads) {
  const auto key = [](std::uint8_t number) {
    crypto::Seed seed;
    seed.bytes[0] = number;
    return crypto::KeyPair(seed).public_key();
  };
  return (key(1) < key(2)) == leads ? 1 : 2;
}

struct Twins {
  explicit Twins(bool twins_lead)
      : third(network, identity_that(!twins_lead)),
        first(network, identity_that(twins_lead), {}, "10.0.1.1"),
        second(network, identity_that(twins_lead), {}, "10.0.1.2") {
    first.add_peer(third);
    second.add_peer(third);
  }

  bool settles() {
    return network.run_until([&] { return std::ranges::all_of(all, has_nothing_pending); }, Seconds{200});
  }
  /// Each gets a response, so `first` lacks one that was acknowledged.
  void link_in_turn() {
    for (SimNode* twin : {&first, &second}) {
      twin->ask(third.id, "hello");
      network.run_for(Seconds{5});
    }
  }

  Network network{1};
  SimNode third;
  SimNode first;
  SimNode second;
  std::array<SimNode*, 3> all{&third, &first, &second};
};

TEST(NodeSharedKeyTest, AHelloThatCannotResumeLeavesTheWorkingLinkAlone) {
  Twins twins(true);
  twins.link_in_turn();
  EXPECT_EQ(twins.first.node->counters().dialled, 2U);  // it has redialled, and stopped at the refusal
  twins.third.ask(twins.second.id, "work", kNoTimeout);
  ASSERT_TRUE(twins.settles());
  EXPECT_EQ(twins.third.answered.size(), 1U);
  EXPECT_EQ(twins.second.node->counters().opened, 1U);
}

TEST(NodeSharedKeyTest, ADisplacedNodeCanLinkAgain) {
  for (const bool twins_lead : {false, true}) {
    Twins twins(twins_lead);
    twins.link_in_turn();
    for (int attempt = 0; attempt < 2; ++attempt) {
      twins.first.ask(twins.third.id, "again");
      twins.network.run_for(Seconds{1});
    }
    EXPECT_GE(twins.first.answered.size(), 2U) << "twins lead: " << twins_lead;
  }
}

TEST(NodeSharedKeyTest, OverlappingHandshakesThatFailDoNotPostponeGivingUp) {
  for (const bool twins_lead : {false, true}) {
    Twins twins(twins_lead);
    twins.link_in_turn();
    twins.first.node->remove_peer(*twins.first.node->find(twins.third.id));  // it dials only below
    twins.network.run_for(Seconds{5});
    twins.second.answers = false;
    twins.third.ask(twins.second.id, "work", kNoTimeout);
    twins.network.run_for(Seconds{1});
    twins.network.partition({twins.second.address.host});
    twins.network.min_delay = twins.network.max_delay = Seconds{0.4};
    const auto transport = twins.network.transport(twins.first.address.host);
    std::deque<Transport::Handle> dials;
    while (dials.size() < 160 && twins.third.failed.empty()) {
      dials.push_back(transport->dial(twins.third.address, {}, kNoTimeout, [&](auto stream) {
        twins.first.node->dial_over(std::move(stream).value(), "tcp", twins.third.id, [](const auto&) {});
      }));
      twins.network.run_for(Seconds{0.5});
    }
    EXPECT_EQ(twins.third.failed.size(), 1U) << "twins lead: " << twins_lead;
  }
}

TEST(NodeSharedKeyTest, TwinsDoNotInterruptEachOthersLargeMessagesForEver) {
  for (const bool twins_lead : {false, true}) {
    Twins twins(twins_lead);
    twins.network.min_delay = twins.network.max_delay = Seconds{0.1};
    twins.network.buffer_bytes = 4096;
    std::string large(std::size_t{256} << 10U, '\0');
    std::ranges::generate(large, [&] { return static_cast<char>(twins.network.random()); });
    twins.first.send(twins.third.id, large);
    twins.network.run_for(Seconds{1});
    twins.second.send(twins.third.id, large);
    EXPECT_TRUE(twins.settles()) << "twins lead: " << twins_lead;
    EXPECT_THAT(twins.first.last_failure + twins.second.last_failure, ::testing::HasSubstr("this node's key"));
  }
}

}  // namespace
}  // namespace peercore::node::testing
