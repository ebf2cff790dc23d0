// Peers that hold valid keys and say random things, half of them well-formed. The node ends the link or lives with it,
// in bounded memory, and its session is as good as before for whoever comes next.

#include <cstdint>
#include <random>
#include <string>

#include "gtest/gtest.h"
#include "link/raw_peer.hpp"

namespace peercore::link::sim {
namespace {

using testing::RawPeer;
using testing::TestNode;

constexpr Seconds kNow{1000.0};

class Babbler {
 public:
  explicit Babbler(std::uint64_t seed) : random_(seed) {}

  std::uint64_t below(std::uint64_t limit) { return random_() % limit; }

  std::string record() {
    std::string frames;
    for (std::uint64_t i = below(6) + 1; i > 0 && frames.size() < 15'000; --i) {
      frames += frame();
    }
    return frames.substr(0, kMaxPlaintext);
  }

 private:
  std::string frame() {
    const std::size_t lane = below(kLanes);
    switch (below(12)) {
      case 0:
        return "\x02" + number();
      case 1:
        return below(2) == 0 ? "\x03" + number() : "\x0b" + number() + number();
      case 2:
        return std::string(1, static_cast<char>(first_byte(FrameKind::report, lane))) + number() + number();
      case 3:
        return std::string(1, static_cast<char>(0x80 + below(0x40))) + RawPeer::number(4) + "skip";
      case 4:
        return below(20) == 0 ? std::string("\x05\x00", 2) : std::string();
      case 5:
        return below(20) == 0 ? noise(below(40)) : std::string();
      case 6:
        return below(20) == 0 ? std::string(below(2), '\x0a') + RawPeer::data_frame(noise(below(30)), lane)
                              : std::string();
      default:
        return RawPeer::data_frame(message(), lane);
    }
  }

  std::string message() {
    const std::size_t size = below(10) == 0 ? below(10'000) : below(100);
    std::string body(1, static_cast<char>(below(below(50) == 0 ? 8 : 4)));
    body += body[0] == 0 ? "" : RawPeer::number(below(1000));
    body += std::string("\x01t") + std::string(size, 'p');
    // Now and then it promises more than it has.
    return RawPeer::number(body.size() + (below(30) == 0 ? below(100'000) : 0)) + body;
  }

  std::string number() { return RawPeer::number(below(4) == 0 ? random_() >> below(64) : 0); }

  std::string noise(std::size_t size) {
    std::string bytes(size, '\0');
    for (char& byte : bytes) {
      byte = static_cast<char>(random_());
    }
    return bytes;
  }

  std::mt19937_64 random_;
};

TEST(LinkHostileSim, ANodeOutlivesPeersThatSayAnything) {
  Settings settings;
  settings.max_unfinished_bytes = std::size_t{1} << 20U;
  TestNode node(1, settings);
  TestNode stranger(2);
  node.keeps = false;
  std::uint64_t records = 0;
  for (std::uint64_t seed = 0; seed < 400; ++seed) {
    SCOPED_TRACE(seed);
    Babbler babbler(seed);
    ASSERT_TRUE(node.session().send(testing::one_way("n", "for whoever listens")).ok());
    const auto link = node.connect(crypto::LinkHandshake::Role::initiator, kNow);
    RawPeer peer(stranger, *link, kNow);
    if (seed % 10 != 0) {
      ASSERT_TRUE(peer.make_hello(static_cast<std::uint8_t>(1 + seed % 100)).ok());
      ASSERT_FALSE(peer.read().empty());
    }
    for (int i = 0; i < 1000 && !link->ended(); ++i, ++records) {
      const Result<void> taken = peer.send(babbler.record());
      EXPECT_EQ(taken.ok(), !link->error());
      static_cast<void>(peer.read());
    }
    EXPECT_LE(node.link_context().memory_bytes(), std::size_t{8} << 20U);
  }
  EXPECT_GT(records, 2000U);
  EXPECT_GT(node.received, 2000U);
  EXPECT_GT(node.link_context().counters().violations, 300U);

  const auto link = node.connect(crypto::LinkHandshake::Role::initiator, kNow);
  const auto other = stranger.connect(crypto::LinkHandshake::Role::responder, kNow);
  testing::exchange(*link, *other, kNow);
  EXPECT_TRUE(link->open()) << (link->error() ? link->error()->message() : "");
  EXPECT_TRUE(other->open()) << (other->error() ? other->error()->message() : "");
  EXPECT_GT(stranger.received, 0U);
  EXPECT_EQ(stranger.messages.back().payload, "for whoever listens");
}

}  // namespace
}  // namespace peercore::link::sim
