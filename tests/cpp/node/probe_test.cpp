#include "peercore/node/probe.hpp"

#include <gtest/gtest.h>

#include <optional>
#include <string>

#include "node/test_nodes.hpp"

namespace peercore::node::testing {
namespace {

class ProbeTest : public TwoNodes {
 protected:
  bool responds(const Endpoint& to, const std::string& peer_id) {
    const auto identity = crypto::LinkIdentity::create(crypto::KeyPair(crypto::Seed{}), 0).value();
    crypto::IdentityVerifier verifier({});
    SocketTransport transport(*loop.driver);
    std::optional<bool> responded;
    const Probe probe(*loop.driver, transport, identity, verifier, to, peer_id, Seconds{60},
                      [&](std::optional<Seconds> round_trip) { responded = round_trip.has_value(); });
    run_until([&] { return responded.has_value(); });
    return responded == true;
  }
};

TEST_F(ProbeTest, FindsThePeerWithoutOpeningALink) {
  EXPECT_TRUE(responds(at, right.node->id()));
  EXPECT_TRUE(responds(right.listen({"127.0.0.1", 0, {}, true}), right.node->id()));
  run_until([&] { return right.node->connections() == 0; });
  EXPECT_TRUE(right.node->peers().empty());
}

TEST_F(ProbeTest, FailsForAnotherPeerOrNone) {
  EXPECT_FALSE(responds(at, left.node->id()));
  const std::string gone = right.node->id();
  right.start();
  EXPECT_FALSE(responds(at, gone));
}

}  // namespace
}  // namespace peercore::node::testing
