#pragma once

#include <gtest/gtest.h>

#include <cstdint>
#include <functional>
#include <memory>
#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "net/failing_calls.hpp"
#include "net/loop_runner.hpp"
#include "peercore/crypto/ed25519.hpp"
#include "peercore/node/node.hpp"
#include "peercore/node/socket_transport.hpp"

namespace peercore::node::testing {

/// A node that writes down what it is told, and answers each request with its payload.
class TestNode : public Node::Observer {
 public:
  using MakeTransport = std::function<std::unique_ptr<Transport>(Config&)>;

  TestNode(net::Scheduler& scheduler, MakeTransport transport, std::uint8_t seed, const Config& config)
      : scheduler_(scheduler), transport_(std::move(transport)), seed_(seed) {
    start(config);
  }
  TestNode(net::LoopDriver& loop, std::uint8_t seed, const Config& config = {})
      : TestNode(loop, [&loop](Config& its) { return std::make_unique<SocketTransport>(loop, its); }, seed, config) {}
  TestNode(const TestNode&) = delete;
  TestNode& operator=(const TestNode&) = delete;
  virtual ~TestNode() = default;

  /// Another life of the same node: what it knew is gone.
  void start(Config config = {}) {
    node.reset();
    crypto::Seed seed;
    seed.bytes[0] = seed_;
    auto transport = transport_(config);
    node = Node::create(scheduler_, std::move(transport), crypto::KeyPair(seed), config, *this).value();
  }

  Endpoint listen(const Endpoint& at = {"127.0.0.1", 0, {}}) {
    auto bound = node->listen(at);
    EXPECT_TRUE(bound) << bound.error().message();
    return bound ? bound.value() : Endpoint{};
  }
  /// Sends one message and returns its ticket.
  Ticket send(const std::string& to, std::string_view payload) {
    EXPECT_TRUE(node->send(*node->find(to), {link::MessageKind::one_way, 0, "text", payload}, ++last_ticket));
    node->flush();
    return last_ticket;
  }
  Ticket ask(const std::string& to, std::string_view payload, Seconds within = Seconds{30}) {
    EXPECT_TRUE(node->request(*node->find(to), {.type = "ask", .payload = payload}, within, ++last_ticket));
    node->flush();
    return last_ticket;
  }

  void on_message(Peer& peer, const link::Message& message) override {
    messages.emplace_back(message.payload);
    if (message.kind == link::MessageKind::request && answers) {
      EXPECT_TRUE(node->send(peer, {link::MessageKind::reply, message.request_id, {}, message.payload}));
    }
  }
  void on_delivered(Ticket ticket) override { delivered.push_back(ticket); }
  void on_answer(Peer& /*peer*/, Ticket ticket, const link::Message& answer) override {
    answered.emplace_back(ticket, std::string(answer.payload));
  }
  void on_failed(Ticket ticket, const Error& error) override {
    failed.emplace_back(ticket, error.code);
    last_failure = error.message();
  }
  void on_room(Peer& /*peer*/) override { ++rooms; }

  std::unique_ptr<Node> node;
  bool answers = true;
  Ticket last_ticket = 0;
  std::vector<std::string> messages;
  std::vector<Ticket> delivered;
  std::vector<std::pair<Ticket, std::string>> answered;
  std::vector<std::pair<Ticket, Errc>> failed;
  std::string last_failure;
  int rooms = 0;

 private:
  net::Scheduler& scheduler_;
  MakeTransport transport_;
  std::uint8_t seed_;
};

/// Two nodes on one loop. `left` knows where `right` listens.
class TwoNodes : public ::testing::Test {
 protected:
  explicit TwoNodes(const Config& config = {}) : left(*loop.driver, 1, config), right(*loop.driver, 2, config) {
    at = right.listen();
    EXPECT_TRUE(left.node->add_peer(right.node->id(), at));
  }
  template <class Condition>
  void run_until(Condition done) {
    loop.run_until([&] {
      left.node->flush();
      right.node->flush();
      return done();
    });
  }
  /// What a dial comes to.
  std::optional<Result<Peer*>> dial(TestNode& from, const Endpoint& to, const std::string& peer_id = {}) {
    std::optional<Result<Peer*>> result;
    from.node->dial(to, peer_id, [&](Result<Peer*> linked) { result.emplace(std::move(linked)); });
    run_until([&] { return result.has_value(); });
    return result;
  }

  net::testing::FailingCalls calls;
  net::testing::LoopRunner loop{calls};
  TestNode left;
  TestNode right;
  Endpoint at;
};

}  // namespace peercore::node::testing
