#include "peercore/queue/queue.hpp"

#include <functional>
#include <string>
#include <utility>
#include <vector>

#include "gmock/gmock.h"
#include "gtest/gtest.h"
#include "queue/fake_store.hpp"

namespace peercore::queue {
namespace {

using namespace std::chrono_literals;
using ::testing::ElementsAre;
using testing::FakeStore;
using ::testing::HasSubstr;
using ::testing::IsEmpty;
using testing::kNow;
using testing::Row;

NewMessage message(const std::string& id, const std::string& recipient = "bob", std::int64_t priority = 5) {
  return {id, "alice", recipient, "note", R"({"n": 1})", priority, 5, kNow + 72h};
}

std::vector<std::string> ids(const std::vector<Message>& messages) {
  std::vector<std::string> found;
  for (const Message& each : messages) {
    found.push_back(each.message_id);
  }
  return found;
}

/// Rules on a store in memory, without jitter.
struct Rules {
  explicit Rules(Config config = {}) : queue(store, plain(std::move(config))) {}

  static Config plain(Config config) {
    config.retry.jitter = 0.0;
    return config;
  }

  void put(const std::string& id, const std::string& recipient = "bob", std::int64_t priority = 5, Instant now = kNow) {
    ASSERT_TRUE(queue.enqueue(message(id, recipient, priority), now)) << id;
    queue.committed();
  }
  Failure fail(const std::string& id, Instant now = kNow) {
    const auto failed = queue.mark_failed(id, "no answer", "", now, 0.5);
    EXPECT_TRUE(failed);
    queue.committed();
    return failed.value();
  }
  std::vector<std::string> pending(Instant now = kNow, std::size_t limit = 100) {
    const auto found = queue.pending("bob", limit, now);
    EXPECT_TRUE(found);
    return ids(found.value());
  }

  FakeStore store;
  Queue queue;
};

// ---- enqueue

TEST(QueueEnqueue, StoresTheMessageWithTimesAsText) {
  Rules rules;
  rules.put("m");
  const Row& row = rules.store.row("m");
  EXPECT_EQ(row.sender_id, "alice");
  EXPECT_EQ(row.status, Status::pending);
  EXPECT_EQ(row.created_at, "2027-01-15 08:00:00");
  EXPECT_EQ(row.expires_at, "2027-01-18 08:00:00+00:00");
  EXPECT_EQ(row.next_retry_at, std::nullopt);
  EXPECT_EQ(rules.queue.counters().enqueued, 1U);
}

TEST(QueueEnqueue, PreciseCreatedAtHasMicroseconds) {
  Rules rules({.precise_created_at = true});
  rules.put("m", "bob", 5, kNow + 250us);
  EXPECT_EQ(rules.store.row("m").created_at, "2027-01-15 08:00:00.000250+00:00");
}

TEST(QueueEnqueue, P23_TheSameMessageTwiceIsOneRow) {
  Rules rules;
  rules.put("m");
  NewMessage again = message("m");
  again.payload = R"({"n":1})";
  again.expires_at += 1h;
  EXPECT_TRUE(rules.queue.enqueue(again, kNow + 1s));
  rules.queue.committed();
  EXPECT_EQ(rules.store.rows.size(), 1U);
  EXPECT_EQ(rules.queue.counters().enqueued, 1U);
  EXPECT_EQ(rules.queue.counters().duplicates, 1U);
}

TEST(QueueEnqueue, P23_AnIdWithOtherContentIsAConflict) {
  Rules rules;
  rules.put("m");
  const auto conflict = [&](auto&& change) {
    NewMessage other = message("m");
    change(other);
    const auto stored = rules.queue.enqueue(other, kNow);
    EXPECT_FALSE(stored);
    EXPECT_EQ(stored.error().code, Errc::message_id_conflict);
    EXPECT_THAT(stored.error().message(), HasSubstr("m is taken"));
  };
  conflict([](NewMessage& other) { other.sender_id = "carol"; });
  conflict([](NewMessage& other) { other.recipient_id = "carol"; });
  conflict([](NewMessage& other) { other.message_type = "other"; });
  conflict([](NewMessage& other) { other.payload = R"({"n": 2})"; });
  conflict([](NewMessage& other) { other.priority = 4; });
  conflict([](NewMessage& other) { other.priority.reset(); });
  conflict([](NewMessage& other) { other.max_retries = 4; });
  EXPECT_EQ(rules.store.rows.size(), 1U);
}

// ---- failures

TEST(QueueFailure, SchedulesRetriesAndGivesUpInTheEnd) {
  Rules rules;
  rules.put("m");
  for (const auto delay : {1s, 2s, 4s, 8s}) {
    EXPECT_EQ(rules.fail("m"), Failure::retry);
    EXPECT_EQ(rules.store.row("m").next_retry_at, to_text(kNow + delay));
    EXPECT_EQ(rules.store.row("m").status, Status::pending);
  }
  EXPECT_EQ(rules.fail("m"), Failure::dead);
  EXPECT_EQ(rules.store.row("m").status, Status::failed);
  EXPECT_EQ(rules.store.row("m").retry_count, 4);
  EXPECT_EQ(rules.store.row("m").error, "no answer");
  EXPECT_EQ(rules.queue.counters().retried, 4U);
  EXPECT_EQ(rules.queue.counters().dead, 1U);
}

TEST(QueueFailure, P12_EveryErrorIsRecorded) {
  Rules rules;
  NewMessage once = message("m");
  once.max_retries = 2;
  ASSERT_TRUE(rules.queue.enqueue(once, kNow));
  for (const char* error : {"first", "second"}) {
    ASSERT_TRUE(rules.queue.mark_failed("m", error, "", kNow, 0.0));
  }
  const auto attempts = rules.store.attempts("m");
  ASSERT_EQ(attempts.value().size(), 2U);
  EXPECT_EQ(attempts.value()[0].error, "first");
  EXPECT_EQ(attempts.value()[1].error, "second");
  EXPECT_EQ(attempts.value()[1].attempted_at, to_text(kNow));
  EXPECT_EQ(attempts.value()[1].success, 0);
}

TEST(QueueFailure, OfAnUnknownMessageIsUnknown) { EXPECT_EQ(Rules().fail("nobody"), Failure::unknown); }

TEST(QueueFailure, P10_ChangesNothingInAFinalState) {
  Rules rules;
  rules.put("delivered");
  rules.put("failed");
  rules.store.row("failed").max_retries = 1;
  ASSERT_TRUE(rules.queue.mark_delivered("delivered", kNow).value());
  ASSERT_EQ(rules.fail("failed"), Failure::dead);
  for (const char* id : {"delivered", "failed"}) {
    const Row before = rules.store.row(id);
    EXPECT_EQ(rules.fail(id, kNow + 1h), Failure::unchanged);
    EXPECT_EQ(rules.store.row(id).status, before.status);
    EXPECT_EQ(rules.store.row(id).error, before.error);
    EXPECT_EQ(rules.store.row(id).failed_at, before.failed_at);
    EXPECT_EQ(rules.store.row(id).next_retry_at, before.next_retry_at);
  }
  EXPECT_EQ(rules.store.tried.size(), 1U);
}

TEST(QueueFailure, ReopenFinalIsHowV12DoesIt) {
  Rules rules({.reopen_final = true});
  rules.put("m");
  ASSERT_TRUE(rules.queue.mark_delivered("m", kNow).value());
  EXPECT_EQ(rules.fail("m"), Failure::retry);
  EXPECT_EQ(rules.store.row("m").status, Status::delivered);
  EXPECT_EQ(rules.store.row("m").next_retry_at, to_text(kNow + 1s));
}

// ---- deliveries

TEST(QueueDelivered, IsFinalAndKeepsItsFirstTime) {
  Rules rules;
  rules.put("m");
  EXPECT_TRUE(rules.queue.mark_delivered("m", kNow).value());
  EXPECT_TRUE(rules.queue.mark_delivered("m", kNow + 1h).value());
  rules.queue.committed();
  EXPECT_EQ(rules.store.row("m").delivered_at, to_text(kNow));
  EXPECT_EQ(rules.queue.counters().delivered, 1U);
  EXPECT_THAT(rules.pending(), IsEmpty());
}

TEST(QueueDelivered, P11_LateAcknowledgementsAreTrueAndUnknownIdsFalse) {
  Rules rules;
  rules.put("m");
  rules.store.row("m").max_retries = 1;
  ASSERT_EQ(rules.fail("m"), Failure::dead);
  EXPECT_TRUE(rules.queue.mark_delivered("m", kNow + 1h).value());
  EXPECT_EQ(rules.store.row("m").status, Status::delivered);
  EXPECT_FALSE(rules.queue.mark_delivered("nobody", kNow).value());
}

TEST(QueueDelivered, EndsTheLease) {
  Rules rules;
  rules.put("m");
  rules.store.leases[1] = {"worker", to_text(kNow + 1h)};
  ASSERT_TRUE(rules.queue.mark_delivered("m", kNow).value());
  EXPECT_TRUE(rules.store.leases.empty());
}

// ---- lists

TEST(QueueLists, AreOrderedByPriorityAndInsertionWhenTheClockIsSetBack) {
  Rules rules;
  rules.put("first", "bob", 5, kNow + 2s);
  rules.put("second", "bob", 5, kNow);
  rules.put("late", "bob", 5, kNow + 900ms);
  rules.put("urgent", "bob", 1, kNow + 5s);
  rules.put("other", "carol", 0, kNow);
  EXPECT_THAT(rules.pending(kNow + 5s), ElementsAre("urgent", "first", "second", "late"));
  EXPECT_THAT(rules.pending(kNow + 5s, 2), ElementsAre("urgent", "first"));
}

TEST(QueueLists, P1_ExpiredMessagesAreInNoList) {
  for (const bool return_expired : {false, true}) {
    Rules rules({.return_expired = return_expired});
    rules.put("m");
    ASSERT_EQ(rules.fail("m"), Failure::retry);
    const std::size_t shown = return_expired ? 1 : 0;
    EXPECT_EQ(rules.pending(kNow + 72h - 1us).size(), 1U);
    EXPECT_EQ(rules.pending(kNow + 72h).size(), shown);
    EXPECT_EQ(rules.queue.due(10, true, kNow + 72h).value().size(), shown);
    EXPECT_EQ(rules.queue.pending_rows("bob", kNow + 72h).value().size(), shown);
    EXPECT_EQ(rules.queue.fetch({1}, kNow + 72h).value().size(), shown);
    EXPECT_EQ(rules.queue.peer_online("bob", 10, {}, kNow + 72h).value().size(), shown);
  }
}

TEST(QueueLists, P14_UnreadableRowsAreLeftOut) {
  Rules rules;
  rules.put("bad");
  rules.put("good");
  rules.store.row("bad").readable = false;
  EXPECT_THAT(rules.pending(kNow, 1), ElementsAre("good"));
}

TEST(QueueLists, DueTakesScheduledRetriesOfPeersNotKnownToBeOffline) {
  Rules rules;
  for (const char* id : {"untried", "waiting", "due"}) {
    rules.put(id);
  }
  rules.put("away", "carol");
  for (const char* id : {"due", "away"}) {
    ASSERT_EQ(rules.fail(id, kNow), Failure::retry);
  }
  ASSERT_EQ(rules.fail("waiting", kNow + 1s), Failure::retry);
  ASSERT_TRUE(rules.queue.set_peer("carol", false, kNow));
  EXPECT_THAT(ids(rules.queue.due(10, false, kNow + 1s).value()), ElementsAre("due"));
  EXPECT_THAT(ids(rules.queue.due(10, true, kNow + 1s).value()), ElementsAre("due", "away"));
  EXPECT_THAT(ids(rules.queue.due(1, true, kNow + 1s).value()), ElementsAre("due"));
  EXPECT_THAT(ids(rules.queue.due(10, false, kNow + 1s - 1us).value()), IsEmpty());
}

TEST(QueueLists, P6_ALeaseKeepsAMessageOutOfEveryOtherList) {
  Rules rules;
  rules.put("m");
  ASSERT_EQ(rules.fail("m"), Failure::retry);
  const Lease lease{"worker", to_text(kNow + 60s)};
  EXPECT_EQ(rules.queue.take_due(10, true, lease, kNow + 1s).value().size(), 1U);
  EXPECT_EQ(rules.queue.take_due(10, true, lease, kNow + 2s).value().size(), 0U);
  EXPECT_EQ(rules.queue.peer_online("bob", 10, lease, kNow + 2s).value().size(), 0U);
  EXPECT_EQ(rules.pending(kNow + 2s).size(), 0U);
  EXPECT_EQ(rules.pending(kNow + 60s).size(), 1U);
}

TEST(QueueLists, WithoutALeaseTheyAreTheSameEveryTime) {
  Rules rules;
  rules.put("m");
  for (int round = 0; round < 2; ++round) {
    EXPECT_THAT(ids(rules.queue.peer_online("bob", 10, {}, kNow).value()), ElementsAre("m"));
  }
  EXPECT_TRUE(rules.store.leases.empty());
}

// ---- peers

TEST(QueuePeers, P5_OnlineReturnsWhatIsNotDueUnlessBackoffIsRespected) {
  for (const bool respect_backoff : {false, true}) {
    Rules rules({.respect_backoff = respect_backoff});
    rules.put("m");
    ASSERT_EQ(rules.fail("m"), Failure::retry);
    const auto online = rules.queue.peer_online("bob", 10, {}, kNow);
    EXPECT_EQ(online.value().size(), respect_backoff ? 0U : 1U);
    EXPECT_EQ(rules.queue.peer_online("bob", 10, {}, kNow + 1s).value().size(), 1U);
  }
}

TEST(QueuePeers, MarksAreKeptWithTheirTime) {
  Rules rules;
  ASSERT_TRUE(rules.queue.set_peer("bob", false, kNow));
  EXPECT_EQ(rules.store.peers["bob"], (std::pair<std::string, std::string>("offline", to_text(kNow))));
  ASSERT_TRUE(rules.queue.peer_online("bob", 10, {}, kNow + 1s));
  EXPECT_EQ(rules.store.peers["bob"], (std::pair<std::string, std::string>("online", to_text(kNow + 1s))));
}

// ---- the transaction's end

TEST(QueueCounters, MoveOnlyWhenCommitted) {
  Rules rules;
  ASSERT_TRUE(rules.queue.enqueue(message("m"), kNow));
  EXPECT_EQ(rules.queue.counters().enqueued, 0U);
  rules.queue.rolled_back();
  EXPECT_EQ(rules.queue.counters().enqueued, 0U);
  ASSERT_TRUE(rules.queue.enqueue(message("n"), kNow));
  rules.queue.committed();
  EXPECT_EQ(rules.queue.counters().enqueued, 1U);
}

// Whatever call of the store fails, the error comes out, and nothing is reported as done.
TEST(QueueErrors, OfTheStoreAreHandedOn) {
  using Call = std::function<Errc(Queue&)>;
  const auto code = [](const auto& result) { return result ? Errc{} : result.error().code; };
  const std::vector<Call> calls = {
      [&](Queue& queue) { return code(queue.enqueue(message("new"), kNow)); },
      [&](Queue& queue) { return code(queue.enqueue(message("there"), kNow)); },
      [&](Queue& queue) { return code(queue.mark_delivered("there", kNow)); },
      [&](Queue& queue) { return code(queue.mark_failed("there", "why", "me", kNow, 0.0)); },
      [&](Queue& queue) { return code(queue.mark_failed("last", "why", "me", kNow, 0.0)); },
      [&](Queue& queue) { return code(queue.pending("bob", 9, kNow)); },
      [&](Queue& queue) { return code(queue.pending_rows("bob", kNow)); },
      [&](Queue& queue) { return code(queue.fetch({1, 2}, kNow)); },
      [&](Queue& queue) { return code(queue.take_due(9, true, Lease{"me", to_text(kLatest)}, kNow + 1h)); },
      [&](Queue& queue) { return code(queue.peer_online("bob", 9, Lease{"me", to_text(kLatest)}, kNow)); },
      [&](Queue& queue) { return code(queue.cleanup(1h, {100}, kNow + 1000h)); },
      [&](Queue& queue) { return code(queue.replay({}, kNow, kNow)); },
      [&](Queue& queue) { return code(queue.purge({}, {100})); },
      [&](Queue& queue) { return code(queue.claim({"me", 1min, 9, 9, {}, {}, true}, kNow)); },
      [&](Queue& queue) { return code(queue.claim({"me", 1min, 9, 9, {}, {{"bob", true}}, true}, kNow)); },
      [&](Queue& queue) { return code(queue.renew("me", {"leased"}, 1min, kNow)); },
      [&](Queue& queue) { return code(queue.release("me", {"leased"})); },
  };
  Config config;
  config.quota = {.max_rows_per_recipient = 3, .max_rows = 3, .max_bytes = 1000, .on_full = OnFull::drop_oldest};
  for (std::size_t number = 0; number < calls.size(); ++number) {
    Errc last = Errc::store_io;
    std::size_t failing = 0;
    for (; last == Errc::store_io; ++failing) {
      ASSERT_LT(failing, 100U) << "call " << number;
      Rules rules(config);
      rules.put("there");
      rules.put("last");
      rules.put("leased");
      rules.store.row("last").max_retries = 1;
      rules.store.row("there").next_retry_at = to_text(kNow);
      rules.store.leases[3] = {"me", to_text(kNow)};
      const Counters before = rules.queue.counters();
      rules.store.calls = 0;
      rules.store.failing_call = failing;
      last = calls[number](rules.queue);
      EXPECT_EQ(rules.queue.counters().enqueued, before.enqueued);
    }
    EXPECT_EQ(last, Errc{}) << "call " << number;
    EXPECT_GT(failing, 1U) << "call " << number;
  }
}

}  // namespace
}  // namespace peercore::queue
