#include "peercore/link/record.hpp"

#include <gtest/gtest.h>

#include <array>
#include <cstring>
#include <string>
#include <vector>

namespace peercore::link {
namespace {

class RecordTest : public ::testing::Test {
 protected:
  std::string record(std::string_view text) {
    char* const at = writer.begin();
    std::memcpy(at, text.data(), text.size());
    EXPECT_TRUE(writer.seal(text.size(), sealing).ok());
    std::string bytes(writer.unsent());
    writer.sent(bytes.size());
    return bytes;
  }
  /// Leaves the record in `plaintext`, if one is complete.
  Violation next(std::string_view& bytes) {
    RecordReader::Sealed sealed;
    const Violation wrong = reader.next(bytes, sealed);
    plaintext = {};
    if (!sealed.bytes.empty()) {
      plaintext = {opened.data(), opening.open(sealed.bytes, opened.data()).value()};
    }
    return wrong;
  }

  OutputBuffers buffers;
  RecordWriter writer{buffers};
  RecordReader reader;
  std::array<char, kMaxPlaintext> opened{};
  std::string_view plaintext;
  crypto::NoiseCipher sealing = crypto::NoiseCipher::create({}, crypto::AesGcm::Use::seal).value();
  crypto::NoiseCipher opening = crypto::NoiseCipher::create({}, crypto::AesGcm::Use::open).value();
};

TEST_F(RecordTest, OpensWhatWasSealedHoweverItComes) {
  const std::vector<std::string> texts{"a", std::string(kMaxPlaintext, 'm'), std::string(300, 'b')};
  for (const std::size_t piece : {std::size_t{1}, std::size_t{2}, std::size_t{1000}, std::size_t{100'000}}) {
    std::string wire;
    for (const std::string& text : texts) {
      wire += record(text);
    }
    std::vector<std::string> read;
    for (std::size_t at = 0; at < wire.size(); at += piece) {
      std::string_view bytes = std::string_view(wire).substr(at, piece);
      while (!bytes.empty()) {
        ASSERT_EQ(next(bytes), Violation::none);
        if (plaintext.data() != nullptr) {
          read.emplace_back(plaintext);
        }
      }
    }
    EXPECT_EQ(read, texts) << piece;
  }
}

TEST_F(RecordTest, WhatIsBorrowedStandsWhereItBelongs) {
  const std::string_view text = "head????tail";
  for (int i = 0; i < 2; ++i) {
    char* const at = writer.begin();
    text.copy(at, text.size());
    if (i == 0) {
      writer.borrow(at + 4, "body");
    }
    ASSERT_TRUE(writer.seal(text.size(), sealing).ok());
  }
  std::string_view bytes = writer.unsent();
  ASSERT_EQ(next(bytes), Violation::none);
  EXPECT_EQ(plaintext, "headbodytail");
  ASSERT_EQ(next(bytes), Violation::none);
  EXPECT_EQ(plaintext, "head????tail") << "for one record only";
}

TEST_F(RecordTest, RefusesSizesThatCannotBe) {
  for (const std::string& size :
       {std::string("\x00\x00", 2), std::string("\x00\x0F", 2), std::string("\x40\x11"), std::string("\xFF\xFF")}) {
    std::string_view bytes = size;
    RecordReader::Sealed sealed;
    EXPECT_EQ(RecordReader().next(bytes, sealed), Violation::record_size);
  }
}

TEST_F(RecordTest, DivertedRecordsFillTheRoomWithNothingButWhatIsEncrypted) {
  std::string room(kMaxRecord + 30, '?');
  writer.divert(room);
  for (const std::string_view text : {"a secret", "another one"}) {
    text.copy(writer.begin(), text.size());
    EXPECT_EQ(room.find(text), std::string::npos);
    ASSERT_TRUE(writer.seal(text.size(), sealing).ok());
  }
  EXPECT_EQ(writer.begin(), nullptr) << "a third might not fit";
  EXPECT_TRUE(writer.unsent().empty());
  std::string_view bytes = std::string_view(room).substr(0, writer.end_diversion());
  EXPECT_EQ(room.find_first_not_of('?', bytes.size()), std::string::npos);
  ASSERT_EQ(next(bytes), Violation::none);
  EXPECT_EQ(plaintext, "a secret");
  ASSERT_EQ(next(bytes), Violation::none);
  EXPECT_EQ(plaintext, "another one");
  EXPECT_TRUE(bytes.empty());
  EXPECT_FALSE(record("in the buffer again").empty());
}

TEST_F(RecordTest, ABufferHoldsFourLargeRecordsAndGoesBack) {
  for (int i = 0; i < 4; ++i) {
    ASSERT_NE(writer.begin(), nullptr);
    ASSERT_TRUE(writer.seal(kMaxPlaintext, sealing).ok());
  }
  EXPECT_EQ(writer.begin(), nullptr);
  EXPECT_EQ(writer.unsent().size(), 4 * kMaxRecord);
  writer.sent(kMaxRecord);
  EXPECT_EQ(writer.unsent().size(), 3 * kMaxRecord);
  writer.sent(3 * kMaxRecord);
  EXPECT_TRUE(writer.unsent().empty());
  RecordWriter other(buffers);
  other.write_unencrypted("handshake");
  EXPECT_EQ(other.unsent(), "handshake");
  EXPECT_EQ(buffers.memory_bytes(), OutputBuffers::kBytes) << "the same one again";
}

}  // namespace
}  // namespace peercore::link
