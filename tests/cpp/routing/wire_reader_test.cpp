#include "peercore/routing/wire_reader.hpp"

#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "gtest/gtest.h"

namespace peercore::routing {
namespace {

constexpr std::string_view kText =
    R"({"message_id": "m~2", "forward": {"original_sender": "a", "final_destination": "d", "path": ["a", "b"], )"
    R"("hop_count": 0, "max_hops": 10, "ttl": 60, "expires_at": "2026-01-02T03:05:05+00:00", "via": ["x"], )"
    R"("signature": "sig"}, "payload": { "n":"é\n" }})";

bool is_read(std::string_view text) {
  HopMessage message;
  std::vector<std::string_view> path;
  return read_wire(text, path, message);
}

std::string changed(std::string_view part, std::string_view other) {
  return std::string(kText).replace(kText.find(part), part.size(), other);
}

TEST(WireReader, ReadsEveryFieldAndLeavesThePayloadAsItCame) {
  HopMessage message;
  std::vector<std::string_view> path;
  ASSERT_TRUE(read_wire(kText, path, message));
  EXPECT_EQ(path, (std::vector<std::string_view>{"a", "b"}));
  EXPECT_EQ(message.payload, R"({ "n":"é\n" })");
  message.path = message.path.first(1);
  std::string again;
  append_wire(message, "b", message.id, again);
  EXPECT_EQ(again, kText);
}

TEST(WireReader, AMessageWithoutWayBackAndSignatureHasNoExtension) {
  HopMessage message;
  std::vector<std::string_view> path;
  const std::string text = changed(R"(, "via": ["x"], "signature": "sig")", "");
  ASSERT_TRUE(read_wire(text, path, message));
  EXPECT_EQ(message.extension, nullptr);
}

TEST(WireReader, TakesNoPartOfAMessage) {
  for (std::size_t size = 0; size < kText.size(); ++size) {
    EXPECT_FALSE(is_read(kText.substr(0, size))) << size;
  }
}

TEST(WireReader, LeavesEveryOtherFormToAGeneralReader) {
  const std::pair<std::string_view, std::string> others[] = {
      {"m~2", ""},
      {"m~2", "é"},
      {"m~2", R"(\u0041)"},
      {"m~2", std::string(513, 'm')},
      {R"("sig")", '"' + std::string(1025, 's') + '"'},
      {R"(["a", "b"])", "[]"},
      {R"(["a", "b"])", R"(["a", ])"},
      {"10", "-1"},
      {"10", "010"},
      {"10", "1.5"},
      {"10", "2147483648"},
      {"2026-01", "2026-13"},
      {R"({ "n":"é\n" })", "[{}]"},
      {R"({ "n":"é\n" })", R"({"n": })"},
      {R"({ "n":"é\n" })", R"({}, "forward": {})"},
  };
  for (const auto& [part, other] : others) {
    EXPECT_FALSE(is_read(changed(part, other))) << other;
  }
}

TEST(WireReader, APathHasItsLimit) {
  std::string path = R"(["a")";
  for (int more = 0; more < 63; ++more) {
    path += R"(, "a")";
  }
  EXPECT_TRUE(is_read(changed(R"(["a", "b"])", path + "]")));
  EXPECT_FALSE(is_read(changed(R"(["a", "b"])", path + R"(, "a"])")));
}

}  // namespace
}  // namespace peercore::routing
