#include "peercore/wire/websocket/frame.hpp"

#include <gtest/gtest.h>

#include "wire/websocket/frames.hpp"

namespace peercore::wire::websocket {
namespace {

using namespace std::string_view_literals;

constexpr MaskKey kRawFrameKey{0x37, 0xFA, 0x21, 0x3D};

TEST(WebSocketFrameTest, AHeaderMayBeSplitAtAnyByte) {
  FrameHeaderReader reader;
  for (const std::size_t size : {0U, 125U, 126U, 65535U, 65536U}) {
    const std::string frame = RawFrame{.opcode = 2, .payload = std::string(size, 'x'), .masked = true}.bytes();
    for (std::size_t split = 0; split < frame.size() - size; ++split) {
      std::string_view front = std::string_view(frame).substr(0, split);
      std::string_view rest = std::string_view(frame).substr(split);
      ASSERT_EQ(reader.read(front), FrameHeaderReader::Status::incomplete);
      EXPECT_TRUE(front.empty());
      ASSERT_EQ(reader.read(rest), FrameHeaderReader::Status::complete);
      EXPECT_EQ(rest.size(), size);
      EXPECT_EQ(reader.header().payload_bytes, size);
      EXPECT_EQ(reader.header().mask, kRawFrameKey);
    }
  }
}

TEST(WebSocketFrameTest, AMalformedHeaderIsRejectedBeforeItsMaskArrives) {
  for (std::string_view header : {
           "\x09\x80"sv,                                  // a fragmented ping
           "\x89\xFE"sv,                                  // a ping with an extended length
           "\x82\xFE\x00\x7D"sv,                          // 125 in 16 bits
           "\x82\xFF\x00\x00\x00\x00\x00\x00\xFF\xFF"sv,  // 65,535 in 64 bits
           "\x82\xFF\x80\x00\x00\x00\x00\x00\x00\x00"sv,  // the highest bit is set
       }) {
    EXPECT_EQ(FrameHeaderReader().read(header), FrameHeaderReader::Status::malformed);
  }
}

TEST(WebSocketFrameTest, MaskingContinuesAtAnyOffset) {
  const std::string payload = "a payload that is several machine words long";
  const std::string frame = RawFrame{.payload = payload, .masked = true}.bytes();
  for (std::size_t split = 0; split <= payload.size(); ++split) {
    std::string out = frame.substr(0, frame.size() - payload.size());
    append_payload(out, payload.substr(0, split), kRawFrameKey, 0);
    append_payload(out, payload.substr(split), kRawFrameKey, split);
    EXPECT_EQ(out, frame) << split;
  }
}

}  // namespace
}  // namespace peercore::wire::websocket
