// Which expired messages become dead letters, and that nothing deletes those first.
#include "peercore/queue/expiry.hpp"

#include <memory>
#include <string>
#include <vector>

#include "gmock/gmock.h"
#include "gtest/gtest.h"
#include "peercore/queue/queue.hpp"
#include "queue/fake_store.hpp"

namespace peercore::queue {
namespace {

using namespace std::chrono_literals;
using ::testing::ElementsAre;
using testing::FakeStore;
using ::testing::IsEmpty;
using testing::kNow;

TEST(ExpiryWatchTest, IsActiveUntilTheLastWatcherHasLeft) {
  ExpiryWatch watch;
  watch.add();
  watch.add();
  watch.remove();
  EXPECT_TRUE(watch.is_active());
  watch.remove();
  EXPECT_FALSE(watch.is_active());
}

class Expiry : public ::testing::Test {
 protected:
  void store_message(const std::string& id, const std::string& recipient, Instant expires_at) {
    ASSERT_TRUE(queue_.enqueue({id, "alice", recipient, "note", "{}", 5, 5, expires_at}, kNow));
    queue_.committed();
  }

  /// Scans to the end, one message at a time, and returns the ids that were reported.
  std::vector<std::string> expire_at(Instant now) {
    while (queue_.expire(1, now).value()) {
      queue_.committed();
    }
    queue_.committed();
    std::vector<std::string> reported;
    while (auto id = watch_->take()) {
      reported.push_back(*id);
    }
    return reported;
  }

  FakeStore store_;
  std::shared_ptr<ExpiryWatch> watch_ = std::make_shared<ExpiryWatch>();
  Queue queue_{store_, Config{.expiry_watch = watch_}};
};

TEST_F(Expiry, MakesDeadLettersOnlyWhileWatched) {
  store_message("expired", "bob", kNow + 1s);
  store_message("alive", "bob", kNow + 1h);
  EXPECT_THAT(expire_at(kNow + 2s), IsEmpty());
  watch_->add();
  EXPECT_THAT(expire_at(kNow + 2s), ElementsAre("expired"));
  EXPECT_EQ(store_.row("expired").error, Queue::kExpired);
}

TEST_F(Expiry, ContinuesWhereTheLastScanEndedUnlessAnEarlierMessageWasStored) {
  watch_->add();
  expire_at(kNow + 1h);
  expire_at(kNow + 2h);
  EXPECT_EQ(store_.expired_since, to_text(kNow + 1h));
  store_message("late", "bob", kNow + 1s);
  EXPECT_THAT(expire_at(kNow + 2h), ElementsAre("late"));
}

TEST_F(Expiry, LeavesALeasedMessageToItsWorkerAndKeepsItFromACleanup) {
  watch_->add();
  store_message("in flight", "bob", kNow + 1s);
  ASSERT_TRUE(queue_.claim({"me", 60s, 1, 1, {}, {}, true}, kNow));
  EXPECT_THAT(expire_at(kNow + 2s), IsEmpty());
  EXPECT_EQ(queue_.cleanup(24h, {10, 0}, kNow + 3s).value().total, 0);
  ASSERT_TRUE(queue_.release("me", {"in flight"}));
  EXPECT_THAT(expire_at(kNow + 4s), ElementsAre("in flight"));
}

TEST_F(Expiry, ARollbackReportsNothingAndRepeatsTheScan) {
  watch_->add();
  store_message("expired", "bob", kNow + 1s);
  const auto rows = store_.rows;
  ASSERT_TRUE(queue_.expire(10, kNow + 2s));
  store_.rows = rows;
  queue_.rolled_back();
  EXPECT_THAT(expire_at(kNow + 2s), ElementsAre("expired"));
}

}  // namespace
}  // namespace peercore::queue
