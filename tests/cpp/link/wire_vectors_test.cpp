// The example of docs/internals/formats/wire_format.md, which another implementation made: each node in turn is ours,
// and says what the file says when it hears the other's part.

#include <gtest/gtest.h>

#include <fstream>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "crypto/vector_file.hpp"
#include "link/raw_peer.hpp"
#include "peercore/base/hex.hpp"

namespace peercore::link {
namespace {

using testing::one_way;
using testing::RawPeer;
using testing::TestNode;

constexpr Seconds kNow{1000.0};
// Of these two keys the second is the smaller number.
constexpr std::uint8_t kSeedOfA = 2;
constexpr std::uint8_t kSeedOfB = 1;

using Block = std::vector<std::pair<std::string, std::string>>;

std::vector<Block> read_blocks() {
  std::ifstream file(std::string(test_data_folder()) + "/link/session.vectors");
  std::vector<Block> blocks;
  bool inside = false;
  for (std::string line; std::getline(file, line);) {
    if (line.empty() || line.front() == '#') {
      inside = false;
      continue;
    }
    if (!inside) {
      blocks.emplace_back();
    }
    inside = true;
    const std::size_t space = line.find(' ');
    blocks.back().emplace_back(line.substr(0, space), crypto::from_hex(std::string_view(line).substr(space + 1)));
  }
  return blocks;
}

SessionId id_of(std::uint8_t byte) {
  SessionId id;
  id.fill(byte);
  return id;
}

class WireVectorsTest : public ::testing::Test {
 protected:
  void SetUp() override {
    ASSERT_EQ(blocks.size(), 3U);
    a.begin_session(id_of(0xAA));
    b.begin_session(id_of(0xBB));
  }

  /// Plays a block with `ours` in the part that is called `name`. `act` is called after every record that it got or
  /// said.
  template <class Act>
  void play(const Block& block, std::string_view name, TestNode& ours, TestNode& other, Act act) {
    const auto link = ours.connect(crypto::LinkHandshake::Role::initiator, kNow);
    RawPeer peer(other, *link, kNow);
    for (std::size_t record = 0; record < block.size(); ++record) {
      const auto& [speaker, text] = block[record];
      act(record, *link);
      if (speaker != name) {
        ASSERT_TRUE(peer.send(text).ok()) << "record " << record;
        continue;
      }
      const std::vector<std::string> said = peer.read();
      ASSERT_FALSE(said.empty()) << "record " << record;
      EXPECT_EQ(to_hex(said.front()), to_hex(text)) << "record " << record;
    }
  }

  std::vector<Block> blocks = read_blocks();
  TestNode a{kSeedOfA};
  TestNode b{kSeedOfB};
};

TEST_F(WireVectorsTest, TheLeadingNodeSaysWhatTheFileSays) {
  play(blocks[0], "a", a, b, [&](std::size_t record, Link& link) {
    if (record == 2) {
      ASSERT_TRUE(a.session().send({MessageKind::request, 7, "sum", "\x82\x01\x02"}).ok());
    } else if (record == 4) {
      link.ping(kNow);
    } else if (record == 6) {
      link.leave(Reason::leaving, kNow);
    }
  });
  ASSERT_EQ(a.messages.size(), 2U);
  EXPECT_EQ(a.messages[0], testing::Kept(one_way("hi", "there")));
  EXPECT_EQ(a.messages[1], testing::Kept({MessageKind::reply, 7, "", "\x03"}));
  play(blocks[1], "a", a, b, [](std::size_t, Link&) {});
}

TEST_F(WireVectorsTest, TheOtherNodeSaysWhatTheFileSays) {
  ASSERT_TRUE(b.session().send(one_way("hi", "there")).ok());
  play(blocks[0], "b", b, a, [&](std::size_t record, Link&) {
    if (record == 3) {
      ASSERT_TRUE(b.session().send({MessageKind::reply, 7, "", "\x03"}).ok());
    }
  });
  ASSERT_EQ(b.messages.size(), 1U);
  EXPECT_EQ(b.messages[0], testing::Kept({MessageKind::request, 7, "sum", "\x82\x01\x02"}));
  EXPECT_EQ(b.leaving, std::vector{Reason::leaving});
  play(blocks[1], "b", b, a, [](std::size_t, Link&) {});
}

TEST_F(WireVectorsTest, ACompressedPayloadIsRead) {
  const auto link = a.connect(crypto::LinkHandshake::Role::initiator, kNow);
  RawPeer peer(b, *link, kNow);
  ASSERT_TRUE(peer.make_hello().ok());
  ASSERT_TRUE(peer.send(RawPeer::data_frame(blocks[2].at(0).second)).ok());
  ASSERT_EQ(a.messages.size(), 1U);
  EXPECT_EQ(a.messages[0].payload, blocks[2].at(1).second);
}

}  // namespace
}  // namespace peercore::link
