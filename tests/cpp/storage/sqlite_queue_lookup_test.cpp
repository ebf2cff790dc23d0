// That the store finds the right rows, and how much of the file it reads for them.
#include <algorithm>
#include <string>
#include <utility>
#include <vector>

#include "gmock/gmock.h"
#include "gtest/gtest.h"
#include "peercore/storage/sqlite_queue_store.hpp"
#include "storage/temporary_folder.hpp"
#include "storage/v1_2_file.hpp"

namespace peercore::storage {
namespace {

using queue::Filter;
using queue::Selection;
using ::testing::ElementsAre;
using testing::kNowText;
using Rows = std::vector<std::int64_t>;

class QueueLookup : public ::testing::Test {
 protected:
  static constexpr int kChatBytes = 50'000;
  static constexpr std::uint32_t kChatPages = 13;
  static constexpr const char* kPostponed = "next_retry_at = '2027-01-15 08:05:00+00:00'";

  QueueLookup() : database_(Database::open(folder_.file("queue.db"), OpenMode::create, {}).value()), store_(database_) {
    execute("PRAGMA synchronous = OFF; PRAGMA cache_size = 30");  // so that every look at a chat is a read
    execute(testing::kV12Schema);
    EXPECT_TRUE(store_.begin());
  }

  void execute(const std::string& sql) { EXPECT_TRUE(database_.execute(sql.c_str())) << sql; }

  // Adds pending messages for bob, changed by `set`, and returns the row of the last one.
  std::int64_t put(int count, int bytes, const std::string& set = "priority = 5") {
    const std::string before = std::to_string(last_row_);
    last_row_ += count;
    execute("WITH RECURSIVE n(id) AS (SELECT " + before + " + 1 UNION ALL SELECT id + 1 FROM n WHERE id < " +
            std::to_string(last_row_) +
            ") INSERT INTO messages (id, message_id, sender_id, recipient_id, message_type, payload, created_at) "
            "SELECT id, id, 'alice', 'bob', 'note', '\"' || hex(zeroblob(" +
            std::to_string(bytes / 2) + ")) || '\"', '2027-01-15 07:00:00' FROM n; UPDATE messages SET " + set +
            " WHERE id > " + before);
    return last_row_;
  }

  // The pages that were read since the last call.
  std::uint32_t pages() { return database_.pages_read() - std::exchange(pages_, database_.pages_read()); }

  static Selection claim(std::size_t limit, bool in_order) {
    Selection selection;
    selection.recipient = "bob";
    selection.limit = limit;
    selection.not_expired_at = kNowText;
    selection.not_leased_at = kNowText;
    selection.is_claim = true;
    selection.with_unreadable = true;
    (in_order ? selection.blocked_after : selection.due_at) = kNowText;
    return selection;
  }

  static Rows rows(const Result<std::vector<queue::Message>>& found) {
    Rows all;
    for (const queue::Message& message : found.value()) {
      all.push_back(message.row);
    }
    return all;
  }

  Rows paged(const Filter& filter, std::size_t limit) {
    Rows all;
    while (true) {
      const auto page = store_.records(filter, all.empty() ? 0 : all.back(), limit).value();
      for (const queue::Record& record : page) {
        all.push_back(record.front().integer);
      }
      if (page.size() < limit) {
        return all;
      }
    }
  }

  Rows selected_by(const std::string& sql) {
    Rows all;
    EXPECT_TRUE(Statement(database_, sql).for_each([&](Statement& row) { all.push_back(row.integer(0)); }));
    return all;
  }

  // Makes the call, and builds the indices that it asks for, until it asks for none.
  template <class Call>
  void adapt_to(Call call) {
    for (std::size_t round = 0; round < kLazyIndices.size(); ++round) {
      EXPECT_TRUE(call());
      for (const LazyIndex index : kLazyIndices) {
        EXPECT_TRUE(!store_.wants_index(index) || store_.add_index(index));
      }
    }
    pages();
  }

  testing::TemporaryFolder folder_;
  Database database_;
  SqliteQueueStore store_;
  std::int64_t last_row_ = 0;
  std::uint32_t pages_ = 0;
};

// ---- filters

TEST_F(QueueLookup, PagesHaveEveryMatchingRowInOrder) {
  put(300, 20'000,
      "recipient_id = CASE id % 4 WHEN 0 THEN '' WHEN 1 THEN x'00' ELSE 'r' || (id % 7) END, "
      "status = CASE WHEN id % 31 = 0 THEN 'failed' WHEN id % 29 = 0 THEN NULL WHEN id % 5 = 0 THEN '' "
      "ELSE 'delivered' END");
  for (std::int64_t row = 3; row < 300; row += row % 2 == 0 ? 1 : 9) {
    ASSERT_TRUE(store_.schedule(std::to_string(row), kNowText));
  }
  const std::string both =
      "SELECT id FROM (SELECT id, recipient_id, status FROM messages UNION ALL "
      "SELECT id, recipient_id, 'scheduled' FROM peercore_scheduled) WHERE true";
  using Text = std::optional<std::string>;
  for (const Text& status : {Text(), Text("failed"), Text("delivered"), Text("scheduled"), Text(""), Text("none")}) {
    for (const Text& recipient : {Text(), Text("r3"), Text("")}) {
      const Rows expected = selected_by(both + (status ? " AND status = '" + *status + "'" : "") +
                                        (recipient ? " AND recipient_id = '" + *recipient + "'" : "") + " ORDER BY id");
      for (const std::size_t limit : {1U, 7U, 1000U}) {
        EXPECT_EQ(paged({status, recipient, {}, {}}, limit), expected)
            << status.value_or("any") << ", " << recipient.value_or("any") << ", " << limit;
      }
    }
  }
}

TEST_F(QueueLookup, ADeadLetterIsFoundWithoutReadingTheHistory) {
  put(200, kChatBytes, "status = 'delivered'");
  const std::int64_t dead = put(1, 10, "status = 'failed'");
  put(200, kChatBytes, "status = 'delivered'");
  pages();
  EXPECT_THAT(rows(store_.dead(std::nullopt, 100)), ElementsAre(dead));
  EXPECT_LT(pages(), 10 * kChatPages);
}

TEST_F(QueueLookup, SlicesThatFindNothingEndAndGoOn) {
  put(400, kChatBytes, "status = 'delivered', delivered_at = '2027-01-15 09:00:00+00:00'");
  put(1, 10, "status = 'delivered', delivered_at = '2020-01-01 00:00:00+00:00', created_at = '2020-01-01 00:00:00'");
  const Filter old{"delivered", {}, "2021-01-01 00:00:00", {}};
  const auto first = store_.erase(old, {1000}).value();
  EXPECT_TRUE(first.more && first.total == 0);
  EXPECT_TRUE(store_.count(old, 0).value().second);

  std::vector<std::int64_t> deleted;
  for (queue::SliceResult slice{.more = true}; slice.more;) {
    slice = store_.delete_outdated({kNowText, kNowText}, {1000, slice.last_row}).value();
    deleted.push_back(slice.total);
  }
  EXPECT_THAT(deleted, ElementsAre(0, 0, 1));
}

TEST_F(QueueLookup, TheExpiryScanReadsOnePageOfEachOtherRowAndEndsItsSlices) {
  put(3000, 8000, "status = 'delivered', expires_at = '2020-01-01 00:00:00+00:00'");
  const std::int64_t pending = put(1, 10, "expires_at = '2020-01-01 00:00:00+00:00'");
  pages();
  const auto first = store_.expired({}, kNowText, 10).value();
  ASSERT_TRUE(first.messages.empty() && first.next);
  const auto second = store_.expired(*first.next, kNowText, 10).value();
  ASSERT_TRUE(second.messages.size() == 1 && !second.next);
  EXPECT_EQ(second.messages[0].state.row, pending);
  EXPECT_LT(pages(), 3300U);
}

// ---- claims

TEST_F(QueueLookup, AClaimWithoutOrderReadsNoPostponedMessage) {
  put(200, kChatBytes, kPostponed);
  const std::int64_t job = put(1, 10);
  adapt_to([&] { return store_.pending(claim(8, false)); });
  EXPECT_THAT(rows(store_.pending(claim(8, false))), ElementsAre(job));
  EXPECT_LT(pages(), kChatPages);
}

TEST_F(QueueLookup, AnUrgentRetryGoesFirstEvenIfOthersHaveBeenDueForLonger) {
  ASSERT_TRUE(store_.add_index(LazyIndex::retries));
  const std::int64_t as_text = put(1, 10, "priority = 'high'");
  const std::int64_t long_due = put(2, 10, "next_retry_at = '2027-01-15 07:30:00+00:00'");
  const std::int64_t fresh = put(1, 10);
  put(1, 10, std::string("priority = 2, ") + kPostponed);
  put(1, 10, "priority = 2, expires_at = '2020-01-01 00:00:00+00:00'");
  ASSERT_TRUE(store_.set_lease(put(1, 10, "priority = 2"), "bob", {"worker", "2027-01-15 09:00:00+00:00"}));
  const std::int64_t urgent = put(1, 10, "priority = 1.5, next_retry_at = '2027-01-15 07:59:59+00:00'");
  const std::int64_t without_priority = put(1, 10, "priority = NULL");
  const Rows all{without_priority, urgent, long_due - 1, long_due, fresh, as_text};
  for (std::size_t limit = 1; limit <= all.size(); ++limit) {
    EXPECT_EQ(rows(store_.pending(claim(limit, false))), Rows(all.begin(), all.begin() + std::ptrdiff_t(limit)));
  }
}

TEST_F(QueueLookup, AClaimWithOrderReadsNoExpiredMessage) {
  put(200, kChatBytes, "expires_at = '2020-01-01 00:00:00+00:00'");
  const std::int64_t retry = put(1, 10, "next_retry_at = '2027-01-15 07:30:00+00:00'");
  const std::int64_t fresh = put(1, 10);
  adapt_to([&] { return store_.pending(claim(8, true)); });
  EXPECT_THAT(rows(store_.pending(claim(8, true))), ElementsAre(retry, fresh));
  EXPECT_LT(pages(), 25 * kChatPages);
}

TEST_F(QueueLookup, AClaimWithOrderEndsAtAPostponedMessage) {
  const std::int64_t head = put(1, kChatBytes, kPostponed);
  put(15, kChatBytes);
  adapt_to([&] { return store_.pending(claim(16, true)); });
  EXPECT_THAT(rows(store_.pending(claim(16, true))), ElementsAre(head));
  EXPECT_LT(pages(), 2 * kChatPages);
}

}  // namespace
}  // namespace peercore::storage
