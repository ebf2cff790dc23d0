// The store on files as v1.2, other programs and accidents leave them. That it does what the rules ask of it is shown
// by tests/fuzz/queue_rules_fuzz.cpp, beside the store in memory.
#include "peercore/storage/sqlite_queue_store.hpp"

#include <string>
#include <utility>
#include <vector>

#include "gmock/gmock.h"
#include "gtest/gtest.h"
#include "storage/v1_2_file.hpp"

namespace peercore::storage {
namespace {

using queue::Message;
using queue::Selection;
using queue::Status;
using ::testing::ElementsAre;
using ::testing::IsEmpty;
using testing::kNowText;
using ::testing::Pair;

constexpr const char* kLater = "2027-01-15 09:00:00+00:00";

class SqliteQueueStoreTest : public ::testing::Test {
 protected:
  SqliteQueueStoreTest() : database_(opened()), store_(database_) {
    execute(testing::kV12Schema);
    EXPECT_TRUE(store_.begin());
  }

  static Database opened() {
    auto database = Database::open(":memory:", OpenMode::create, {});
    EXPECT_TRUE(database);
    return std::move(database).value();
  }

  void execute(const std::string& sql) { EXPECT_TRUE(database_.execute(sql.c_str())) << sql; }
  std::int64_t number(const std::string& sql) { return database_.query_int(sql.c_str()).value(); }

  // A row as v1.2 inserts it, then changed by `set`.
  void put(const std::string& id, const std::string& set = {}, const std::string& recipient = "bob") {
    execute(
        "INSERT INTO messages (message_id, sender_id, recipient_id, message_type, payload, priority, expires_at, "
        "max_retries) VALUES ('" +
        id + "', 'alice', '" + recipient + "', 'note', '{}', 5, '2027-01-18 08:00:00+00:00', 5)");
    if (!set.empty()) {
      execute("UPDATE messages SET " + set + " WHERE message_id = '" + id + "'");
    }
  }

  static Selection of(std::string_view recipient, std::size_t limit = 100) {
    Selection selection;
    selection.recipient = recipient;
    selection.limit = limit;
    return selection;
  }

  static std::vector<std::string> ids(const Result<std::vector<Message>>& found) {
    EXPECT_TRUE(found);
    std::vector<std::string> all;
    for (const Message& message : found.value()) {
      all.push_back(message.message_id);
    }
    return all;
  }

  Message find(const std::string& id) { return *store_.find(id).value(); }

  Database database_;
  SqliteQueueStore store_;
};

// ---- what rows may hold

TEST_F(SqliteQueueStoreTest, RowsOfV12ComeBackAsTheyAre) {
  put("m", "created_at = '2027-01-15 08:00:00', next_retry_at = '2027-01-15 08:00:01.250000+00:00', retry_count = 1");
  const Message message = find("m");
  EXPECT_EQ(message.sender_id, "alice");
  EXPECT_EQ(message.recipient_id, "bob");
  EXPECT_EQ(message.payload, "{}");
  EXPECT_EQ(message.priority, queue::Scalar{5});
  EXPECT_EQ(message.created_at, "2027-01-15 08:00:00");
  EXPECT_EQ(message.expires_at, "2027-01-18 08:00:00+00:00");
  EXPECT_EQ(message.next_retry_at, "2027-01-15 08:00:01.250000+00:00");
  EXPECT_EQ(message.retry_count, 1);
  EXPECT_EQ(message.max_retries, queue::Scalar{5});
  EXPECT_EQ(message.status, Status::pending);
  EXPECT_TRUE(message.readable);
}

TEST_F(SqliteQueueStoreTest, P15_ColumnsMayBeNull) {
  put("m", "priority = NULL, created_at = NULL, expires_at = NULL, max_retries = NULL, retry_count = NULL");
  const Message message = find("m");
  EXPECT_EQ(message.priority, std::nullopt);
  EXPECT_EQ(message.created_at, std::nullopt);
  EXPECT_EQ(message.expires_at, std::nullopt);
  EXPECT_EQ(message.max_retries, std::nullopt);
  EXPECT_EQ(message.retry_count, 0);
  EXPECT_TRUE(message.readable);
  Selection selection = of("bob");
  selection.not_expired_at = "9999-12-31 23:59:59+00:00";
  EXPECT_THAT(ids(store_.pending(selection)), ElementsAre("m")) << "no expiry is never";
}

TEST_F(SqliteQueueStoreTest, P14_UnreadableRowsAreNotedAndLeftOut) {
  put("payload", "payload = '{broken'");
  put("text", "payload = CAST(x'22ff22' AS TEXT)");
  put("time", "created_at = 1700000000");
  put("due", "next_retry_at = 'tomorrow'");
  put("good");
  EXPECT_THAT(ids(store_.pending(of("bob", 1))), ElementsAre("good"));
  EXPECT_THAT(ids(store_.pending(of("bob"))), ElementsAre("good"));
  std::vector<std::string> noted;
  for (const auto& [row, id] : store_.take_unreadable()) {
    noted.push_back(id);
  }
  EXPECT_THAT(noted, ::testing::IsSupersetOf({"payload", "text", "time", "due"}));
  EXPECT_THAT(store_.take_unreadable(), IsEmpty());
  Selection all = of("bob");
  all.with_unreadable = true;
  EXPECT_EQ(store_.pending(all).value().size(), 5U);
  EXPECT_FALSE(find("text").readable);
}

// Python's json.loads takes bytes as well.
TEST_F(SqliteQueueStoreTest, APayloadOfBytesIsReadAsV12DoesIt) {
  put("m", "payload = CAST('{\"a\": 1}' AS BLOB)");
  EXPECT_TRUE(find("m").readable);
  EXPECT_EQ(find("m").payload, "{\"a\": 1}");
}

TEST_F(SqliteQueueStoreTest, ForeignStatesAreInNoListAndCountOnlyInTheTotal) {
  put("a", "status = 'parked'");
  put("b", "status = NULL");
  put("c");
  EXPECT_THAT(ids(store_.pending(of("bob"))), ElementsAre("c"));
  EXPECT_EQ(find("a").status, Status::other);
  const auto stats = store_.stats().value();
  EXPECT_EQ(stats.total, 3);
  EXPECT_EQ(stats.pending, 1);
  EXPECT_EQ(store_.delete_outdated({"", "9999-12-31 00:00:00+00:00"}, {10}).value().total, 0);
  EXPECT_EQ(store_.delete_outdated({"9999-12-31 00:00:00+00:00", ""}, {10}).value().total, 1);
}

TEST_F(SqliteQueueStoreTest, PayloadsKeepEveryByte) {
  const std::string payload = "\"\xF0\x9F\x98\x80 \\ud83d '\"\" ; DROP TABLE messages\"";
  queue::NewMessage message{"m'; --", "a", "b\"", "n", payload, 5, 5, {}};
  ASSERT_TRUE(store_.insert(message, kNowText, kLater).value());
  EXPECT_EQ(store_.find("m'; --").value()->payload, payload);
}

// ---- lists

TEST_F(SqliteQueueStoreTest, P4_TiesAreBrokenByInsertion) {
  for (const char* id : {"z", "y", "x"}) {
    put(id, "created_at = '2027-01-15 08:00:00'");
  }
  put("first", "priority = 1");
  put("nothing", "priority = NULL");
  EXPECT_THAT(ids(store_.pending(of("bob"))), ElementsAre("nothing", "first", "z", "y", "x"));
}

TEST_F(SqliteQueueStoreTest, AClaimHasTheOrderOfAListingWhereverARowIsOutOfPlace) {
  Selection claim = of("bob", 2);
  claim.is_claim = claim.with_unreadable = true;
  for (const char* set :
       {"priority = 5", "priority = 1", "priority = 9", "priority = 4.5", "priority = 'high'", "priority = NULL",
        "created_at = '2001-01-01 00:00:00'", "created_at = 9", "created_at = NULL"}) {
    for (const char* changed : {"a", "b", "c"}) {
      execute("DELETE FROM messages");
      for (const char* id : {"a", "b", "c"}) {
        put(id, "created_at = '2027-01-15 08:00:00'");
      }
      execute(std::string("UPDATE messages SET ") + set + " WHERE message_id = '" + changed + "'");
      Selection listing = claim;
      listing.is_claim = false;
      EXPECT_EQ(ids(store_.pending(claim)), ids(store_.pending(listing))) << set << " in " << changed;
    }
  }
}

TEST_F(SqliteQueueStoreTest, ADeliveryByRowNeedsThePendingMessageWithThatId) {
  put("a", "error_message = 'busy'");
  put("b", "status = 'failed'");
  EXPECT_FALSE(store_.set_delivered_if_pending(1, "purged", kNowText).value());
  EXPECT_FALSE(store_.set_delivered_if_pending(2, "b", kNowText).value());
  EXPECT_EQ(store_.stats().value().delivered, 0);
  EXPECT_TRUE(store_.set_delivered_if_pending(1, "a", kNowText).value());
  EXPECT_EQ(find("a").status, Status::delivered);
  EXPECT_EQ(store_.stored_error(1).value(), "");
}

TEST_F(SqliteQueueStoreTest, AnIndexChangesNoAnswer) {
  for (int i = 0; i < 50; ++i) {
    put("m" + std::to_string(i), "priority = " + std::to_string(i * 7 % 5), i % 3 == 0 ? "bob" : "carol");
  }
  const auto before = ids(store_.pending(of("bob", 10)));
  ASSERT_TRUE(store_.add_index(LazyIndex::pending));
  EXPECT_EQ(ids(store_.pending(of("bob", 10))), before);
  EXPECT_FALSE(store_.wants_index(LazyIndex::pending));
}

TEST_F(SqliteQueueStoreTest, DeliveredRowsInTheWayOfTheNextRecipientWantAnIndex) {
  execute(
      "INSERT INTO messages (message_id, sender_id, recipient_id, message_type, payload, status) "
      "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 50000) "
      "SELECT i, 'alice', 'bob', 'note', '{}', 'delivered' FROM n");
  put("m", "status = 'pending'", "carol");
  EXPECT_FALSE(store_.wants_index(LazyIndex::pending));
  EXPECT_EQ(store_.next_recipient({}).value(), "carol");
  EXPECT_TRUE(store_.wants_index(LazyIndex::pending));
  ASSERT_TRUE(store_.add_index(LazyIndex::pending));
  EXPECT_EQ(store_.next_recipient({}).value(), "carol");
  EXPECT_EQ(store_.next_recipient("carol").value(), std::nullopt);
}

TEST_F(SqliteQueueStoreTest, FetchKeepsTheOrderAndLeavesOutWhatIsGone) {
  for (const char* id : {"a", "b", "c"}) {
    put(id);
  }
  execute("DELETE FROM messages WHERE message_id = 'b'");
  EXPECT_THAT(ids(store_.fetch(std::vector<std::int64_t>{3, 2, 1, 99}, of({}))), ElementsAre("c", "a"));
}

// ---- peers

TEST_F(SqliteQueueStoreTest, P13_MarksKeepWhatElseIsKnownOfAPeer) {
  execute("INSERT INTO peers VALUES ('bob', 'online', 'then', 'beat', 'tcp://bob', '{}')");
  ASSERT_TRUE(store_.set_peer("bob", "offline", kNowText));
  ASSERT_TRUE(store_.set_peer("carol", "online", kNowText));
  EXPECT_EQ(database_
                .query_text("SELECT group_concat(status || '|' || last_seen || '|' || last_heartbeat || '|' || "
                            "endpoint || '|' || metadata) FROM peers WHERE peer_id = 'bob'")
                .value(),
            std::string("offline|") + kNowText + "|beat|tcp://bob|{}");
  EXPECT_TRUE(store_.recipient_state("bob", kNowText).value().offline);
  EXPECT_FALSE(store_.recipient_state("carol", kNowText).value().offline);
  EXPECT_FALSE(store_.recipient_state("unknown", kNowText).value().offline);
}

// ---- parts of the schema that are added when they are needed

TEST_F(SqliteQueueStoreTest, LeasesNeedTheirTableOnlyOnceThereAreSome) {
  put("m");
  EXPECT_EQ(store_.lease(1).value(), std::nullopt);
  EXPECT_TRUE(store_.drop_lease(1));
  EXPECT_EQ(number("SELECT count(*) FROM sqlite_master WHERE name = 'peercore_leases'"), 0);
  ASSERT_TRUE(store_.set_lease(1, "bob", {"worker", kLater}));
  EXPECT_EQ(store_.lease(1).value()->owner, "worker");
  EXPECT_TRUE(store_.recipient_state("bob", kNowText).value().leased);
  Selection selection = of("bob");
  selection.not_leased_at = kNowText;
  EXPECT_THAT(ids(store_.pending(selection)), IsEmpty());
  selection.not_leased_at = kLater;
  EXPECT_THAT(ids(store_.pending(selection)), ElementsAre("m"));
}

// v1.2 does not know leases, so the one of a message that it marks delivered stays.
TEST_F(SqliteQueueStoreTest, ALeaseOfAMessageThatIsFinalOrGoneMeansNothing) {
  for (const char* end : {"UPDATE messages SET status = 'delivered'", "DELETE FROM messages"}) {
    put("m");
    ASSERT_TRUE(
        store_.set_lease(database_.query_int("SELECT max(id) FROM messages").value(), "bob", {"worker", kLater}));
    EXPECT_TRUE(store_.recipient_state("bob", kNowText).value().leased);
    execute(end);
    EXPECT_FALSE(store_.recipient_state("bob", kNowText).value().leased) << end;
    execute("DELETE FROM messages");
  }
}

TEST_F(SqliteQueueStoreTest, FailuresAddTheirColumnOnce) {
  put("a");
  put("b");
  ASSERT_TRUE(store_.set_failed(1, "why", kNowText));
  ASSERT_TRUE(store_.set_failed(2, "why", kNowText));
  EXPECT_EQ(number("SELECT count(*) FROM messages WHERE failed_at IS NOT NULL AND status = 'failed'"), 2);
}

// What was added in a transaction that was undone is gone, and so is the knowledge of it.
TEST_F(SqliteQueueStoreTest, PartsThatWereRolledBackAreAddedAgain) {
  put("m");
  execute("BEGIN");
  ASSERT_TRUE(store_.set_lease(1, "bob", {"worker", kLater}));
  ASSERT_TRUE(store_.set_failed(1, "why", kNowText));
  execute("ROLLBACK");
  store_.rolled_back();
  execute("BEGIN");
  ASSERT_TRUE(store_.begin());
  EXPECT_TRUE(store_.set_lease(1, "bob", {"worker", kLater}));
  EXPECT_TRUE(store_.set_failed(1, "why", kNowText));
  execute("COMMIT");
}

TEST_F(SqliteQueueStoreTest, PartsThatAnotherProcessAddedAreNoticed) {
  put("m");
  execute(
      "CREATE TABLE peercore_leases (message INTEGER PRIMARY KEY, recipient_id TEXT NOT NULL, owner TEXT NOT NULL, "
      "until TEXT NOT NULL); INSERT INTO peercore_leases VALUES (1, 'bob', 'another', '2027-01-15 09:00:00+00:00')");
  ASSERT_TRUE(store_.begin());
  EXPECT_EQ(store_.lease(1).value()->owner, "another");
}

// ---- recipients in turn

TEST_F(SqliteQueueStoreTest, RecipientsWithPendingMessagesComeInByteOrder) {
  put("a", {}, "b");
  put("b", {}, "");
  put("c", "status = 'failed'", "a");
  put("d", {}, "\xC3\xA9");
  EXPECT_EQ(store_.next_recipient(std::nullopt).value(), "");
  EXPECT_EQ(store_.next_recipient("").value(), "b");
  EXPECT_EQ(store_.next_recipient("b").value(), "\xC3\xA9");
  EXPECT_EQ(store_.next_recipient("\xC3\xA9").value(), std::nullopt);
  put("e", "recipient_id = x'7a'");
  EXPECT_EQ(store_.next_recipient("\xC3\xA9").value(), std::nullopt) << "a BLOB is nobody's name";
}

TEST_F(SqliteQueueStoreTest, NextDueIsTheEarliestThatIsNotYet) {
  put("past", "next_retry_at = '2027-01-15 07:00:00+00:00'");
  put("later", "next_retry_at = '2027-01-15 10:00:00+00:00'");
  put("next", "next_retry_at = '2027-01-15 09:00:00+00:00'");
  put("failed", "next_retry_at = '2027-01-15 08:30:00+00:00', status = 'failed'");
  EXPECT_EQ(store_.next_due(kNowText).value(), kLater);
  EXPECT_EQ(store_.next_due("2028-01-01 00:00:00+00:00").value(), std::nullopt);
}

TEST_F(SqliteQueueStoreTest, RetriesThatAreTooFarOffArePulledIn) {
  put("next", "next_retry_at = '2027-01-15 09:00:00+00:00'");
  put("far", "next_retry_at = '2027-01-15 10:00:00+00:00'");
  put("failed", "next_retry_at = '2027-01-15 10:00:00+00:00', status = 'failed'");
  put("never tried");
  ASSERT_TRUE(store_.pull_retries(kLater, kNowText));
  EXPECT_EQ(store_.find("next").value()->next_retry_at, kLater);
  EXPECT_EQ(store_.find("far").value()->next_retry_at, kNowText);
  EXPECT_EQ(store_.find("failed").value()->next_retry_at, "2027-01-15 10:00:00+00:00");
  EXPECT_EQ(store_.find("never tried").value()->next_retry_at, std::nullopt);
}

TEST_F(SqliteQueueStoreTest, P28_StatsAreOneLook) {
  put("a");
  put("b", {}, "carol");
  put("c", "status = 'delivered'");
  put("d", "status = 'failed'");
  const auto stats = store_.stats().value();
  EXPECT_EQ(stats.total, 4);
  EXPECT_EQ(stats.delivered, 1);
  EXPECT_EQ(stats.failed, 1);
  EXPECT_THAT(stats.by_recipient, ElementsAre(Pair("bob", 1), Pair("carol", 1)));
}

TEST_F(SqliteQueueStoreTest, AnIdIsStoredOnce) {
  const queue::NewMessage message{"m", "a", "b", "n", "{}", 5, 5, {}};
  EXPECT_TRUE(store_.insert(message, kNowText, kLater).value());
  EXPECT_FALSE(store_.insert(message, kNowText, kLater).value());
  EXPECT_EQ(number("SELECT count(*) FROM messages"), 1);
}

}  // namespace
}  // namespace peercore::storage
