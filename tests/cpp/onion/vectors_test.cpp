// The vectors of docs/internals/formats/onion.md, which another implementation made: ours makes the same packets, and
// reads them.

#include <gtest/gtest.h>

#include <algorithm>
#include <string>
#include <vector>

#include "crypto/vector_file.hpp"
#include "peercore/base/hex.hpp"
#include "peercore/crypto/bytes.hpp"
#include "peercore/crypto/sha256.hpp"
#include "peercore/onion/circuit_end.hpp"
#include "peercore/onion/circuit_table.hpp"
#include "peercore/onion/packet_reader.hpp"
#include "peercore/onion/packet_writer.hpp"
#include "peercore/onion/reply_block.hpp"

namespace peercore::onion {
namespace {

using crypto::Vector;

template <class Array>
Array array_of(const std::string& bytes) {
  Array array{};
  EXPECT_EQ(bytes.size(), array.size());
  std::copy_n(bytes.begin(), std::min(bytes.size(), array.size()), array.begin());
  return array;
}

std::vector<Hop> path_of(const Vector& vector) {
  std::vector<Hop> path;
  for (std::size_t i = 0; i < vector.all("hop_id").size(); ++i) {
    const std::string& delay = vector.all("hop_delay_ms")[i];
    path.push_back(
        {array_of<PeerId>(vector.all("hop_id")[i]), static_cast<std::uint8_t>(vector.all("hop_key_number")[i].at(0)),
         crypto::dh_pair(vector.all("hop_secret")[i]).public_key(),
         std::chrono::milliseconds(static_cast<std::uint8_t>(delay[0]) * 256 + static_cast<std::uint8_t>(delay[1]))});
  }
  return path;
}

Randomness randomness_of(const Vector& vector) {
  Randomness random;
  const std::vector<std::string>& secrets = vector.all("lock_secret");
  for (std::size_t i = 0; i < secrets.size(); ++i) {
    random.keys[i] = crypto::secret_of(secrets[i]);
  }
  random.padding = array_of<decltype(random.padding)>(vector.one("padding"));
  return random;
}

// A reader with the key of a vector's nth hop.
PacketReader reader_of(const Vector& vector, std::size_t hop) {
  PacketReader reader;
  for (int number = 0; number < static_cast<std::uint8_t>(vector.all("hop_key_number")[hop][0]); ++number) {
    reader.add_key(crypto::dh_pair(std::string(32, 'k')));
  }
  reader.add_key(crypto::dh_pair(vector.all("hop_secret")[hop]));
  return reader;
}

// Reads the packets of a vector as its hops do. Returns the payload at the end.
std::string travel(const Vector& vector) {
  const std::vector<std::string>& packets = vector.all("packet");
  std::string packet = packets.front();
  for (std::size_t i = 0; i < packets.size(); ++i) {
    EXPECT_EQ(to_hex(packet), to_hex(packets[i])) << "hop " << i;
    EXPECT_EQ(reader_of(vector, i).open(packet).refusal, Refusal::none) << "hop " << i;
  }
  return packet.substr(kHeaderBytes);
}

TEST(OnionVectors, messages_are_those_of_the_document) {
  std::size_t compared = 0;
  LayerCipher cipher;
  for (const Vector& vector : crypto::read_vectors("onion/packets.vectors")) {
    if (!vector.has("opened")) {
      continue;
    }
    std::string packet;
    const std::string& expected = vector.one("packet");
    ASSERT_TRUE(
        write_packet(cipher, path_of(vector), vector.one("content"), expected.size(), randomness_of(vector), packet));
    EXPECT_EQ(to_hex(packet), to_hex(expected));
    EXPECT_EQ(to_hex(travel(vector)), to_hex(vector.one("opened")));
    ++compared;
  }
  EXPECT_EQ(compared, 3U);
}

TEST(OnionVectors, answers_are_those_of_the_document) {
  std::size_t compared = 0;
  LayerCipher cipher;
  for (const Vector& vector : crypto::read_vectors("onion/packets.vectors")) {
    if (!vector.has("block")) {
      continue;
    }
    const Result<MadeReplyBlock> made =
        make_reply_block(cipher, path_of(vector), array_of<PeerId>(vector.one("block_id")),
                         crypto::secret_of(vector.one("block_key")), randomness_of(vector));
    ASSERT_TRUE(made);
    std::string block(ReplyBlock::kBytes, '?');
    made.value().block.write(block.data());
    EXPECT_EQ(to_hex(block), to_hex(vector.one("block")));
    std::string packet;
    ASSERT_TRUE(write_answer(cipher, ReplyBlock::read(block.data()), vector.one("content"), 2048, packet));
    EXPECT_EQ(to_hex(packet), to_hex(vector.one("packet")));
    std::string payload = travel(vector);
    std::string_view content;
    ASSERT_TRUE(read_answer(cipher, made.value().keys, payload.data(), payload.size(), content));
    EXPECT_EQ(content, vector.one("content"));
    ++compared;
  }
  EXPECT_EQ(compared, 1U);
}

// The cells of one direction, on every link. The nth link's circuit has the id 100 + n.
void compare_cells(const Vector& vector, const std::string& direction, CircuitEnd& from, CircuitEnd& to,
                   std::vector<CircuitTable>& relays) {
  const std::vector<std::string>& texts = vector.all("text_" + direction);
  const std::vector<std::string>& cells = vector.all(direction);
  const std::size_t links = relays.size() + 1;
  ASSERT_EQ(cells.size(), texts.size() * links);
  for (std::size_t number = 0; number < texts.size(); ++number) {
    std::string cell(kCellBytes, '?');
    const bool there = direction == "there";
    ASSERT_TRUE(from.write(there ? 100 : 100 + relays.size(), texts[number], cell.data()));
    for (std::size_t step = 0; step < links; ++step) {
      const std::size_t link = there ? step : relays.size() - step;
      EXPECT_EQ(to_hex(cell), to_hex(cells[number * links + link])) << direction << " " << link;
      if (step < relays.size()) {
        CircuitTable& relay = relays[there ? step : relays.size() - 1 - step];
        EXPECT_NE(relay.pass(there ? "before" : "after", cell.data(), {}), nullptr);
      }
    }
    EXPECT_EQ(to.read(cell.data()).value(), texts[number]);
  }
}

TEST(OnionVectors, circuits_are_those_of_the_document) {
  std::size_t compared = 0;
  LayerCipher cipher;
  for (const Vector& vector : crypto::read_vectors("onion/packets.vectors")) {
    if (!vector.has("there")) {
      continue;
    }
    std::string packet;
    CircuitEnd begin =
        CircuitEnd::open(cipher, path_of(vector), vector.one("content"), randomness_of(vector), packet).value();
    std::vector<CircuitTable> relays;
    const std::vector<std::string>& packets = vector.all("packet");
    for (std::size_t i = 0; i < packets.size(); ++i) {
      EXPECT_EQ(to_hex(packet), to_hex(packets[i])) << "hop " << i;
      const PacketReader::Opened opened = reader_of(vector, i).open(packet);
      ASSERT_EQ(opened.refusal, Refusal::none);
      if (i + 1 < packets.size()) {
        ASSERT_TRUE(
            relays.emplace_back(crypto::HashKey{}, 1).add({"before", 100 + i}, {"after", 101 + i}, opened.circuit, {}));
        continue;
      }
      EXPECT_EQ(opened.content, vector.one("content"));
      CircuitEnd end = CircuitEnd::accept(opened.circuit).value();
      compare_cells(vector, "there", begin, end, relays);
      compare_cells(vector, "back", end, begin, relays);
    }
    ++compared;
  }
  EXPECT_EQ(compared, 1U);
}

}  // namespace
}  // namespace peercore::onion
