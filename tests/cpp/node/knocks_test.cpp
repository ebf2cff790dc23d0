#include "peercore/node/knocks.hpp"

#include <gtest/gtest.h>

#include <cstdint>
#include <string>
#include <vector>

#include "node/test_nodes.hpp"

namespace peercore::node::testing {
namespace {

class KnocksTest : public TwoNodes {
 protected:
  void answer_with(const Config& config) {
    right.start(config);
    right.listen(at);
    right.node->knocks().set_handler([this](std::uint64_t number, const std::string& from, std::string_view request) {
      EXPECT_EQ(from, left.node->id());
      EXPECT_EQ(request, "request");
      heard.push_back(number);
    });
  }
  void knock() {
    const auto note = [this](const Result<std::string>& response) {
      outcomes.push_back(response ? response.value() : "failed");
    };
    EXPECT_TRUE(left.node->knocks().knock(at, right.node->id(), "request", note));
  }

  std::vector<std::uint64_t> heard;
  std::vector<std::string> outcomes;
};

TEST_F(KnocksTest, LeavesTheLinkAlone) {
  answer_with({});
  dial(left, at);
  knock();
  run_until([&] { return !heard.empty(); });
  EXPECT_FALSE(right.node->knocks().respond(heard[0], std::string(Knocks::kMaxBytes + 1, 'x')));
  EXPECT_TRUE(right.node->knocks().respond(heard[0], "response"));
  left.ask(right.node->id(), "still there?");
  run_until([&] { return right.node->knocks().size() == 0 && !left.answered.empty(); });
  EXPECT_EQ(outcomes, std::vector<std::string>{"response"});
  EXPECT_EQ(right.node->counters().opened, 1U);
  EXPECT_EQ(right.node->handshakes(), 0U);
}

TEST_F(KnocksTest, DropsTheOldestOfTooMany) {
  Config config;
  config.max_handshakes = config.max_handshakes_per_source = 2;
  answer_with(config);
  for (std::size_t count = 1; count <= 3; ++count) {
    knock();
    run_until([&] { return heard.size() == count; });
  }
  run_until([&] { return !outcomes.empty(); });
  for (std::size_t index = 0; index < 2; ++index) {
    EXPECT_TRUE(right.node->knocks().respond(heard[index], std::to_string(index)));
  }
  run_until([&] { return outcomes.size() == 2; });
  EXPECT_EQ(outcomes, (std::vector<std::string>{"failed", "1"}));
}

TEST_F(KnocksTest, TimesOutAsAHandshakeDoes) {
  Config config;
  config.link.handshake_timeout = Seconds{0.02};
  answer_with(config);
  knock();
  run_until([&] { return !outcomes.empty(); });
  EXPECT_EQ(outcomes[0], "failed");
  EXPECT_EQ(right.node->knocks().size(), 0U);
}

}  // namespace
}  // namespace peercore::node::testing
