#include "peercore/routing/multi_hop_message.hpp"

#include "gtest/gtest.h"

namespace peercore::routing {
namespace {

HopMessage message_of_two_hops() {
  static constexpr std::string_view kPath[] = {"a"};
  HopMessage message;
  message.id = "00112233aabbccdd";
  message.original_sender = "a";
  message.final_destination = "d";
  message.payload = R"({"n": 1})";
  message.path = kPath;
  message.ttl_s = 60;
  message.created_us = 1'767'323'045'000'000;
  message.expires_us = 1'767'323'105'000'000;
  message.hop_count = 1;
  message.max_hops = 10;
  return message;
}

TEST(MultiHopMessage, GoesOutAsV12SendsItWithItsDeadline) {
  std::string out;
  append_wire(message_of_two_hops(), "b", "00112233aabbccdd~2", out);
  EXPECT_EQ(out,
            R"({"message_id": "00112233aabbccdd~2", "forward": {"original_sender": "a", "final_destination": "d", )"
            R"("path": ["a", "b"], "hop_count": 1, "max_hops": 10, "ttl": 60, )"
            R"("expires_at": "2026-01-02T03:05:05+00:00"}, "payload": {"n": 1}})");
}

TEST(MultiHopMessage, CarriesTheWayBackAndTheSignature) {
  HopMessage message = message_of_two_hops();
  message.extension = std::make_unique<HopExtension>(HopExtension{{"x", "y"}, "sig"});
  std::string out;
  append_wire(message, "b", message.id, out);
  EXPECT_NE(out.find(R"("via": ["x", "y"], "signature": "sig"}, "payload")"), std::string::npos) << out;
}

TEST(MultiHopMessage, IsStoredInV12sLayout) {
  std::string out;
  append_stored(message_of_two_hops(), "b", "00112233aabbccdd", out);
  EXPECT_EQ(out, R"({"message_id": "00112233aabbccdd", "original_sender": "a", "final_destination": "d", )"
                 R"("payload": {"n": 1}, "path": ["a", "b"], "hop_count": 1, "max_hops": 10, "ttl": 60, )"
                 R"("created_at": "2026-01-02T03:04:05+00:00", "expires_at": "2026-01-02T03:05:05+00:00", )"
                 R"("status": "pending", "retry_count": 0})");
}

TEST(MultiHopMessage, QuotesWhatJsonCannotHoldAsItIs) {
  std::string out;
  append_quoted("a\"\\\n\x01é", out);
  EXPECT_EQ(out, "\"a\\\"\\\\\\u000a\\u0001é\"");
}

TEST(MultiHopMessage, OnlyIdsOfItsOwnFormAskForAConfirmation) {
  const ConfirmedId asked = split_id("00112233aabbccdd~12");
  EXPECT_TRUE(asked.confirmed);
  EXPECT_EQ(asked.base, "00112233aabbccdd");
  for (const std::string_view plain : {"00112233aabbccdd", "job~1", "00112233aabbccdd~", "00112233aabbccdd~x",
                                       "00112233AABBCCDD~1", "00112233aabbccdd~123456", ""}) {
    EXPECT_FALSE(split_id(plain).confirmed) << plain;
    EXPECT_EQ(split_id(plain).base, plain);
  }
}

TEST(MultiHopMessage, StatusesHaveV12sNames) {
  EXPECT_EQ(name_of(HopStatus::pending), "pending");
  EXPECT_EQ(name_of(HopStatus::expired), "expired");
}

}  // namespace
}  // namespace peercore::routing
