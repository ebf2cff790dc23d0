#include "peercore/storage/queue_engine.hpp"

#include <atomic>
#include <filesystem>
#include <numeric>
#include <string>
#include <thread>
#include <vector>

#include "gmock/gmock.h"
#include "gtest/gtest.h"
#include "storage/engine_client.hpp"
#include "storage/memory_disk.hpp"
#include "storage/raw_database.hpp"
#include "storage/recording_vfs.hpp"
#include "storage/temporary_folder.hpp"

namespace peercore::storage::testing {
namespace {

using ::testing::ElementsAre;
using ::testing::IsEmpty;
using Kind = Operation::Kind;

class QueueEngineTest : public ::testing::Test {
 protected:
  EngineOptions options() const {
    EngineOptions options;
    options.path = kPath;
    options.vfs = vfs_.name();
    options.queue.retry.jitter = 0.0;
    return options;
  }

  MemoryDisk disk_;
  RecordingVfs vfs_{disk_};
};

// Hands over so many messages while the engine may not begin: they arrive together.
std::vector<std::uint64_t> write_together(EngineClient& client, std::size_t count, const std::string& prefix = "m") {
  std::vector<std::uint64_t> tickets;
  client.engine->pause();
  for (std::size_t i = 0; i < count; ++i) {
    tickets.push_back(client.write(enqueue(prefix + std::to_string(i))));
  }
  client.engine->resume();
  return tickets;
}

// ---- group commit

TEST_F(QueueEngineTest, WhatArrivesTogetherSharesACommit) {
  EngineClient client(options());
  ASSERT_TRUE(client.do_write(enqueue("first")));
  const auto before = client.engine->counters();
  const std::size_t syncs = disk_.count(Kind::sync);
  const auto tickets = write_together(client, 100);
  for (const std::uint64_t ticket : tickets) {
    EXPECT_TRUE(client.wait(ticket));
  }
  EXPECT_EQ(client.engine->counters().commits - before.commits, 1U);
  EXPECT_EQ(client.engine->counters().largest_batch, 100U);
  EXPECT_LE(disk_.count(Kind::sync) - syncs, 4U);
  EXPECT_EQ(client.engine->queue_counters().enqueued, 101U);
}

TEST_F(QueueEngineTest, WhatArrivesDuringACommitGoesIntoTheNextOneTogether) {
  EngineClient client(options());
  ASSERT_TRUE(client.do_write(enqueue("first")));
  std::uint64_t last = 0;
  for (int i = 0; i < 1000; ++i) {
    last = client.write(enqueue("m" + std::to_string(i)));
  }
  ASSERT_TRUE(client.wait(last));
  EXPECT_LT(client.engine->counters().commits, 500U);
}

TEST_F(QueueEngineTest, AnswersComeInTheOrderOfTheCallsAndOncePerBatch) {
  EngineClient client(options());
  ASSERT_TRUE(client.do_write(enqueue("first")));
  const std::size_t flushes = client.inbox->batches().size();
  const auto tickets = write_together(client, 50);
  ASSERT_TRUE(client.wait(tickets.back()));
  const auto order = client.inbox->order();
  EXPECT_EQ(std::vector<std::uint64_t>(order.begin() + 1, order.end()), tickets);
  EXPECT_EQ(client.inbox->batches().size() - flushes, 1U);
}

TEST_F(QueueEngineTest, AnAnswerIsGivenAfterTheSync) {
  EngineClient client(options());
  ASSERT_TRUE(client.do_write(enqueue("first")));
  client.inbox->on_answer = [this](std::uint64_t, const Result<Response>&) {
    EXPECT_EQ(disk_.log().back().kind, Kind::sync) << "nothing was written that is not synced";
  };
  for (int i = 0; i < 20; ++i) {
    ASSERT_TRUE(client.do_write(enqueue("m" + std::to_string(i))));
  }
  client.inbox->on_answer = nullptr;
}

TEST_F(QueueEngineTest, TransactionsAreBounded) {
  EngineOptions bounded = options();
  bounded.max_batch = 10;
  EngineClient client(bounded);
  const auto tickets = write_together(client, 95);
  for (const std::uint64_t ticket : tickets) {
    EXPECT_TRUE(client.wait(ticket));
  }
  EXPECT_LE(client.engine->counters().largest_batch, 10U);
  EXPECT_GE(client.engine->counters().commits, 10U);
}

TEST_F(QueueEngineTest, AnOpenTurnIsWaitedFor) {
  EngineOptions block_when_full = options();
  block_when_full.gather = std::chrono::duration_cast<std::chrono::microseconds>(kSafetyNet);
  EngineClient client(block_when_full);
  ASSERT_TRUE(client.do_write(enqueue("first")));
  const auto before = client.engine->counters().commits;
  client.engine->begin_burst();
  std::uint64_t last = 0;
  for (int i = 0; i < 20; ++i) {
    last = client.write(enqueue("m" + std::to_string(i)));
    std::this_thread::yield();
  }
  client.engine->end_burst();
  ASSERT_TRUE(client.wait(last));
  EXPECT_EQ(client.engine->counters().commits - before, 1U);
}

TEST_F(QueueEngineTest, ATurnThatDoesNotEndHoldsNobodyUp) {
  EngineClient client(options());
  client.engine->begin_burst();
  EXPECT_TRUE(client.do_write(enqueue("m")));
}

// ---- errors of single pieces of work

TEST_F(QueueEngineTest, ARefusalIsOneCallersAlone) {
  EngineClient client(options());
  client.engine->pause();
  const auto first = client.write(enqueue("a"));
  const auto other = client.write(enqueue(message("a", "carol")));
  const auto last = client.write(enqueue("b"));
  client.engine->resume();
  EXPECT_TRUE(client.wait(first));
  EXPECT_EQ(EngineClient::code(client.wait(other)), Errc::message_id_conflict);
  EXPECT_TRUE(client.wait(last));
  EXPECT_THAT(client.pending_ids(), ElementsAre("a", "b"));
}

// Work that failed half-way is undone without undoing the rest of its transaction.
TEST_F(QueueEngineTest, AFailureHalfWayIsUndoneAlone) {
  EngineClient client(options());
  client.engine->pause();
  const auto first = client.write(enqueue("a"));
  const auto half = client.write([](queue::Queue& queue) -> Result<Response> {
    EXPECT_TRUE(queue.enqueue(message("half"), kNow));
    return Errc::message_id_conflict;
  });
  const auto last = client.write(enqueue("b"));
  client.engine->resume();
  EXPECT_TRUE(client.wait(first));
  EXPECT_EQ(EngineClient::code(client.wait(half)), Errc::message_id_conflict);
  EXPECT_TRUE(client.wait(last));
  EXPECT_THAT(client.pending_ids(), ElementsAre("a", "b"));
  EXPECT_EQ(client.engine->queue_counters().enqueued, 2U);
}

TEST_F(QueueEngineTest, LackOfMemoryIsAnError) {
  EngineClient client(options());
  const Work greedy = [](queue::Queue&) -> Result<Response> { throw std::bad_alloc(); };
  EXPECT_EQ(EngineClient::code(client.do_write(greedy)), Errc::out_of_memory);
  EXPECT_EQ(EngineClient::code(client.do_read(greedy)), Errc::out_of_memory);
  EXPECT_TRUE(client.do_write(enqueue("m")));
}

// ---- withdrawal

TEST_F(QueueEngineTest, WorkThatHasNotBegunCanBeWithdrawn) {
  EngineClient client(options());
  client.engine->pause();
  const auto gone = client.write(enqueue("gone"));
  const auto job = client.job;
  const auto gone_read = client.read(find("there"));
  const auto read_job = client.job;
  const auto there = client.write(enqueue("there"));
  EXPECT_TRUE(job->withdraw());
  EXPECT_FALSE(job->withdraw()) << "only once";
  EXPECT_TRUE(read_job->withdraw());
  client.engine->resume();
  EXPECT_TRUE(client.wait(there));
  EXPECT_FALSE(client.job->withdraw()) << "it is done";
  EXPECT_THAT(client.pending_ids(), ElementsAre("there"));
  client.close();
  EXPECT_FALSE(client.inbox->has(gone));
  EXPECT_FALSE(client.inbox->has(gone_read));
  EXPECT_EQ(client.engine->counters().withdrawn, 1U);
}

// Whichever way it goes, it goes all the way: withdrawn and not there, or answered and there.
TEST_F(QueueEngineTest, AWithdrawalThatRacesIsWhollyInOrOut) {
  EngineClient client(options());
  std::vector<std::string> stored;
  for (int i = 0; i < 500; ++i) {
    const std::string id = "m" + std::to_string(i);
    const auto ticket = client.write(enqueue(id));
    for (int spin = 0; spin < i % 50; ++spin) {
      std::this_thread::yield();
    }
    if (client.job->withdraw()) {
      continue;
    }
    ASSERT_TRUE(client.wait(ticket));
    stored.push_back(id);
  }
  EXPECT_EQ(client.pending_ids(), stored);
}

// ---- readers

TEST_F(QueueEngineTest, ReadersSeeWhatIsCommitted) {
  EngineClient client(options());
  ASSERT_TRUE(client.do_write(enqueue("a")));
  EXPECT_THAT(client.pending_ids(), ElementsAre("a"));
  const auto stats_found = client.get<queue::Stats>(client.do_read(stats()));
  EXPECT_EQ(stats_found.total, 1);
  EXPECT_EQ(stats_found.by_recipient.at("bob"), 1);
}

TEST_F(QueueEngineTest, AReaderChangesNothing) {
  EngineClient client(options());
  ASSERT_TRUE(client.do_write(enqueue("a")));
  EXPECT_EQ(EngineClient::code(client.do_read(mark_delivered("a"))), Errc::store_read_only);
  EXPECT_THAT(client.pending_ids(), ElementsAre("a"));
}

TEST_F(QueueEngineTest, ReadersRunSideBySide) {
  EngineClient client(options());
  ASSERT_TRUE(client.do_write(enqueue("a")));
  std::atomic<int> inside{0};
  const Work both_inside = [&](queue::Queue&) -> Result<Response> {
    ++inside;
    const auto until = std::chrono::steady_clock::now() + kSafetyNet;
    while (inside < 2 && std::chrono::steady_clock::now() < until) {
      std::this_thread::yield();
    }
    return Response{inside >= 2};
  };
  const auto first = client.read(both_inside);
  const auto second = client.read(both_inside);
  EXPECT_TRUE(client.get<bool>(client.wait(first)));
  EXPECT_TRUE(client.get<bool>(client.wait(second)));
}

// ---- the end

TEST_F(QueueEngineTest, CloseFinishesWhatWasAccepted) {
  EngineClient client(options());
  std::vector<std::uint64_t> tickets;
  for (int i = 0; i < 200; ++i) {
    tickets.push_back(client.write(enqueue("m" + std::to_string(i))));
    tickets.push_back(client.read(stats()));
  }
  client.close();
  for (const std::uint64_t ticket : tickets) {
    EXPECT_TRUE(client.inbox->has(ticket)) << ticket;
  }
  EXPECT_EQ(RawDatabase(kPath, vfs_.name()).value("SELECT count(*) FROM messages"), "200");
}

TEST_F(QueueEngineTest, AfterCloseEverythingIsRefused) {
  EngineClient client(options());
  ASSERT_TRUE(client.do_write(enqueue("a")));
  client.close();
  EXPECT_EQ(EngineClient::code(client.do_write(enqueue("b"))), Errc::store_closed);
  EXPECT_EQ(EngineClient::code(client.do_read(stats())), Errc::store_closed);
  client.close();
}

TEST_F(QueueEngineTest, EveryCloseIsAnsweredOnceTheFilesAreClosed) {
  EngineClient client(options());
  ASSERT_TRUE(client.do_write(enqueue("a")));
  client.engine->pause();
  constexpr std::uint64_t kFirst = 100;
  for (std::uint64_t ticket = kFirst; ticket < kFirst + 3; ++ticket) {
    client.engine->close(client.inbox, ticket);
    EXPECT_FALSE(client.inbox->has(ticket));
  }
  client.engine->resume();
  for (std::uint64_t ticket = kFirst; ticket < kFirst + 3; ++ticket) {
    EXPECT_TRUE(client.wait(ticket));
  }
  client.engine->finish();
  client.close();
}

TEST_F(QueueEngineTest, DestroyedWithWorkPendingItFinishesIt) {
  auto inbox = std::make_shared<Inbox>();
  std::size_t tickets = 0;
  {
    EngineClient client(options());
    inbox = client.inbox;
    for (int i = 0; i < 100; ++i) {
      tickets = client.write(enqueue("m" + std::to_string(i)));
    }
  }
  EXPECT_EQ(inbox->order().size(), tickets);
  EXPECT_EQ(RawDatabase(kPath, vfs_.name()).value("SELECT count(*) FROM messages"), "100");
}

TEST_F(QueueEngineTest, UnusedItTouchesNothing) {
  {
    const EngineClient client(options());
  }
  {
    EngineClient client(options());
    client.close();
  }
  EXPECT_THAT(disk_.image(), IsEmpty());
}

TEST_F(QueueEngineTest, ItReopensItsFile) {
  for (const JournalMode journal : {JournalMode::as_found, JournalMode::wal, JournalMode::rollback}) {
    EngineOptions reopening = options();
    reopening.journal = journal;
    EngineClient client(reopening);
    EXPECT_TRUE(client.do_write(enqueue("m" + std::to_string(static_cast<int>(journal)))));
    client.close();
  }
  EngineClient client(options());
  EXPECT_EQ(client.pending_ids().size(), 3U);
}

std::size_t open_files_in(const std::filesystem::path& folder) {
  std::size_t count = 0;
  for (const auto& entry : std::filesystem::directory_iterator("/proc/self/fd")) {
    std::error_code gone;
    const auto target = std::filesystem::read_symlink(entry.path(), gone);
    count += !gone && target.string().starts_with(folder.string()) ? 1U : 0U;
  }
  return count;
}

TEST(QueueEngineFiles, CloseLeavesNoHandleAndNoJournal) {
  for (const JournalMode journal : {JournalMode::as_found, JournalMode::wal}) {
    const TemporaryFolder folder;
    EngineOptions options;
    options.path = folder.file("queue.db");
    options.journal = journal;
    EngineClient client(options);
    ASSERT_TRUE(client.do_write(enqueue("m")));
    ASSERT_TRUE(client.do_read(stats()));
    EXPECT_GT(open_files_in(folder.path()), 0U);
    client.close();
    EXPECT_EQ(open_files_in(folder.path()), 0U);
    std::vector<std::string> names;
    for (const auto& entry : std::filesystem::directory_iterator(folder.path())) {
      names.push_back(entry.path().filename().string());
    }
    EXPECT_THAT(names, ElementsAre("queue.db"));
  }
}

// ---- pauses (what fork needs)

TEST(QueueEngineFiles, APauseClosesThemAndWorkOpensThemAgain) {
  for (const JournalMode journal : {JournalMode::as_found, JournalMode::wal}) {
    const TemporaryFolder folder;
    EngineOptions options;
    options.path = folder.file("queue.db");
    options.journal = journal;
    EngineClient client(options);
    for (const char* id : {"a", "b"}) {
      ASSERT_TRUE(client.do_write(enqueue(id)));
      ASSERT_TRUE(client.do_read(stats()));
      client.engine->pause();
      EXPECT_EQ(open_files_in(folder.path()), 0U);
      client.engine->resume();
    }
    EXPECT_THAT(client.pending_ids(), ElementsAre("a", "b"));
  }
}

TEST_F(QueueEngineTest, NoTransactionIsOpenDuringAPause) {
  EngineClient client(options());
  ASSERT_TRUE(client.do_write(enqueue("first")));
  for (int round = 0; round < 50; ++round) {
    const auto ticket = client.write(enqueue("m" + std::to_string(round)));
    const auto read_ticket = client.read(stats());
    client.engine->pause();
    const std::size_t operations = disk_.log_size();
    RawDatabase raw(kPath, vfs_.name());
    EXPECT_EQ(raw.run("BEGIN EXCLUSIVE; COMMIT"), SQLITE_OK);
    EXPECT_EQ(disk_.log_size(), operations);
    client.engine->resume();
    EXPECT_TRUE(client.wait(ticket));
    EXPECT_TRUE(client.wait(read_ticket));
  }
}

// ---- housekeeping of its own

TEST_F(QueueEngineTest, CompactGivesSpaceBack) {
  EngineClient client(options());
  for (int i = 0; i < 100; ++i) {
    client.write(enqueue(message("m" + std::to_string(i), "bob", "\"" + std::string(5000, 'x') + "\"")));
  }
  ASSERT_TRUE(client.do_write([](queue::Queue& queue) { return answer(queue.purge({}, {1000})); }));
  const std::size_t before = disk_.image().at(kPath).size();
  const std::uint64_t ticket = 100'000;
  client.engine->compact(client.inbox, ticket);
  EXPECT_TRUE(client.wait(ticket));
  EXPECT_LT(disk_.image().at(kPath).size(), before / 4);
  EXPECT_TRUE(client.do_write(enqueue("afterwards")));
}

TEST_F(QueueEngineTest, ALongBacklogGetsAnIndex) {
  EngineClient client(options());
  std::uint64_t last = 0;
  for (int i = 0; i < 8000; ++i) {
    last = client.write(enqueue("m" + std::to_string(i)));
  }
  ASSERT_TRUE(client.wait(last));
  const Work few = [](queue::Queue& queue) { return answer(queue.pending("bob", 3, kNow)); };
  const auto first = client.get<std::vector<queue::Message>>(client.do_write(few));
  ASSERT_TRUE(client.do_write(enqueue("behind the index")));
  RawDatabase raw(kPath, vfs_.name());
  EXPECT_EQ(raw.value("SELECT count(*) FROM sqlite_master WHERE name = 'idx_peercore_pending'"), "1");
  const auto again = client.get<std::vector<queue::Message>>(client.do_read(few));
  ASSERT_EQ(again.size(), 3U);
  for (std::size_t i = 0; i < 3; ++i) {
    EXPECT_EQ(again[i].message_id, first[i].message_id);
  }
}

TEST_F(QueueEngineTest, AClaimGetsTheIndexForAShorterBacklogThanAListing) {
  EngineClient client(options());
  std::uint64_t last = 0;
  for (int i = 0; i < 400; ++i) {
    last = client.write(enqueue("m" + std::to_string(i)));
  }
  ASSERT_TRUE(client.wait(last));
  const auto indexes_after = [&](const Work& work) {
    EXPECT_TRUE(client.do_write(work));
    EXPECT_TRUE(client.do_write([](queue::Queue& queue) { return answer(queue.find("m0")); }));  // follows the index
    return RawDatabase(kPath, vfs_.name())
        .value("SELECT count(*) FROM sqlite_master WHERE name = 'idx_peercore_pending'");
  };
  const queue::ClaimRequest request{"worker", std::chrono::seconds{60}, 1, 3, {}, {}, true};
  EXPECT_EQ(indexes_after([](queue::Queue& queue) { return answer(queue.pending("bob", 3, kNow)); }), "0");
  EXPECT_EQ(indexes_after([&](queue::Queue& queue) { return answer(queue.claim(request, kNow)); }), "1");
}

TEST_F(QueueEngineTest, OptionsAreThoseGiven) {
  const EngineClient client(options());
  EXPECT_EQ(client.engine->options().path, kPath);
}

}  // namespace
}  // namespace peercore::storage::testing
