// An engine that is not alone: other connections hold locks, other engines work on the same file, many threads call,
// and a full queue makes callers wait.
#include <atomic>
#include <set>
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

using namespace std::chrono_literals;
using ::testing::ElementsAre;

class SharedFile : public ::testing::TestWithParam<JournalMode> {
 protected:
  EngineOptions options() const {
    EngineOptions options;
    options.path = kPath;
    options.vfs = vfs_.name();
    options.journal = GetParam();
    options.queue.retry.jitter = 0.0;
    options.busy_timeout = 20s;
    return options;
  }

  MemoryDisk disk_;
  RecordingVfs vfs_{disk_};
};

// ---- locks of others

TEST_P(SharedFile, ALockThatStaysIsAnErrorThatNamesTheFile) {
  EngineOptions impatient = options();
  impatient.busy_timeout = 30ms;
  EngineClient client(impatient);
  ASSERT_TRUE(client.do_write(enqueue("a")));
  RawDatabase other(kPath, vfs_.name());
  other.rows("BEGIN IMMEDIATE");
  client.engine->pause();
  const auto first = client.write(enqueue("b"));
  const auto second = client.write(enqueue("c"));
  client.engine->resume();
  for (const auto ticket : {first, second}) {
    const auto refused = client.wait(ticket);
    EXPECT_EQ(EngineClient::code(refused), Errc::store_busy);
    EXPECT_EQ(refused.error().message(), std::string("database is locked: ") + kPath);
  }
  EXPECT_GT(client.engine->counters().busy_waits, 0U);
  other.rows("COMMIT");
  EXPECT_TRUE(client.do_write(enqueue("d")));
  EXPECT_THAT(client.pending_ids(), ElementsAre("a", "d"));
}

TEST_P(SharedFile, ALockThatIsGivenUpIsWaitedFor) {
  EngineClient client(options());
  ASSERT_TRUE(client.do_write(enqueue("a")));
  RawDatabase other(kPath, vfs_.name());
  other.rows("BEGIN IMMEDIATE");
  const auto ticket = client.write(enqueue("b"));
  std::this_thread::sleep_for(20ms);
  EXPECT_FALSE(client.inbox->has(ticket));
  other.rows("COMMIT");
  EXPECT_TRUE(client.wait(ticket));
}

// With a rollback journal a commit has to wait for readers of other processes; work must not be lost over it.
TEST_P(SharedFile, AReaderOfAnotherProcessIsWaitedFor) {
  EngineOptions impatient = options();
  impatient.busy_timeout = 30ms;
  EngineClient client(impatient);
  ASSERT_TRUE(client.do_write(enqueue("a")));
  RawDatabase other(kPath, vfs_.name());
  other.rows("BEGIN; SELECT count(*) FROM messages");
  const auto result = client.do_write(enqueue("b"));
  EXPECT_EQ(EngineClient::code(result), GetParam() == JournalMode::wal ? Errc{} : Errc::store_busy);
  other.rows("COMMIT");
  EXPECT_TRUE(client.do_write(enqueue("b"))) << "it is the same message";
  EXPECT_THAT(client.pending_ids(), ElementsAre("a", "b"));
}

// ---- several engines, many threads

// A state change is one transaction, so no process undoes another's.
TEST_P(SharedFile, P17_TwoEnginesLoseNoUpdate) {
  constexpr int kEach = 40;
  EngineClient first(options());
  EngineClient second(options());
  queue::NewMessage block_when_full = message("m");
  block_when_full.max_retries = 1000;
  ASSERT_TRUE(first.do_write(enqueue(block_when_full)));
  const auto fail_many = [](EngineClient& client) {
    for (int i = 0; i < kEach; ++i) {
      EXPECT_EQ(client.get<queue::Failure>(client.do_write(mark_failed("m"))), queue::Failure::retry);
    }
  };
  std::thread other([&] { fail_many(second); });
  fail_many(first);
  other.join();
  const auto found = first.get<std::optional<queue::Message>>(first.do_read(find("m")));
  ASSERT_TRUE(found);
  EXPECT_EQ(found->retry_count, 2 * kEach);
}

TEST_P(SharedFile, P6_TwoEnginesNeverHoldTheSameLease) {
  EngineClient first(options());
  EngineClient second(options());
  constexpr int kMessages = 60;
  for (int i = 0; i < kMessages; ++i) {
    ASSERT_TRUE(first.do_write(enqueue(message("m" + std::to_string(i), "peer" + std::to_string(i % 7)))));
  }
  std::mutex mutex;
  std::multiset<std::string> claimed;
  const auto work = [&](EngineClient& client, const std::string& owner) {
    std::string cursor;
    for (int idle = 0; idle < 3;) {
      const queue::ClaimRequest request{owner, 60s, 2, 3, cursor, {}, true};
      const auto claim = client.get<queue::Claim>(
          client.do_write([request](queue::Queue& queue) { return answer(queue.claim(request, kNow)); }));
      cursor = claim.cursor;
      idle = claim.messages.empty() ? idle + 1 : 0;
      for (const queue::Message& each : claim.messages) {
        {
          const std::lock_guard lock(mutex);
          claimed.insert(each.message_id);
        }
        EXPECT_TRUE(client.do_write(mark_delivered(each.message_id)));
      }
    }
  };
  std::thread other([&] { work(second, "second"); });
  work(first, "first");
  other.join();
  EXPECT_EQ(claimed.size(), static_cast<std::size_t>(kMessages));
  EXPECT_EQ(std::set<std::string>(claimed.begin(), claimed.end()).size(), claimed.size());
}

TEST_P(SharedFile, ManyThreadsOnOneEngine) {
  EngineClient client(options());
  constexpr std::uint64_t kThreads = 4;
  constexpr std::uint64_t kEach = 200;
  std::atomic<std::uint64_t> stored{0};
  std::vector<std::thread> threads;
  for (std::uint64_t thread = 0; thread < kThreads; ++thread) {
    threads.emplace_back([&, thread] {
      const auto inbox = std::make_shared<Inbox>();
      for (std::uint64_t i = 0; i < kEach; ++i) {
        const std::string id = std::to_string(thread) + "-" + std::to_string(i);
        client.engine->begin_burst();
        const auto job = client.engine->write(enqueue(id), inbox, 2 * i);
        const auto read = client.engine->read(find(id), inbox, 2 * i + 1);
        client.engine->end_burst();
        if (i % 16 == 3 && job->withdraw()) {
          continue;
        }
        ++stored;
        EXPECT_TRUE(i % 4 != 0 || inbox->wait(2 * i));
        if (i % 50 == 7) {
          client.engine->pause();
          client.engine->resume();
        }
      }
      EXPECT_TRUE(inbox->wait(2 * kEach - 1));
    });
  }
  for (std::thread& thread : threads) {
    thread.join();
  }
  client.close();
  EXPECT_EQ(RawDatabase(kPath, vfs_.name()).value("SELECT count(*) FROM messages"), std::to_string(stored));
}

// ---- a process that forks

TEST_P(SharedFile, APauseBesideACloseWaitsForItsEnd) {
  for (int round = 0; round < 20; ++round) {
    EngineClient client(options());
    ASSERT_TRUE(client.do_write(enqueue("a")));
    for (int read = 0; read < 4; ++read) {
      client.read(stats());
    }
    const std::uint64_t closed = 100;
    client.engine->close(client.inbox, closed);
    std::this_thread::sleep_for(round * 20us);  // a later moment of the close each time
    client.engine->pause();
    client.engine->resume();
    EXPECT_TRUE(client.wait(closed));
  }
}

// ---- a full queue that makes callers wait

class FullQueue : public SharedFile {
 protected:
  EngineOptions blocking(std::size_t rows) const {
    EngineOptions full = options();
    full.queue.quota.max_rows = rows;
    full.queue.quota.on_full = queue::OnFull::block;
    return full;
  }
};

TEST_P(FullQueue, PatientWorkWaitsForRoomAndOthersPass) {
  EngineClient client(blocking(1));
  ASSERT_TRUE(client.wait(client.write(enqueue("a"), true)));
  const auto blocked = client.write(enqueue("b"), true);
  const auto next = client.write(enqueue("c"), true);
  EXPECT_EQ(EngineClient::code(client.wait(client.write(enqueue("impatient")))), Errc::queue_full);
  EXPECT_FALSE(client.inbox->has(blocked));
  ASSERT_TRUE(client.do_write(mark_delivered("a")));
  EXPECT_TRUE(client.wait(blocked));
  EXPECT_FALSE(client.inbox->has(next)) << "in the order of the calls";
  ASSERT_TRUE(client.do_write(mark_delivered("b")));
  EXPECT_TRUE(client.wait(next));
  EXPECT_EQ(client.engine->counters().blocked, 2U);
  EXPECT_THAT(client.pending_ids(), ElementsAre("c"));
}

TEST_P(FullQueue, RoomThatAnotherProcessMakesIsNoticed) {
  EngineClient client(blocking(1));
  ASSERT_TRUE(client.wait(client.write(enqueue("a"), true)));
  const auto blocked = client.write(enqueue("b"), true);
  ASSERT_TRUE(client.do_write(find("a")));
  RawDatabase(kPath, vfs_.name()).rows("UPDATE messages SET status = 'delivered'");
  EXPECT_TRUE(client.wait(blocked));
}

TEST_P(FullQueue, WaitingWorkCanBeWithdrawn) {
  EngineClient client(blocking(1));
  ASSERT_TRUE(client.wait(client.write(enqueue("a"), true)));
  const auto blocked = client.write(enqueue("b"), true);
  const auto job = client.job;
  ASSERT_TRUE(client.do_write(find("a")));
  while (!job->withdraw()) {  // it may be having another look
    std::this_thread::yield();
  }
  ASSERT_TRUE(client.do_write(mark_delivered("a")));
  client.close();
  EXPECT_FALSE(client.inbox->has(blocked));
  EXPECT_EQ(RawDatabase(kPath, vfs_.name()).value("SELECT count(*) FROM messages"), "1");
}

TEST_P(FullQueue, CloseEndsTheWait) {
  EngineClient client(blocking(1));
  ASSERT_TRUE(client.wait(client.write(enqueue("a"), true)));
  const auto blocked = client.write(enqueue("b"), true);
  ASSERT_TRUE(client.do_write(find("a")));
  client.close();
  EXPECT_EQ(EngineClient::code(client.wait(blocked)), Errc::queue_full);
}

TEST_P(FullQueue, DropOldestMakesRoomInTheSameTransaction) {
  EngineOptions dropping = blocking(2);
  dropping.queue.quota.on_full = queue::OnFull::drop_oldest;
  EngineClient client(dropping);
  for (const char* id : {"a", "b", "c"}) {
    ASSERT_TRUE(client.do_write(enqueue(id)));
  }
  EXPECT_THAT(client.pending_ids(), ElementsAre("b", "c"));
  EXPECT_EQ(client.engine->queue_counters().dropped_oldest, 1U);
}

std::string mode_name(const ::testing::TestParamInfo<JournalMode>& tested) {
  return tested.param == JournalMode::wal ? "Wal" : "Rollback";
}
INSTANTIATE_TEST_SUITE_P(Journal, SharedFile, ::testing::Values(JournalMode::as_found, JournalMode::wal), mode_name);
INSTANTIATE_TEST_SUITE_P(Journal, FullQueue, ::testing::Values(JournalMode::as_found, JournalMode::wal), mode_name);

}  // namespace
}  // namespace peercore::storage::testing
