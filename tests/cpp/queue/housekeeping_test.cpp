// The queue's rules on many rows at once: ageing, replay, purge, import.
#include <string>
#include <utility>
#include <vector>

#include "gmock/gmock.h"
#include "gtest/gtest.h"
#include "peercore/queue/queue.hpp"
#include "queue/fake_store.hpp"

namespace peercore::queue {
namespace {

using namespace std::chrono_literals;
using testing::FakeStore;
using testing::kNow;

constexpr auto kWeek = 168h;

class Housekeeping : public ::testing::Test {
 protected:
  void put(const std::string& id, Instant expires_at = kLatest, Instant now = kNow) {
    ASSERT_TRUE(queue_.enqueue({id, "alice", "bob", "note", "{}", 5, 1, expires_at}, now));
    queue_.committed();
  }
  void deliver(const std::string& id, Instant now = kNow) { ASSERT_TRUE(queue_.mark_delivered(id, now).value()); }
  void fail(const std::string& id, Instant now = kNow) {
    ASSERT_EQ(queue_.mark_failed(id, "no answer", "", now, 0.0).value(), Failure::dead);
  }
  std::int64_t clean(Instant now, std::size_t limit = 100) {
    const auto cleaned = queue_.cleanup(kWeek, {limit}, now);
    EXPECT_TRUE(cleaned);
    EXPECT_FALSE(queue_.sweep_orphans(100).value());
    queue_.committed();
    return cleaned.value().total;
  }

  FakeStore store_;
  Queue queue_{store_, {}};
};

TEST_F(Housekeeping, CleanupTakesWhatIsPastItsTime) {
  put("expired", kNow + 1h);
  put("waiting");
  put("old");
  put("new");
  deliver("old", kNow);
  deliver("new", kNow + 2h);
  EXPECT_EQ(clean(kNow + kWeek + 1h), 2);
  EXPECT_FALSE(store_.has("expired"));
  EXPECT_FALSE(store_.has("old"));
  EXPECT_TRUE(store_.has("new"));
  EXPECT_EQ(queue_.counters().cleaned_expired, 1U);
  EXPECT_EQ(queue_.counters().cleaned_delivered, 1U);
}

TEST_F(Housekeeping, P2_FailedRowsAgeOutByTheTimeOfTheFailure) {
  put("m");
  fail("m", kNow + 24h);
  EXPECT_EQ(clean(kNow + kWeek + 23h), 0);
  EXPECT_EQ(clean(kNow + kWeek + 25h), 1);
  EXPECT_EQ(queue_.counters().cleaned_failed, 1U);
}

TEST_F(Housekeeping, P2_FailedRowsOfV12AgeOutByTheirCreation) {
  put("m");
  fail("m");
  store_.row("m").failed_at.reset();
  EXPECT_EQ(clean(kNow + kWeek - 1s), 0);
  EXPECT_EQ(clean(kNow + kWeek + 1s), 1);
}

TEST_F(Housekeeping, KeepFailedKeepsThem) {
  Queue keeping(store_, {.keep_failed = true});
  put("m");
  fail("m");
  EXPECT_EQ(keeping.cleanup(kWeek, {100}, kNow + 10 * kWeek).value().total, 0);
}

TEST_F(Housekeeping, CleanupStopsAtItsLimitAndGoesOnNextTime) {
  for (const char* id : {"a", "b", "c"}) {
    put(id, kNow + 1h);
  }
  put("d");
  deliver("d");
  put("e");
  fail("e");
  const Instant later = kNow + kWeek + 1h;
  EXPECT_EQ(clean(later, 2), 2);
  EXPECT_EQ(clean(later, 2), 2);
  EXPECT_EQ(clean(later, 2), 1);
  EXPECT_EQ(clean(later, 2), 0);
  EXPECT_TRUE(store_.rows.empty());
  EXPECT_TRUE(store_.tried.empty());
}

TEST_F(Housekeeping, CleanupTakesAttemptsAndLeasesOfWhatIsGone) {
  put("gone");
  put("there");
  fail("gone");
  fail("there", kNow + kWeek);
  store_.leases[1] = {"worker", to_text(kNow)};
  EXPECT_EQ(clean(kNow + kWeek + 1h), 1);
  EXPECT_TRUE(store_.leases.empty());
  ASSERT_EQ(store_.tried.size(), 1U);
  EXPECT_EQ(store_.tried[0].first, "there");
}

TEST_F(Housekeeping, NothingIsSweptWhereNothingWasDeleted) {
  put("a");
  store_.tried.emplace_back("of somebody else", Attempt{});
  EXPECT_EQ(clean(kNow), 0);
  EXPECT_EQ(store_.tried.size(), 1U);
}

TEST_F(Housekeeping, AnAgeBeyondAllTimesDeletesNothing) {
  put("m");
  deliver("m");
  EXPECT_EQ(queue_.cleanup(std::chrono::microseconds::max(), {100}, kNow).value().total, 0);
  EXPECT_EQ(queue_.cleanup(std::chrono::microseconds::max(), {100}, kLatest).value().total, 0);
}

TEST_F(Housekeeping, ReplayMakesFailedMessagesPendingAgain) {
  put("a", kNow + 1h);
  put("b");
  put("waiting");
  fail("a");
  fail("b");
  store_.row("a").retry_count = 4;
  EXPECT_EQ(queue_
                .replay({.status = {}, .recipient = {}, .created_before = {}, .message_ids = {"a", "waiting"}},
                        kNow + 5h, kNow + 1h)
                .value(),
            1);
  EXPECT_EQ(store_.row("a").status, Status::pending);
  EXPECT_EQ(store_.row("a").retry_count, 0);
  EXPECT_EQ(store_.row("a").next_retry_at, to_text(kNow + 1h)) << "due at once";
  EXPECT_EQ(store_.row("a").expires_at, to_text(kNow + 5h));
  EXPECT_EQ(store_.row("b").status, Status::failed);
  EXPECT_EQ(queue_.replay({}, kNow, kNow).value(), 1);
  EXPECT_EQ(store_.row("b").expires_at, to_text(kLatest));
}

TEST_F(Housekeeping, PurgeDeletesWhatIsAskedFor) {
  put("a");
  put("b");
  fail("a");
  store_.leases[1] = {"worker", to_text(kLatest)};
  Filter failed;
  failed.status = "failed";
  EXPECT_EQ(queue_.purge(failed, {100}).value().total, 1);
  EXPECT_FALSE(store_.has("a"));
  EXPECT_FALSE(queue_.sweep_orphans(100).value());
  EXPECT_TRUE(store_.tried.empty());
  EXPECT_TRUE(store_.leases.empty());
  EXPECT_EQ(queue_.purge({}, {100}).value().total, 1);
}

// ---- import

Record record(const std::string& id, const std::string& payload) {
  Record values;
  for (const std::string& bytes : {id, std::string("alice"), std::string("bob"), std::string("note"), payload}) {
    values.push_back({RawValue::Kind::text, 0, 0.0, bytes});
  }
  return values;
}

const std::vector<std::string> columns_{"message_id", "sender_id", "recipient_id", "message_type", "payload"};

TEST_F(Housekeeping, ImportAddsRowsAndCountsThoseThatAreThere) {
  put("a");
  const auto counts = queue_.import(columns_, {record("a", "{}"), record("b", "{}"), record("b", "{}")});
  ASSERT_TRUE(counts);
  EXPECT_EQ(counts.value(), (std::pair<std::int64_t, std::int64_t>(1, 2)));
  EXPECT_EQ(store_.rows.size(), 2U);
}

TEST_F(Housekeeping, ImportOfAnIdWithOtherContentIsAConflict) {
  put("a");
  const auto counts = queue_.import(columns_, {record("b", "{}"), record("a", "[]")});
  ASSERT_FALSE(counts);
  EXPECT_EQ(counts.error().code, Errc::message_id_conflict);
}

}  // namespace
}  // namespace peercore::queue
