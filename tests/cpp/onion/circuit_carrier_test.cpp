#include "peercore/onion/circuit_carrier.hpp"

#include <gtest/gtest.h>

#include <memory>
#include <string>
#include <utility>
#include <vector>

#include "onion/test_nodes.hpp"

namespace peercore::onion {
namespace {

using Texts = std::vector<std::string>;

/// A carrier whose links are a list. A place's `end` is the number of its message, from 1.
struct Station final : CircuitCarrier::Host {
  Result<link::Place> send(const std::string& to, std::string_view payload) override {
    if (full && payload.size() > kCellBytes) {
      return Error{Errc::link_queue_full, "full"};
    }
    sent.emplace_back(to, payload);
    return link::Place{link::Lane::small, sent.size()};
  }
  std::uint64_t acknowledged(const std::string& /*peer*/) override { return 0; }
  bool was_transmitted(const std::string& /*peer*/, const link::Place& /*place*/) override { return false; }
  void withdraw(const std::string& /*peer*/, const link::Place& place) override { withdrawn.push_back(place.end); }
  Seconds now() override { return Seconds{0}; }
  void want_flush() override {}
  void on_frame(const CircuitLine& /*line*/, const CircuitStream::Frame* frame) override {
    frames.emplace_back(frame != nullptr ? frame->body : "broken");
  }

  void deliver(const std::string& own_name, Station& to) {
    carrier.flush();
    for (const auto& [peer, payload] : std::exchange(sent, {})) {
      EXPECT_TRUE(to.carrier.on_message(own_name, {link::MessageKind::one_way, 0, kCellType, payload}));
    }
  }

  bool full = false;
  std::vector<std::pair<std::string, std::string>> sent;
  std::vector<std::uint64_t> withdrawn;
  Texts frames;
  CircuitCarrier carrier{*this, {1, 2}};
};

/// A circuit from alice over a relay to bob.
class CircuitCarrierTest : public ::testing::Test {
 protected:
  CircuitCarrierTest() {
    LayerCipher cipher;
    testing::TestNodes nodes(2);
    std::string packet;
    CircuitEnd first = CircuitEnd::open(cipher, nodes.path(2), "", Randomness::draw().value(), packet).value();
    client = alice.carrier.add_line("relay", 1, {std::move(first), 5000});
    EXPECT_TRUE(relay.carrier.table().add({"alice", 1}, {"bob", 2}, nodes[0].open(packet).circuit, Seconds{0}));
    server = bob.carrier.add_line("relay", 2, {CircuitEnd::accept(nodes[1].open(packet).circuit).value(), 5000});
  }
  void carry() {
    alice.deliver("alice", relay);
    relay.deliver("relay", bob);
  }

  Station alice, relay, bob;
  std::shared_ptr<CircuitLine> client, server;
};

TEST_F(CircuitCarrierTest, a_request_and_its_response_cross_a_relay) {
  Texts responses;
  ASSERT_TRUE(client->request({1, "ping"}, [&](std::string_view body) { responses.emplace_back(body); }));
  carry();
  EXPECT_EQ(bob.frames, Texts{"ping"});
  ASSERT_TRUE(server->write({1, "pong"}));
  bob.deliver("bob", relay);
  relay.deliver("relay", alice);
  EXPECT_EQ(responses, Texts{"pong"});
  EXPECT_TRUE(alice.frames.empty());
  EXPECT_EQ(relay.carrier.cells_forwarded(), 2U);
}

TEST_F(CircuitCarrierTest, a_cell_waits_for_room_on_the_link) {
  alice.full = true;
  ASSERT_TRUE(client->write({1, "late"}));
  carry();
  EXPECT_TRUE(alice.carrier.has_unsent());
  alice.full = false;
  carry();
  EXPECT_EQ(bob.frames, Texts{"late"});
}

TEST_F(CircuitCarrierTest, a_relay_that_cannot_forward_ends_the_circuit_on_both_sides) {
  relay.full = true;
  ASSERT_TRUE(client->write({1, "lost"}));
  alice.deliver("alice", relay);
  ASSERT_EQ(relay.sent.size(), 2U);
  EXPECT_EQ(relay.sent[0].first, "alice");
  EXPECT_EQ(relay.sent[1].first, "bob");
  EXPECT_EQ(relay.carrier.table().size(), 0U);
}

TEST_F(CircuitCarrierTest, a_changed_cell_breaks_the_circuit) {
  ASSERT_TRUE(client->write({1, "text"}));
  alice.carrier.flush();
  alice.sent.at(0).second.back() ^= 1;
  carry();
  EXPECT_EQ(bob.frames, Texts{"broken"});
}

TEST_F(CircuitCarrierTest, closing_withdraws_a_request_that_has_not_left) {
  ASSERT_TRUE(client->request({1, "ping"}, [](std::string_view) {}));
  alice.carrier.flush();
  EXPECT_FALSE(client->forget(1));
  client->close();
  EXPECT_EQ(alice.withdrawn, std::vector<std::uint64_t>{1});
}

}  // namespace
}  // namespace peercore::onion
