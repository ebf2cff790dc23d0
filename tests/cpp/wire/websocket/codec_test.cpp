#include "peercore/wire/websocket/codec.hpp"

#include <gmock/gmock.h>
#include <gtest/gtest.h>
#include <malloc.h>

#include <ostream>

#include "wire/websocket/frames.hpp"

namespace peercore::wire::websocket {

std::ostream& operator<<(std::ostream& out, const Seen& seen) {
  return out << "event " << static_cast<int>(seen.event) << " code " << seen.code << " with " << seen.payload.size()
             << " bytes " << seen.payload.substr(0, 40);
}

namespace {

using namespace std::string_literals;
using testing::ElementsAre;

void fill_with_rfc_key(std::span<std::uint8_t, 4> key) {
  key[0] = 0x37;
  key[1] = 0xFA;
  key[2] = 0x21;
  key[3] = 0x3D;
}

// RFC 6455 §5.7.
TEST(WebSocketCodecTest, ReadsTheExamplesOfTheRfc) {
  EXPECT_THAT(events_of("\x81\x05Hello"s), ElementsAre(text("Hello")));
  EXPECT_THAT(events_of("\x81\x85\x37\xfa\x21\x3d\x7f\x9f\x4d\x51\x58"s, 1, Role::server), ElementsAre(text("Hello")));
  EXPECT_THAT(events_of("\x01\x03Hel\x80\x02lo"s), ElementsAre(text("Hello")));
  EXPECT_THAT(events_of("\x89\x05Hello"s), ElementsAre(ping("Hello")));
  EXPECT_THAT(events_of("\x8a\x85\x37\xfa\x21\x3d\x7f\x9f\x4d\x51\x58"s, 3, Role::server), ElementsAre(pong("Hello")));
  EXPECT_THAT(events_of("\x82\x7E\x01\x00"s + std::string(256, 'b')), ElementsAre(binary(std::string(256, 'b'))));
  EXPECT_THAT(events_of("\x82\x7F\x00\x00\x00\x00\x00\x01\x00\x00"s + std::string(65536, 'b')),
              ElementsAre(binary(std::string(65536, 'b'))));
}

TEST(WebSocketCodecTest, WritesTheExamplesOfTheRfc) {
  std::string out;
  WebSocketCodec server(Role::server);
  ASSERT_TRUE(server.append(out, Opcode::text, "Hello"));
  EXPECT_EQ(out, "\x81\x05Hello"s);
  out.clear();
  WebSocketCodec client(Role::client, {}, fill_with_rfc_key);
  ASSERT_TRUE(client.append(out, Opcode::text, "Hello"));
  EXPECT_EQ(out, "\x81\x85\x37\xfa\x21\x3d\x7f\x9f\x4d\x51\x58"s);
  out.clear();
  ASSERT_TRUE(client.append(out, Opcode::pong, "Hello"));
  EXPECT_EQ(out, "\x8a\x85\x37\xfa\x21\x3d\x7f\x9f\x4d\x51\x58"s);
}

TEST(WebSocketCodecTest, WhatOneSideWritesTheOtherReads) {
  for (const std::size_t size : {0U, 1U, 125U, 126U, 127U, 4095U, 4096U, 4097U, 65535U, 65536U, 100'000U}) {
    for (const Role role : {Role::client, Role::server}) {
      std::string out;
      WebSocketCodec writer(role, {}, fill_with_rfc_key);
      ASSERT_TRUE(writer.append(out, Opcode::binary, std::string(size, '\xFF')));
      ASSERT_TRUE(writer.append(out, Opcode::text, std::string(size, 'x')));
      const Role reader = role == Role::client ? Role::server : Role::client;
      EXPECT_THAT(events_of(out, 1000, reader),
                  ElementsAre(binary(std::string(size, '\xFF')), text(std::string(size, 'x'))));
    }
  }
}

TEST(WebSocketCodecTest, ManyMessagesComeOutOfOneReadInOrder) {
  std::string bytes;
  std::vector<Seen> expected;
  for (int number = 0; number < 100; ++number) {
    bytes += RawFrame{1, std::to_string(number)}.bytes();
    expected.push_back(text(std::to_string(number)));
  }
  for (const std::size_t piece : {1U, 2U, 3U, 7U, 4096U, 1U << 20U}) {
    EXPECT_EQ(events_of(bytes, piece), expected);
  }
}

TEST(WebSocketCodecTest, TheCloseHandshakeFromBothSides) {
  std::string out;
  WebSocketCodec client(Role::client, {}, fill_with_rfc_key);
  ASSERT_TRUE(client.append_close(out, 1000, "bye"));
  EXPECT_TRUE(client.close_sent());
  ASSERT_TRUE(client.append_close(out, 1001)) << "a second one is not sent";
  EXPECT_THAT(events_of(out, 1, Role::server), ElementsAre(close(1000, "bye")));
  std::string more;
  const Result<void> late = client.append(more, Opcode::text, "late");
  ASSERT_FALSE(late);
  EXPECT_EQ(late.error().code, Errc::connection_lost);
  EXPECT_EQ(more, "");
  // Until the other side has closed, its messages still come.
  EXPECT_THAT(events_of(client, bytes_of({{1, "still"}, {8, "\x03\xE8"}, {1, "never"}}), 1),
              ElementsAre(text("still"), close(1000)));
  EXPECT_TRUE(client.close_received());
}

TEST(WebSocketCodecTest, ACloseWithoutACodeIsSentWithoutOne) {
  std::string out;
  WebSocketCodec server(Role::server);
  ASSERT_TRUE(server.append_close(out, kNoStatus));
  EXPECT_EQ(out, "\x88\x00"s);
  EXPECT_THAT(events_of(out), ElementsAre(close(kNoStatus)));
}

TEST(WebSocketCodecTest, WhatMayNotBeSentIsRefusedWithNothingAppended) {
  std::string out;
  WebSocketCodec server(Role::server);
  EXPECT_FALSE(server.append(out, Opcode::ping, std::string(126, 'x')));
  for (const std::uint16_t code : std::initializer_list<std::uint16_t>{0, 999, 1004, 1006, 1015, 2999, 5000}) {
    EXPECT_FALSE(server.append_close(out, code)) << code;
  }
  EXPECT_FALSE(server.append_close(out, 1000, std::string(124, 'x')));
  EXPECT_FALSE(server.append_close(out, kNoStatus, "a reason"));
  EXPECT_EQ(out, "");
  EXPECT_FALSE(server.close_sent());
  ASSERT_TRUE(server.append_close(out, 4999, std::string(123, 'x')));
}

TEST(WebSocketCodecTest, EveryFrameOfAClientHasAKeyOfItsOwn) {
  int asked = 0;
  WebSocketCodec client(Role::client, {},
                        [&asked](std::span<std::uint8_t, 4> key) { key[0] = static_cast<std::uint8_t>(++asked); });
  std::string out;
  ASSERT_TRUE(client.append(out, Opcode::text, "a"));
  ASSERT_TRUE(client.append(out, Opcode::text, "b"));
  ASSERT_TRUE(client.append_close(out, 1000));
  EXPECT_EQ(asked, 3);
  EXPECT_THAT(events_of(out, 1, Role::server), ElementsAre(text("a"), text("b"), close(1000)));
}

TEST(WebSocketCodecTest, AMessageIsAsLargeAsTheLimitButNotLarger) {
  const CodecLimits limits{100};
  EXPECT_THAT(events_of(RawFrame{1, std::string(100, 'x')}.bytes(), 7, Role::client, limits),
              ElementsAre(text(std::string(100, 'x'))));
  for (const std::size_t piece : {1U, 7U, 4096U}) {
    EXPECT_THAT(events_of(RawFrame{1, std::string(101, 'x')}.bytes(), piece, Role::client, limits),
                ElementsAre(error(kMessageTooBig)));
    EXPECT_THAT(events_of(bytes_of({{2, std::string(60, 'x'), false}, {9, "p"}, {0, std::string(41, 'x')}}), piece,
                          Role::client, limits),
                ElementsAre(ping("p"), error(kMessageTooBig)));
  }
}

TEST(WebSocketCodecTest, AHugeLengthIsRefusedBeforeItsBytesCome) {
  WebSocketCodec codec(Role::client);
  EXPECT_THAT(events_of(codec, "\x82\x7F\x7F\xFF\xFF\xFF\xFF\xFF\xFF\xFF!"s, 64), ElementsAre(error(kMessageTooBig)));
  EXPECT_EQ(codec.error().code, Errc::websocket_too_large);
  EXPECT_EQ(codec.error().message(), "a message is larger than the limit");
}

// A sanitizer's allocator reports nothing.
TEST(WebSocketCodecTest, WhatHeldALargeMessageIsGivenBackWithTheNextPing) {
  const auto held = [] { return ::mallinfo2().uordblks + ::mallinfo2().hblkhd; };
  constexpr std::size_t kLittle = 100'000;
  WebSocketCodec codec(Role::client);
  // The large message is fragmented, because the codec does not buffer one that arrives in one piece.
  const std::string frames = bytes_of({{2, std::string(1'000'000, 'b'), false}, {0, ""}, {2, "small"}, {9, ""}});
  const std::size_t before = held();
  std::string_view input = frames;
  EXPECT_EQ(codec.next(input), WebSocketCodec::Event::binary);
  EXPECT_EQ(codec.payload().size(), 1'000'000U);
  const std::size_t during = held();
  EXPECT_EQ(codec.next(input), WebSocketCodec::Event::binary);
  EXPECT_GT(held() + kLittle, during) << "the next message may be a large one again";
  EXPECT_EQ(codec.next(input), WebSocketCodec::Event::ping);
  EXPECT_LT(held(), before + kLittle);
}

TEST(WebSocketCodecTest, AfterAnErrorNothingIsRead) {
  WebSocketCodec codec(Role::client);
  EXPECT_THAT(events_of(codec, bytes_of({{3, ""}, {1, "more"}}), 100), ElementsAre(error(kProtocolError)));
  EXPECT_THAT(events_of(codec, RawFrame{1, "more"}.bytes(), 100), ElementsAre());
}

}  // namespace
}  // namespace peercore::wire::websocket
