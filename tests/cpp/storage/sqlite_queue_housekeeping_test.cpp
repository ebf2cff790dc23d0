// The store's statements on many rows at once.
#include <algorithm>
#include <string>
#include <utility>
#include <vector>

#include "gmock/gmock.h"
#include "gtest/gtest.h"
#include "peercore/storage/sqlite_queue_store.hpp"
#include "storage/v1_2_file.hpp"

namespace peercore::storage {
namespace {

using queue::Filter;
using queue::RawValue;
using queue::Record;
using ::testing::ElementsAre;
using testing::kNowText;
using ::testing::Pair;
using ::testing::UnorderedElementsAre;
using Kind = RawValue::Kind;

class QueueHousekeeping : public ::testing::Test {
 protected:
  QueueHousekeeping() : database_(opened()), store_(database_) {
    execute(testing::kV12Schema);
    EXPECT_TRUE(store_.begin());
  }

  static Database opened() {
    auto database = Database::open(":memory:", OpenMode::create, {});
    EXPECT_TRUE(database);
    return std::move(database).value();
  }

  void execute(const std::string& sql) { EXPECT_TRUE(database_.execute(sql.c_str())) << sql; }
  void put(const std::string& id, const std::string& status, const std::string& set = "retry_count = 0") {
    execute("INSERT INTO messages (message_id, sender_id, recipient_id, message_type, payload, status) VALUES ('" + id +
            "', 'alice', 'bob', 'note', '{}', '" + status + "'); UPDATE messages SET " + set + " WHERE message_id = '" +
            id + "'");
  }
  std::string left() {
    return database_
        .query_text("SELECT group_concat(message_id, '') FROM (SELECT message_id FROM messages ORDER BY id)")
        .value()
        .value_or("");
  }

  Database database_;
  SqliteQueueStore store_;
};

// ---- ageing

TEST_F(QueueHousekeeping, ExpiredIsWhatIsPendingAndPast) {
  put("a", "pending", "expires_at = '2027-01-15 07:59:59.999999+00:00'");
  put("b", "pending", "expires_at = '2027-01-15 08:00:00+00:00'");
  put("c", "pending", "expires_at = NULL");
  put("d", "failed", "expires_at = '2020-01-15 07:59:59+00:00'");
  EXPECT_EQ(store_.delete_outdated({kNowText, ""}, {10}).value().total, 1);
  EXPECT_EQ(left(), "bcd");
}

TEST_F(QueueHousekeeping, AgeCountsFromTheDeliveryOrTheFailure) {
  put("a", "delivered", "delivered_at = '2027-01-15 07:00:00+00:00'");
  put("b", "delivered", "delivered_at = '2027-01-15 09:00:00+00:00'");
  put("c", "failed", "created_at = '2027-01-15 07:00:00'");
  put("d", "failed", "created_at = '2027-01-15 09:00:00'");
  EXPECT_EQ(store_.delete_outdated({"", kNowText, true}, {10}).value().total, 1);
  EXPECT_EQ(store_.delete_outdated({"", kNowText}, {10}).value().total, 1);
  EXPECT_EQ(left(), "bd");
  put("e", "pending", "created_at = '2027-01-14 07:00:00'");
  ASSERT_TRUE(store_.set_failed(5, "why", "2027-01-15 09:00:00+00:00"));
  EXPECT_EQ(store_.delete_outdated({"", kNowText}, {10}).value().total, 0) << "it failed later than it was made";
}

TEST_F(QueueHousekeeping, LimitsHold) {
  for (const char* id : {"a", "b", "c"}) {
    put(id, "pending", "expires_at = '2020-01-01 00:00:00+00:00'");
  }
  EXPECT_EQ(store_.delete_outdated({kNowText, ""}, {2}).value().total, 2);
  EXPECT_EQ(store_.delete_outdated({kNowText, ""}, {2}).value().total, 1);
  EXPECT_EQ(store_.delete_outdated({kNowText, ""}, {0}).value().total, 0);
}

TEST_F(QueueHousekeeping, ASliceBeginsAfterItsCursor) {
  for (const char* id : {"a", "b", "c", "d", "e", "f"}) {
    put(id, "pending", "expires_at = '2020-01-01 00:00:00+00:00'");
  }
  EXPECT_EQ(store_.delete_outdated({kNowText, ""}, {.limit = 2, .after_row = 1}).value().last_row, 3);
  EXPECT_EQ(store_.erase({}, {.limit = 1, .after_row = 4}).value().last_row, 5);
  EXPECT_EQ(left(), "adf");
}

TEST_F(QueueHousekeeping, OrphansAreAttemptsAndLeasesWithoutAMessage) {
  put("a", "pending");
  ASSERT_TRUE(store_.add_attempt("a", kNowText, "why"));
  ASSERT_TRUE(store_.add_attempt("gone", kNowText, "why"));
  ASSERT_TRUE(store_.set_lease(1, "bob", {"worker", kNowText}));
  ASSERT_TRUE(store_.set_lease(99, "bob", {"worker", kNowText}));
  EXPECT_EQ(store_.delete_orphans(0, 10).value(), 2);
  EXPECT_EQ(store_.delete_orphans(2, 10).value(), 0);
  EXPECT_EQ(store_.attempts("a").value().size(), 1U);
  EXPECT_EQ(store_.attempts("gone").value().size(), 0U);
  EXPECT_TRUE(store_.lease(1).value());
  EXPECT_FALSE(store_.lease(99).value());
}

TEST_F(QueueHousekeeping, WithTheIndexOfAttemptsADeletionLeavesNoOrphans) {
  ASSERT_TRUE(store_.add_index(LazyIndex::attempts));
  EXPECT_FALSE(store_.leaves_orphans());
  std::int64_t row = 0;
  for (const char* id : {"a", "b", "c"}) {
    put(id, "pending");
    ASSERT_TRUE(store_.add_attempt(id, kNowText, "why"));
    ASSERT_TRUE(store_.set_lease(++row, "bob", {"worker", kNowText}));
  }
  queue::Filter second;
  second.message_ids = {"b"};
  EXPECT_EQ(store_.erase(second, {.limit = 10}).value().total, 1);
  EXPECT_TRUE(store_.drop_oldest("", kNowText).value());
  EXPECT_EQ(left(), "c");
  EXPECT_EQ(store_.attempt_records(0, 10).value().size(), 1U);
  EXPECT_EQ(store_.attempts("c").value().size(), 1U);
  EXPECT_FALSE(store_.lease(1).value() || store_.lease(2).value());
  EXPECT_TRUE(store_.lease(3).value());
}

TEST_F(QueueHousekeeping, OrphansAreLookedForInSlices) {
  for (int i = 0; i < 5; ++i) {
    ASSERT_TRUE(store_.add_attempt("gone", kNowText, "why"));
  }
  EXPECT_EQ(store_.delete_orphans(0, 2).value(), 2);
  EXPECT_EQ(store_.attempts("gone").value().size(), 3U);
  EXPECT_EQ(store_.delete_orphans(2, 2).value(), 4);
  EXPECT_EQ(store_.delete_orphans(4, 2).value(), 5);
  EXPECT_EQ(store_.delete_orphans(5, 2).value(), 0);
}

TEST_F(QueueHousekeeping, DropsExpiredMessagesOfATime) {
  for (const int day : {10, 11, 12, 13}) {
    put("m" + std::to_string(day), "pending", "expires_at = '2027-01-" + std::to_string(day) + " 00:00:00+00:00'");
  }
  put("delivered", "delivered", "expires_at = '2027-01-12 00:00:00+00:00'");
  const auto dropped = store_.drop_expired("2027-01-11 00:00:00+00:00", "2027-01-13 00:00:00+00:00", 10);
  ASSERT_EQ(dropped.value().size(), 2U);
  EXPECT_EQ(dropped.value().front().recipient_id, "bob");
  EXPECT_EQ(dropped.value().front().payload_bytes, 2U);
  EXPECT_EQ(store_.drop_expired("", "2028-01-01 00:00:00+00:00", 1).value().size(), 1U);
  EXPECT_FALSE(store_.find("m10").value());
  EXPECT_TRUE(store_.find("m13").value());
  EXPECT_TRUE(store_.find("delivered").value());
}

// ---- filters

TEST_F(QueueHousekeeping, FiltersCombine) {
  put("a", "failed", "created_at = '2027-01-14 08:00:00'");
  put("b", "failed", "created_at = '2027-01-16 08:00:00'");
  put("c", "pending", "created_at = '2027-01-14 08:00:00'");
  put("d", "failed", "created_at = '2027-01-14 08:00:00', recipient_id = 'carol'");
  Filter filter;
  EXPECT_THAT(store_.count(filter, 0).value().first, UnorderedElementsAre(Pair("failed", 3), Pair("pending", 1)));
  filter.status = "failed";
  filter.recipient = "bob";
  filter.created_before = kNowText;
  EXPECT_THAT(store_.count(filter, 0).value().first, ElementsAre(Pair("failed", 1)));
  EXPECT_EQ(store_.erase(filter, {10}).value().total, 1);
  EXPECT_EQ(left(), "bcd");
  filter = {};
  filter.message_ids = {"c", "nobody", "d"};
  EXPECT_EQ(store_.erase(filter, {10}).value().total, 2);
  EXPECT_EQ(left(), "b");
}

TEST_F(QueueHousekeeping, EraseKeepsToItsLimit) {
  for (const char* id : {"a", "b", "c"}) {
    put(id, "failed");
  }
  EXPECT_EQ(store_.erase({}, {2}).value().total, 2);
}

TEST_F(QueueHousekeeping, EraseByIdKeepsToItsLimitAndSkipsNoId) {
  for (const char* id : {"a", "b", "c"}) {
    put(id, "failed");
  }
  Filter filter;
  filter.message_ids = {"c", "b", "a"};
  const auto first = store_.erase(filter, {2}).value();
  EXPECT_TRUE(first.more);
  EXPECT_EQ(left(), "c");
  EXPECT_EQ(store_.erase(filter, {2, first.last_row}).value().total, 1);
}

TEST_F(QueueHousekeeping, RevivedMessagesAreAsNew) {
  put("a", "pending", "retry_count = 4, next_retry_at = 'x', expires_at = '2020-01-01 00:00:00+00:00'");
  put("b", "delivered");
  ASSERT_TRUE(store_.set_failed(1, "why", kNowText));
  EXPECT_EQ(store_.revive({}, "2027-02-01 00:00:00+00:00", kNowText).value(), 1);
  const auto message = *store_.find("a").value();
  EXPECT_EQ(message.status, queue::Status::pending);
  EXPECT_EQ(message.retry_count, 0);
  EXPECT_EQ(message.next_retry_at, kNowText);
  EXPECT_EQ(message.expires_at, "2027-02-01 00:00:00+00:00");
  EXPECT_EQ(
      database_.query_int("SELECT count(*) FROM messages WHERE error_message IS NULL AND failed_at IS NULL").value(),
      2);
}

// ---- raw rows

TEST_F(QueueHousekeeping, RecordsOfIdsKeepToOrderAndLimit) {
  for (const char* id : {"a", "b", "c"}) {
    put(id, "failed");
  }
  Filter filter;
  filter.message_ids = {"c", "a"};
  EXPECT_EQ(store_.records(filter, 0, 10).value().front().front().integer, 1);
  const auto first = store_.records(filter, 0, 1).value();
  ASSERT_EQ(first.size(), 1U);
  EXPECT_EQ(first[0][1].bytes, "a");
}

TEST_F(QueueHousekeeping, RecordsShowEveryColumnAsItIs) {
  put("a", "pending", "payload = x'00ff', priority = 'high', created_at = 1700000000.5");
  const std::vector<std::string> columns(queue::kRecordColumns.begin(), queue::kRecordColumns.end());
  const auto records = store_.records({}, 0, 10).value();
  ASSERT_EQ(records.size(), 1U);
  ASSERT_EQ(records[0].size(), columns.size());
  EXPECT_THAT(columns, ::testing::IsSupersetOf(
                           {"id", "message_id", "error_message", "failed_at", "lease_owner", "lease_until"}));
  const auto value = [&](const std::string& name) {
    const auto at = std::find(columns.begin(), columns.end(), name) - columns.begin();
    return records[0][static_cast<std::size_t>(at)];
  };
  EXPECT_EQ(value("id").integer, 1);
  EXPECT_EQ(value("payload").kind, Kind::blob);
  EXPECT_EQ(value("payload").bytes, std::string("\0\xFF", 2));
  EXPECT_EQ(value("priority").bytes, "high");
  EXPECT_EQ(value("created_at").real, 1700000000.5);
  EXPECT_EQ(value("failed_at").kind, Kind::null);
  EXPECT_EQ(value("lease_owner").kind, Kind::null);
}

TEST_F(QueueHousekeeping, RecordsArePaged) {
  for (const char* id : {"a", "b", "c"}) {
    put(id, "pending");
  }
  const auto first = store_.records({}, 0, 2).value();
  ASSERT_EQ(first.size(), 2U);
  const auto second = store_.records({}, first.back()[0].integer, 2).value();
  ASSERT_EQ(second.size(), 1U);
  EXPECT_EQ(second[0][1].bytes, "c");
}

TEST_F(QueueHousekeeping, RecordsComeBackIntoAnotherFile) {
  put("a", "failed", "error_message = 'why', priority = NULL, created_at = '2027-01-15 08:00:00'");
  execute(
      "ALTER TABLE messages ADD COLUMN failed_at TIMESTAMP; UPDATE messages SET failed_at = '2027-01-15 "
      "09:00:00+00:00'");
  ASSERT_TRUE(store_.begin());
  const std::vector<std::string> columns(queue::kRecordColumns.begin(), queue::kRecordColumns.end());
  const auto records = store_.records({}, 0, 10).value();

  Database other = opened();
  ASSERT_TRUE(other.execute(testing::kV12Schema));
  SqliteQueueStore copy(other);
  ASSERT_TRUE(copy.begin());
  EXPECT_TRUE(copy.insert_record(columns, records[0]).value());
  EXPECT_FALSE(copy.insert_record(columns, records[0]).value()) << "it is there already";
  const auto copied = copy.records({}, 0, 10).value();
  ASSERT_EQ(copied.size(), 1U);
  for (std::size_t i = 0; i < columns.size(); ++i) {
    EXPECT_EQ(copied[0][i].bytes, records[0][i].bytes) << columns[i];
    EXPECT_EQ(copied[0][i].kind, records[0][i].kind) << columns[i];
  }
}

// ---- usage

TEST_F(QueueHousekeeping, UsageCountsPendingMessagesAndBytes) {
  put("a", "pending", "payload = '\"12345678\"'");
  put("b", "pending", "recipient_id = 'carol'");
  put("c", "delivered");
  EXPECT_EQ(store_.usage("bob", true).value().rows, 1U);
  EXPECT_EQ(store_.usage("bob", true).value().bytes, 10U);
  EXPECT_EQ(store_.total_usage(true).value().rows, 2U);
  EXPECT_EQ(store_.total_usage(true).value().bytes, 12U);
  EXPECT_EQ(store_.usage("nobody", true).value().rows, 0U);
}

// Bytes, as they are counted when a message comes in, not characters.
TEST_F(QueueHousekeeping, UsageCountsBytesNotCharacters) {
  put("a", "pending", "payload = '\"\xC3\xA9\xC3\xA9\"'");
  EXPECT_EQ(store_.total_usage(true).value().bytes, 6U);
  EXPECT_EQ(store_.usage("bob", true).value().bytes, 6U);
  EXPECT_EQ(store_.state("a", true).value()->payload_bytes, 6U);
  EXPECT_EQ(store_.drop_oldest({}, kNowText).value()->payload_bytes, 6U);
}

TEST_F(QueueHousekeeping, UsageForgetsTheLengthsOfRowsThatWereRolledBack) {
  execute("BEGIN");
  put("a", "pending", "payload = hex(zeroblob(1000))");
  EXPECT_EQ(store_.total_usage(true).value().bytes, 2000U);
  execute("ROLLBACK");
  store_.rolled_back();
  ASSERT_TRUE(store_.begin());
  put("b", "pending");
  EXPECT_EQ(store_.total_usage(true).value().bytes, 2U);
}

TEST_F(QueueHousekeeping, RowBoundIsTheSpanOfTheIds) {
  EXPECT_EQ(store_.row_bound().value(), 0U);
  for (const char* id : {"a", "b", "c", "d"}) {
    put(id, "pending");
  }
  EXPECT_EQ(store_.row_bound().value(), 4U);
  execute("DELETE FROM messages WHERE message_id IN ('a', 'c')");
  EXPECT_EQ(store_.row_bound().value(), 3U);
}

TEST_F(QueueHousekeeping, DropOldestTakesTheFirstThatNobodyDelivers) {
  put("a", "delivered");
  put("b", "pending");
  put("c", "pending", "recipient_id = 'carol'");
  put("d", "pending");
  ASSERT_TRUE(store_.set_lease(2, "bob", {"worker", "2027-01-15 09:00:00+00:00"}));
  EXPECT_EQ(store_.drop_oldest("bob", kNowText).value()->row, 4);
  EXPECT_EQ(store_.drop_oldest({}, kNowText).value()->recipient_id, "carol");
  EXPECT_FALSE(store_.drop_oldest({}, kNowText).value());
  EXPECT_EQ(left(), "ab");
}

}  // namespace
}  // namespace peercore::storage
