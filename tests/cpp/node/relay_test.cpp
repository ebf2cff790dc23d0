#include "peercore/node/relay.hpp"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <algorithm>
#include <array>
#include <cstdint>
#include <memory>
#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "node/test_nodes.hpp"
#include "peercore/crypto/bytes.hpp"
#include "peercore/crypto/link_identity.hpp"

namespace peercore::node::testing {
namespace {

/// Two nodes that know only the relay, which knows both.
class RelayTest : public TwoNodes {
 protected:
  RelayTest() { start({}); }

  void start(const Relay::Config& config) {
    relay.emplace(*loop.driver, std::make_unique<SocketTransport>(*loop.driver), config);
    Endpoint listens = relay->listen({"127.0.0.1", 0, {}}).value();
    listens.relay = true;
    over = listens;
    EXPECT_TRUE(relay->set_peer(right.node->id(), at));
    EXPECT_TRUE(left.node->add_peer(right.node->id(), over));
  }
  /// A caller that is no node: connected, and has said `bytes`.
  std::unique_ptr<net::Stream> caller(std::string_view bytes) {
    std::unique_ptr<net::Stream> stream;
    const auto dial = net::Dialer(*loop.driver, net::Resolver::shared())
                          .dial({over.host, over.port, {}, nullptr, {}}, loop.driver->now() + Seconds{10},
                                [&](auto connected) { stream = std::move(connected).value(); });
    run_until([&] { return stream != nullptr; });
    if (!bytes.empty()) {
      EXPECT_EQ(stream->write(bytes).bytes, bytes.size());
    }
    return stream;
  }

  /// The relay's next line; what there is of it, if the relay closes.
  std::string line_of(net::Stream& stream) {
    std::string line;
    run_until([&] {
      std::array<char, 1> byte{};
      net::ByteStream::Io io;
      while ((io = stream.read(byte.data(), 1)).bytes == 1 && byte[0] != '\n') {
        line += byte[0];
      }
      return io.kind != net::ByteStream::Io::Kind::would_block;
    });
    return line;
  }
  /// Asks for a reservation of `holder`.
  std::unique_ptr<net::Stream> reserve(char name = 'a', std::string_view expected = "granted") {
    EXPECT_TRUE(relay->allow(holder));
    auto stream = caller("peercore lease 1 " + holder + "\n");
    const std::string named(32, name);
    const crypto::Signature signature = key.sign("peercore lease 1 " + line_of(*stream).substr(10) + named);
    const auto proof = std::string(crypto::view_of(key.public_key())).append(crypto::view_of(signature)) + named;
    EXPECT_EQ(stream->write(proof).bytes, proof.size());
    EXPECT_EQ(line_of(*stream), expected);
    return stream;
  }

  const crypto::KeyPair key{crypto::Seed{}};
  const std::string holder = crypto::peer_id_of(key.public_key());
  Endpoint over;
  std::optional<Relay> relay;
};

TEST_F(RelayTest, NodesTalkOverIt) {
  left.ask(right.node->id(), "there?");
  run_until([&] { return !left.answered.empty(); });
  EXPECT_EQ(left.answered[0].second, "there?");
  EXPECT_EQ(right.node->peers().begin()->first, left.node->id()) << "the link is between the two";
  right.send(left.node->id(), "back");
  run_until([&] { return !left.messages.empty(); });
  EXPECT_EQ(relay->counters().opened, 1U);
  EXPECT_GT(relay->counters().bytes, 0U);
}

TEST_F(RelayTest, LargeMessagesCrossItBothWaysWhateverPartsTheSystemTakes) {
  const std::string large(3 << 20, 'x');
  std::string mixed = large;  // nothing that compresses
  std::uint32_t state = 1;
  for (char& byte : mixed) {
    byte = static_cast<char>((state = state * 1664525 + 1013904223) >> 24U);
  }
  left.ask(right.node->id(), mixed);
  run_until([&] { return !left.answered.empty(); });
  EXPECT_EQ(left.answered[0].second, mixed);
  calls.most_bytes = 7001;
  left.ask(right.node->id(), mixed);
  run_until([&] { return left.answered.size() == 2; });
  EXPECT_EQ(left.answered[1].second, mixed);
}

// TLS reads ahead, and the system does not tell of what waits there.
TEST_F(RelayTest, ASlowCallerGetsTheEndOfWhatCameOverTls) {
  calls.other_user = true;  // no shared memory, which takes everything at once
  ASSERT_TRUE(relay->set_peer(right.node->id(), right.listen({"127.0.0.1", 0, {}, true})));
  ASSERT_TRUE(dial(left, over, right.node->id())->ok());
  std::uint32_t state = 1;
  const auto random = [&] { return (state = state * 1664525 + 1013904223) >> 24U; };
  std::string mixed(200'000, 'x');
  std::generate(mixed.begin(), mixed.end(), [&] { return static_cast<char>(random()); });
  for (std::size_t size = 100'000; size < mixed.size(); size += 1'000) {
    right.send(left.node->id(), mixed.substr(0, size));
    const auto arrived = [&] {
      calls.block_sends = random() % 2 == 0;
      return left.messages.size() == right.last_ticket;
    };
    loop.run_until(arrived, 5'000);
    calls.block_sends = false;
    ASSERT_EQ(left.messages.size(), right.last_ticket) << size << " bytes";
  }
}

TEST_F(RelayTest, SeveralInARow) {
  Relay second(*loop.driver, std::make_unique<SocketTransport>(*loop.driver), {});
  Endpoint next = second.listen({"127.0.0.1", 0, {}}).value();
  next.relay = true;
  ASSERT_TRUE(second.set_peer(right.node->id(), at));
  ASSERT_TRUE(relay->set_peer(right.node->id(), next));
  left.ask(right.node->id(), "far");
  run_until([&] { return !left.answered.empty(); });
  EXPECT_EQ(second.counters().opened, 1U);
}

TEST_F(RelayTest, AConnectionEndsWithEitherSide) {
  left.ask(right.node->id(), "there?");
  run_until([&] { return !left.answered.empty(); });
  EXPECT_EQ(relay->connections(), 1U);
  left.node->leave();
  run_until([&] { return relay->connections() == 0 && left.node->quiet() && right.node->quiet(); });
  EXPECT_EQ(right.node->counters().left, 1U) << "the farewell came through";
}

TEST_F(RelayTest, ARestartedRelayIsFoundAgain) {
  left.ask(right.node->id(), "one");
  run_until([&] { return !left.answered.empty(); });
  const Endpoint where{over.host, over.port, {}};
  relay.reset();
  left.ask(right.node->id(), "two");
  run_until([&] { return left.node->counters().dials_failed > 0; });
  relay.emplace(*loop.driver, std::make_unique<SocketTransport>(*loop.driver), Relay::Config{});
  ASSERT_TRUE(relay->listen(where));
  ASSERT_TRUE(relay->set_peer(right.node->id(), at));
  run_until([&] { return left.answered.size() == 2; });
}

TEST_F(RelayTest, ReachesOnlyWhomItWasToldOf) {
  relay->forget_peer(right.node->id());
  EXPECT_FALSE(dial(left, over, right.node->id())->ok());
  EXPECT_GE(relay->counters().refused, 1U);
  EXPECT_EQ(relay->set_peer("nobody", at).error().code, Errc::invalid_argument);
}

TEST_F(RelayTest, APeerThatIsNotThere) {
  right.start();  // and does not listen
  EXPECT_FALSE(dial(left, over, right.node->id())->ok());
  EXPECT_EQ(relay->counters().unreachable, 1U);
  EXPECT_EQ(relay->connections(), 0U);
}

TEST_F(RelayTest, RequestsThatAreNone) {
  const std::string good = relay_request(right.node->id());
  std::vector<std::string> bad = {std::string(100, '\0'), "GET / HTTP/1.1\r\n" + std::string(80, 'x'),
                                  "peercore relay 2 " + good.substr(17), good.substr(0, good.size() - 1) + "x"};
  for (const std::string& request : bad) {
    const std::uint64_t before = relay->counters().refused;
    const auto stream = caller(request);
    run_until([&] { return relay->counters().refused == before + 1; });
  }
  const auto cut = caller(good.substr(0, 40));
  cut->shutdown();
  run_until([&] { return relay->counters().refused == bad.size() + 1; });
  EXPECT_EQ(relay->counters().opened, 0U);
}

TEST_F(RelayTest, CallersThatNameNobodyMakeRoomAndTimeOut) {
  Relay::Config config;
  config.max_waiting = 4;
  config.request_within = Seconds{0.05};
  start(config);
  std::vector<std::unique_ptr<net::Stream>> silent;
  for (int i = 0; i < 20; ++i) {
    silent.push_back(caller({}));
  }
  run_until([&] { return relay->counters().accepted == 20; });
  EXPECT_GE(relay->counters().refused, 16U);
  run_until([&] { return relay->counters().refused == 20; });
}

TEST_F(RelayTest, SilentConnectionsEnd) {
  Relay::Config config;
  config.max_idle = Seconds{0.05};
  start(config);
  const auto stream = caller(relay_request(right.node->id()));
  run_until([&] { return relay->counters().opened == 1; });
  run_until([&] { return relay->connections() == 0; });
}

TEST_F(RelayTest, HasNoMoreConnectionsThanItMay) {
  Relay::Config config;
  config.max_connections = 1;
  start(config);
  const auto first = caller(relay_request(right.node->id()));
  run_until([&] { return relay->counters().opened == 1; });
  const auto second = caller(relay_request(right.node->id()));
  run_until([&] { return relay->counters().refused == 1; });
  EXPECT_EQ(relay->connections(), 1U);
}

TEST_F(RelayTest, ASilentReservationEnds) {
  Relay::Config config;
  config.max_reservation_silence = Seconds{0.05};
  start(config);
  const auto held = reserve();
  run_until([&] { return relay->reservations() == 0; });
}

TEST_F(RelayTest, APeerHoldsFourReservationsAndTheOldestIsCalled) {
  std::vector<std::unique_ptr<net::Stream>> held;
  for (const char name : std::string("abcda")) {
    held.push_back(reserve(name));
  }
  reserve('e', "refused");
  EXPECT_EQ(line_of(*held[0]), "") << "replaced by the last";
  const auto calling = caller(relay_request(holder));
  EXPECT_THAT(line_of(*held[4]), ::testing::StartsWith("call "));
}

TEST_F(RelayTest, ACallThatIsNotFetchedOrIsTurnedAwayFreesItsConnection) {
  Relay::Config config;
  config.request_within = Seconds{0.5};
  config.max_connections_per_peer = 1;
  start(config);
  const auto held = reserve();
  const auto ignored = caller(relay_request(holder));
  const std::string late = line_of(*held).substr(5);
  run_until([&] { return relay->counters().unreachable == 1; });
  EXPECT_EQ(line_of(*caller("peercore fetch 1 " + late + "\n")), "");
  const auto staying = caller(relay_request(holder));
  caller("peercore fetch 1 " + line_of(*held).substr(5) + "\n")->shutdown();
  run_until([&] { return relay->counters().opened == 1 && relay->connections() == 0; });
}

TEST_F(RelayTest, ALimitedConnectionLosesNothing) {
  Relay::Config config;
  config.max_bytes_per_second = 500'000;
  start(config);
  ASSERT_TRUE(relay->set_peer(right.node->id(), right.listen({"127.0.0.1", 0, {}, true})));
  std::string mixed(100'000, 'x');
  std::uint32_t state = 1;
  std::generate(mixed.begin(), mixed.end(),
                [&] { return static_cast<char>((state = state * 1664525 + 1013904223) >> 24U); });
  const Seconds begun = loop.driver->now();
  left.ask(right.node->id(), mixed);
  run_until([&] { return !left.answered.empty(); });
  EXPECT_EQ(left.answered[0].second, mixed);
  EXPECT_GT(loop.driver->now() - begun, Seconds{0.15});
}

TEST_F(RelayTest, ListensWhereNodesDoButNotOnTls) {
  EXPECT_EQ(relay->listen({"127.0.0.1", 0, {}, true}).error().code, Errc::invalid_argument);
  EXPECT_EQ(relay->listen(over).error().code, Errc::invalid_argument);
}

// Whatever call of the system fails, messages arrive in the end: the nodes dial again.
TEST_F(RelayTest, AFailingCallLosesNothing) {
  for (std::size_t at_call = 0; at_call < 60; ++at_call) {
    calls.made = 0;
    calls.fail_at = at_call;
    const std::size_t before = right.messages.size();
    left.send(right.node->id(), "message " + std::to_string(at_call));
    run_until([&] { return right.messages.size() > before; });
    calls.fail_at = net::testing::FailingCalls::kNever;
  }
  EXPECT_EQ(right.messages.size(), 60U);
}

}  // namespace
}  // namespace peercore::node::testing
