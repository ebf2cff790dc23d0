// Failing and returning addresses are tested in the simulation.
#include <gtest/gtest.h>

#include <optional>

#include "node/test_nodes.hpp"

namespace peercore::node::testing {
namespace {

using SeekingTest = TwoNodes;

TEST_F(SeekingTest, MessagesAndWaitersStayUntilAnAddressIsLearned) {
  Peer& peer = *right.node->seek(left.node->id()).value();
  right.send(peer.id, "early");
  std::optional<bool> linked;
  right.node->await_link(peer, [&](const Result<Peer*>& result) { linked = static_cast<bool>(result); });
  EXPECT_FALSE(linked.has_value());
  right.node->learn(peer, AddressBook::Origin::found, {left.listen()});
  run_until([&] { return !right.delivered.empty(); });
  EXPECT_EQ(linked, true);
}

}  // namespace
}  // namespace peercore::node::testing
