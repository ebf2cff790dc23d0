#include "peercore/storage/group_commit.hpp"

#include <sqlite3.h>

#include <deque>
#include <memory>
#include <string>
#include <utility>
#include <vector>

#include "gmock/gmock.h"
#include "gtest/gtest.h"
#include "storage/engine_client.hpp"
#include "storage/memory_disk.hpp"
#include "storage/raw_database.hpp"
#include "storage/recording_vfs.hpp"

namespace peercore::storage::testing {
namespace {

using ::testing::ElementsAre;
using ::testing::IsEmpty;
using Kind = Operation::Kind;

class GroupCommitTest : public ::testing::Test {
 protected:
  GroupCommitTest() {
    options_.path = kPath;
    options_.vfs = vfs_.name();
    options_.busy_timeout = std::chrono::milliseconds{20};
    options_.queue.retry.jitter = 0.0;
  }

  JobPtr job(Work work, bool block_when_full = false) {
    return std::make_shared<Job>(std::move(work), inbox_, ++last_ticket_, block_when_full);
  }
  std::deque<JobPtr> jobs(std::vector<Work> works) {
    std::deque<JobPtr> batch;
    for (Work& work : works) {
      batch.push_back(job(std::move(work)));
    }
    return batch;
  }
  GroupCommit::Outcome run(std::deque<JobPtr> batch) {
    return group_.run(std::move(batch), [](std::deque<JobPtr>&, std::size_t) { return false; });
  }
  static std::vector<Errc> codes(const GroupCommit::Outcome& outcome) {
    std::vector<Errc> all;
    for (const Completion& each : outcome.completions) {
      all.push_back(EngineClient::code(each.response));
    }
    return all;
  }
  std::vector<std::string> stored() {
    return RawDatabase(kPath, vfs_.name()).rows("SELECT message_id FROM messages ORDER BY id");
  }
  // Stores a message and then fails.
  static Work half(const std::string& id) {
    return [id](queue::Queue& queue) -> Result<Response> {
      EXPECT_TRUE(queue.enqueue(message(id), kNow));
      return Errc::invalid_argument;
    };
  }

  static Work changes_and_fails() {
    return [](queue::Queue& queue) -> Result<Response> {
      EXPECT_TRUE(queue.set_peer("bob", true, kNow));
      return Errc::invalid_argument;
    };
  }

  MemoryDisk disk_;
  RecordingVfs vfs_{disk_};
  EngineOptions options_;
  QueueConnection connection_{options_, QueueConnection::Role::writer};
  CommitGate gate_;
  GroupCommit group_{connection_, gate_};
  std::shared_ptr<Inbox> inbox_ = std::make_shared<Inbox>();
  std::uint64_t last_ticket_ = 0;
};

TEST_F(GroupCommitTest, OneTransactionForAll) {
  ASSERT_TRUE(run(jobs({enqueue("first")})).committed);
  const std::size_t syncs = disk_.count(Kind::sync);
  ASSERT_TRUE(run(jobs({enqueue("alone")})).committed);
  const std::size_t syncs_of_one = disk_.count(Kind::sync) - syncs;
  const auto outcome = run(jobs({enqueue("a"), enqueue("b"), mark_delivered("a"), mark_failed("b")}));
  EXPECT_TRUE(outcome.committed);
  EXPECT_THAT(codes(outcome), ElementsAre(Errc{}, Errc{}, Errc{}, Errc{}));
  EXPECT_EQ(disk_.count(Kind::sync) - syncs, 2 * syncs_of_one);
  EXPECT_THAT(stored(), ElementsAre("first", "alone", "a", "b"));
}

TEST_F(GroupCommitTest, TakesMoreWhileItIsOpen) {
  int more_asked = 0;
  const auto outcome = group_.run(jobs({enqueue("a")}), [&](std::deque<JobPtr>& batch, std::size_t done) {
    EXPECT_EQ(done, static_cast<std::size_t>(more_asked) + 1);
    if (++more_asked == 3) {
      return false;
    }
    batch.push_back(job(enqueue("more" + std::to_string(more_asked))));
    return true;
  });
  EXPECT_EQ(outcome.completions.size(), 3U);
  EXPECT_THAT(stored(), ElementsAre("a", "more1", "more2"));
}

TEST_F(GroupCommitTest, WhatFailsHalfWayIsUndoneAlone) {
  const auto outcome = run(jobs({enqueue("a"), half("half"), enqueue("b"), half("other half"), enqueue("c")}));
  EXPECT_THAT(codes(outcome), ElementsAre(Errc{}, Errc::invalid_argument, Errc{}, Errc::invalid_argument, Errc{}));
  EXPECT_THAT(stored(), ElementsAre("a", "b", "c"));
  EXPECT_EQ(connection_.counters().enqueued, 3U);
}

TEST_F(GroupCommitTest, WithdrawnWorkIsLeftOut) {
  auto batch = jobs({enqueue("a"), enqueue("b")});
  ASSERT_TRUE(batch.front()->withdraw());
  const auto outcome = run(std::move(batch));
  EXPECT_EQ(outcome.withdrawn, 1U);
  EXPECT_EQ(outcome.completions.size(), 1U);
  EXPECT_THAT(stored(), ElementsAre("b"));
}

TEST_F(GroupCommitTest, CompactionsAreSetAside) {
  const auto outcome = run(jobs({enqueue("a"), Work()}));
  EXPECT_EQ(outcome.completions.size(), 1U);
  EXPECT_EQ(outcome.compactions.size(), 1U);
}

// ---- no room

class FullGroupCommit : public GroupCommitTest {
 protected:
  FullGroupCommit() { options_.queue.quota.max_rows = 1; }
};

TEST_F(FullGroupCommit, PatientWorkIsParkedAndCountedOnce) {
  std::deque<JobPtr> batch{job(enqueue("a"), true), job(enqueue("b"), true), job(enqueue("c"))};
  auto outcome = run(std::move(batch));
  EXPECT_THAT(codes(outcome), ElementsAre(Errc{}, Errc::queue_full));
  ASSERT_EQ(outcome.parked.size(), 1U);
  EXPECT_EQ(outcome.first_parked, 1U);
  outcome = run(std::move(outcome.parked));
  ASSERT_EQ(outcome.parked.size(), 1U);
  EXPECT_EQ(outcome.first_parked, 0U);
  ASSERT_TRUE(run(jobs({mark_delivered("a")})).committed);
  outcome = run(std::move(outcome.parked));
  EXPECT_THAT(codes(outcome), ElementsAre(Errc{}));
  EXPECT_THAT(stored(), ElementsAre("a", "b"));
}

TEST_F(FullGroupCommit, LaterWorkDoesNotOvertakeWhatWaitsForRoom) {
  ASSERT_TRUE(run(jobs({enqueue("a")})).committed);
  auto outcome = run({job(enqueue("first"), true)});
  ASSERT_EQ(outcome.parked.size(), 1U);
  const JobPtr first = outcome.parked.front();
  outcome = run({first, job(mark_delivered("a")), job(enqueue("later"), true)});
  EXPECT_THAT(stored(), ElementsAre("a", "first"));
  ASSERT_EQ(outcome.parked.size(), 1U);
  EXPECT_NE(outcome.parked.front(), first);
}

// Its caller was told that it cannot be withdrawn any more, and may look whether it was done.
TEST_F(FullGroupCommit, WorkWithdrawnWhileItIsTriedDoesNotGoOnWaiting) {
  ASSERT_TRUE(run(jobs({enqueue("a")})).committed);
  JobPtr cancelled;
  cancelled = job(
      [&cancelled](queue::Queue& queue) {
        EXPECT_FALSE(cancelled->withdraw());
        return enqueue("b")(queue);
      },
      true);
  const auto outcome = run({cancelled});
  EXPECT_THAT(codes(outcome), ElementsAre(Errc::queue_full));
  EXPECT_THAT(outcome.parked, IsEmpty());
}

TEST_F(FullGroupCommit, PatientWorkStaysPatientInAnUndoneBatch) {
  std::deque<JobPtr> batch{job(enqueue("a")),       job(enqueue("b"), true),  job(mark_delivered("a")),
                           job(enqueue("c"), true), job(changes_and_fails()), job(enqueue("d"), true)};
  const auto outcome = run(std::move(batch));
  EXPECT_EQ(outcome.completions.size() + outcome.parked.size(), 6U);
  for (const Completion& each : outcome.completions) {
    EXPECT_TRUE(each.response || !each.job->block_when_full()) << "block_when_full work was refused";
  }
}

// ---- trouble

TEST_F(GroupCommitTest, ALockOfOthersIsEverybodysAnswer) {
  ASSERT_TRUE(run(jobs({enqueue("a")})).committed);
  RawDatabase other(kPath, vfs_.name());
  other.rows("BEGIN IMMEDIATE");
  auto batch = jobs({enqueue("b"), enqueue("c"), enqueue("d")});
  ASSERT_TRUE(batch.back()->withdraw());
  const auto outcome = run(std::move(batch));
  EXPECT_THAT(codes(outcome), ElementsAre(Errc::store_busy, Errc::store_busy));
  EXPECT_EQ(outcome.withdrawn, 1U);
  EXPECT_FALSE(outcome.committed);
  other.rows("COMMIT");
  EXPECT_THAT(stored(), ElementsAre("a"));
}

TEST_F(GroupCommitTest, AReaderInTheWayOfACommitIsEverybodysAnswer) {
  ASSERT_TRUE(run(jobs({enqueue("a")})).committed);
  RawDatabase other(kPath, vfs_.name());
  other.rows("BEGIN; SELECT count(*) FROM messages");
  const auto outcome = run(jobs({enqueue("b"), enqueue("c")}));
  EXPECT_THAT(codes(outcome), ElementsAre(Errc::store_busy, Errc::store_busy));
  other.rows("COMMIT");
  EXPECT_THAT(stored(), ElementsAre("a"));
  EXPECT_TRUE(run(jobs({enqueue("b")})).committed);
}

// Whether a commit has happened whose end failed to reach the disk, nobody knows. It is not done a second time.
TEST_F(GroupCommitTest, ACommitThatTheDiskFailedIsEverybodysAnswer) {
  ASSERT_TRUE(run(jobs({enqueue("a")})).committed);
  std::size_t syncs = 0;
  for (bool struck = true; struck; ++syncs) {
    disk_.fail({{Io::sync}, syncs, 1, SQLITE_IOERR_FSYNC});
    const auto outcome = run(jobs({mark_failed("a"), mark_failed("a")}));
    struck = disk_.failures() > 0;
    EXPECT_THAT(codes(outcome), ::testing::Each(struck ? Errc::store_io : Errc{}));
    const std::string count = RawDatabase(kPath, vfs_.name()).value("SELECT retry_count FROM messages");
    EXPECT_TRUE(count == "0" || count == "2") << count << " after a failure of sync " << syncs;
    disk_.heal();
    RawDatabase(kPath, vfs_.name()).rows("UPDATE messages SET retry_count = 0");
  }
  EXPECT_GT(syncs, 2U);
}

// A disk that is full has room for some of it, perhaps.
TEST_F(GroupCommitTest, ACommitThatDoesNotFitIsTriedOneByOne) {
  ASSERT_TRUE(run(jobs({enqueue("first")})).committed);
  disk_.fail({{Io::write}, 0, 1, SQLITE_FULL});
  EXPECT_THAT(codes(run(jobs({enqueue("a"), enqueue("b")}))), ElementsAre(Errc{}, Errc{}));
  EXPECT_THAT(stored(), ElementsAre("first", "a", "b"));
}

// A broken disk is not asked for each of a thousand pieces of work.
TEST_F(GroupCommitTest, ABrokenDiskIsGivenUpSoon) {
  ASSERT_TRUE(run(jobs({enqueue("first")})).committed);
  disk_.fail({{Io::sync}, 0, 1'000'000, SQLITE_IOERR_FSYNC});
  std::vector<Work> many;
  for (int i = 0; i < 1000; ++i) {
    many.push_back(enqueue("m" + std::to_string(i)));
  }
  const auto outcome = run(jobs(std::move(many)));
  EXPECT_EQ(outcome.completions.size(), 1000U);
  EXPECT_THAT(codes(outcome), ::testing::Each(Errc::store_io));
  EXPECT_LT(disk_.failures(), 50U);
  disk_.heal();
  EXPECT_THAT(stored(), ElementsAre("first"));
  EXPECT_TRUE(run(jobs({enqueue("afterwards")})).committed);
}

TEST_F(GroupCommitTest, NothingToDoIsNoWrite) {
  ASSERT_TRUE(run(jobs({enqueue("first")})).committed);
  const std::size_t operations = disk_.log_size();
  EXPECT_THAT(run({}).completions, IsEmpty());
  EXPECT_EQ(disk_.log_size(), operations);
}

}  // namespace
}  // namespace peercore::storage::testing
