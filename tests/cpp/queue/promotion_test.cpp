// How many scheduled messages are promoted at once, and what happens when that fails.
#include <string>

#include "gtest/gtest.h"
#include "peercore/queue/queue.hpp"
#include "queue/fake_store.hpp"

namespace peercore::queue {
namespace {

using namespace std::chrono_literals;
using testing::FakeStore;
using testing::kNow;

constexpr Instant kDue = kNow + 1h;

struct DelayRules {
  void schedule(const std::string& id, const std::string& payload = "{}") {
    ASSERT_TRUE(queue.enqueue({id, "alice", "bob", "note", payload, 5, 5, kDue + 1h, kDue}, kNow));
  }
  /// Stores a message as an older release does, which does not see the scheduled ones.
  void reuse(const std::string& id) {
    ASSERT_TRUE(store.insert({id, "alice", "bob", "note", "{}", 5, 5, kLatest}, "", to_text(kLatest)).value());
  }

  FakeStore store;
  Queue queue{store, Config{}};
};

TEST(Promotion, BeginsExactlyAtTheDueTime) {
  DelayRules rules;
  rules.schedule("a");
  EXPECT_FALSE(rules.queue.can_promote(kDue - 1us).value());
  EXPECT_TRUE(rules.queue.can_promote(kDue).value());
  EXPECT_EQ(rules.queue.peer_online("bob", 10, {}, kDue - 1us).value().size(), 0U);
  EXPECT_EQ(rules.queue.peer_online("bob", 10, {}, kDue).value().size(), 1U);
}

TEST(Promotion, ALargePayloadEndsTheSlice) {
  DelayRules rules;
  rules.schedule("large", '"' + std::string(Queue::kMaxPromotedBytes, 'x') + '"');
  rules.schedule("small");
  ASSERT_TRUE(rules.queue.promote(kDue));
  EXPECT_TRUE(rules.store.has("large"));
  EXPECT_FALSE(rules.store.has("small"));
}

TEST(Promotion, ReportsEveryErrorOfTheStore) {
  for (std::size_t call = 0;; ++call) {
    DelayRules rules;
    rules.schedule("other", "1");
    rules.schedule("same");
    rules.schedule("free");
    rules.reuse("other");
    rules.reuse("same");
    const std::size_t failing_call = rules.store.calls + call;
    rules.store.failing_call = failing_call;
    const auto promoted = rules.queue.promote(kDue);
    if (promoted) {
      EXPECT_EQ(rules.store.calls, failing_call);
      EXPECT_TRUE(rules.store.has("other~1"));
      EXPECT_EQ(rules.store.rows.size(), 4U);
      return;
    }
    ASSERT_EQ(promoted.error().code, Errc::store_io);
  }
}

}  // namespace
}  // namespace peercore::queue
