#include "peercore/storage/queue_connection.hpp"

#include <sqlite3.h>

#include <filesystem>
#include <string>
#include <thread>
#include <utility>
#include <vector>

#include "gmock/gmock.h"
#include "gtest/gtest.h"
#include "storage/engine_client.hpp"
#include "storage/memory_disk.hpp"
#include "storage/raw_database.hpp"
#include "storage/recording_vfs.hpp"
#include "storage/temporary_folder.hpp"
#include "storage/v1_2_file.hpp"

namespace peercore::storage::testing {
namespace {

using ::testing::ElementsAre;
using ::testing::HasSubstr;
using ::testing::IsEmpty;
using Role = QueueConnection::Role;

class QueueConnectionTest : public ::testing::Test {
 protected:
  EngineOptions options(JournalMode journal = JournalMode::as_found) const {
    EngineOptions options;
    options.path = kPath;
    options.vfs = vfs_.name();
    options.journal = journal;
    options.busy_timeout = std::chrono::milliseconds{20};
    return options;
  }

  // One piece of work in a transaction of its own.
  static Errc run(QueueConnection& connection, const Work& work) {
    if (auto begun = connection.begin(); !begun) {
      return begun.error().code;
    }
    bool dirty = false;
    const auto result = connection.perform(work, dirty);
    if (!result) {
      connection.roll_back(result.error());
      return result.error().code;
    }
    const auto committed = connection.commit();
    return committed ? Errc{} : committed.error().code;
  }

  MemoryDisk disk_;
  RecordingVfs vfs_{disk_};
};

// ---- transactions

TEST_F(QueueConnectionTest, CommitsAndRollsBack) {
  const EngineOptions opened = options();
  QueueConnection writer(opened, Role::writer);
  EXPECT_EQ(run(writer, enqueue("a")), Errc{});
  ASSERT_TRUE(writer.begin());
  bool dirty = true;
  ASSERT_TRUE(writer.perform(enqueue("b"), dirty));
  EXPECT_FALSE(dirty) << "it did not fail";
  writer.roll_back({Errc::message_id_conflict, {}});
  EXPECT_EQ(run(writer, enqueue("c")), Errc{});
  EXPECT_EQ(writer.counters().enqueued, 2U);
  writer.close();
  EXPECT_EQ(writer.counters().enqueued, 2U);
  EXPECT_THAT(RawDatabase(kPath, vfs_.name()).rows("SELECT message_id FROM messages ORDER BY id"),
              ElementsAre("a", "c"));
}

TEST_F(QueueConnectionTest, TellsWhetherAFailureLeftChanges) {
  const EngineOptions opened = options();
  QueueConnection writer(opened, Role::writer);
  ASSERT_TRUE(writer.begin());
  bool dirty = true;
  EXPECT_FALSE(writer.perform([](queue::Queue&) -> Result<Response> { return Errc::queue_full; }, dirty));
  EXPECT_FALSE(dirty);
  EXPECT_FALSE(writer.perform(
      [](queue::Queue& queue) -> Result<Response> {
        EXPECT_TRUE(queue.enqueue(message("a"), kNow));
        return Errc::queue_full;
      },
      dirty));
  EXPECT_TRUE(dirty);
  writer.roll_back({Errc::queue_full, {}});
}

TEST_F(QueueConnectionTest, ReopensAfterAnErrorOfTheDisk) {
  const EngineOptions opened = options();
  QueueConnection writer(opened, Role::writer);
  ASSERT_EQ(run(writer, enqueue("a")), Errc{});
  disk_.fail({{Io::sync}, 0, 1, SQLITE_IOERR_FSYNC});
  EXPECT_EQ(run(writer, enqueue("b")), Errc::store_io);
  EXPECT_EQ(run(writer, enqueue("c")), Errc{});
  EXPECT_EQ(writer.counters().enqueued, 2U);
}

// ---- indices

TEST_F(QueueConnectionTest, AFailedBuildDelaysTheNextOneOfThatIndex) {
  const EngineOptions opened = options();
  QueueConnection writer(opened, Role::writer);
  ASSERT_EQ(run(writer, enqueue("a")), Errc{});
  disk_.fail({{Io::write}, 0, 1, SQLITE_IOERR_WRITE});
  EXPECT_FALSE(writer.add_index(LazyIndex::attempts));
  EXPECT_EQ(run(writer, enqueue("b")), Errc{});
  const auto now = std::chrono::steady_clock::now();
  EXPECT_FALSE(writer.may_add_index(LazyIndex::attempts, now));
  EXPECT_TRUE(writer.may_add_index(LazyIndex::pending, now));
  EXPECT_TRUE(writer.may_add_index(LazyIndex::attempts, now + QueueConnection::kIndexRetryDelay));
  EXPECT_TRUE(writer.add_index(LazyIndex::attempts));
}

TEST_F(QueueConnectionTest, ALockedFileDoesNotDelayTheBuildOfAnIndex) {
  const EngineOptions opened = options();
  QueueConnection writer(opened, Role::writer);
  ASSERT_EQ(run(writer, enqueue("a")), Errc{});
  RawDatabase other(kPath, vfs_.name());
  other.rows("BEGIN IMMEDIATE");
  EXPECT_EQ(writer.add_index(LazyIndex::pending).error().code, Errc::store_busy);
  EXPECT_TRUE(writer.may_add_index(LazyIndex::pending, std::chrono::steady_clock::now()));
}

// ---- journals

TEST_F(QueueConnectionTest, LeavesTheJournalModeAsItIsFound) {
  {
    const EngineOptions opened = options();
    QueueConnection writer(opened, Role::writer);
    ASSERT_EQ(run(writer, enqueue("a")), Errc{});
    EXPECT_TRUE(writer.excludes_readers());
    EXPECT_EQ(RawDatabase(kPath, vfs_.name()).value("PRAGMA journal_mode"), "delete") << "as others see it";
  }
  RawDatabase(kPath, vfs_.name()).rows("PRAGMA journal_mode = WAL");
  const EngineOptions opened = options();
  QueueConnection writer(opened, Role::writer);
  ASSERT_EQ(run(writer, enqueue("b")), Errc{});
  EXPECT_FALSE(writer.excludes_readers());
  EXPECT_EQ(RawDatabase(kPath, vfs_.name()).value("PRAGMA journal_mode"), "wal");
}

TEST_F(QueueConnectionTest, ChangesTheJournalModeWhenAsked) {
  for (const auto& [journal, name] : {std::pair(JournalMode::wal, "wal"), std::pair(JournalMode::rollback, "delete"),
                                      std::pair(JournalMode::rollback, "delete"), std::pair(JournalMode::wal, "wal")}) {
    const EngineOptions opened = options(journal);
    QueueConnection writer(opened, Role::writer);
    ASSERT_EQ(run(writer, find("a")), Errc{});
    writer.close();
    EXPECT_EQ(RawDatabase(kPath, vfs_.name()).value("PRAGMA journal_mode"), name);
  }
}

TEST_F(QueueConnectionTest, LeavesNoJournalBehind) {
  const EngineOptions opened = options();
  QueueConnection writer(opened, Role::writer);
  ASSERT_EQ(run(writer, enqueue("a")), Errc{});
  writer.close();
  EXPECT_EQ(disk_.image().size(), 1U);
}

// v1.2 commits by removing the journal. Both kinds of connection take turns on one file.
TEST_F(QueueConnectionTest, SharesAFileWithWritersThatRemoveTheJournal) {
  const EngineOptions opened = options();
  QueueConnection writer(opened, Role::writer);
  ASSERT_EQ(run(writer, enqueue("m0")), Errc{});
  RawDatabase v1_2(kPath, vfs_.name());
  for (int round = 1; round < 20; ++round) {
    v1_2.rows("UPDATE messages SET retry_count = retry_count + 1");
    ASSERT_EQ(run(writer, enqueue("m" + std::to_string(round))), Errc{});
  }
  EXPECT_EQ(v1_2.value("SELECT count(*) || '|' || sum(retry_count) FROM messages"), "20|190");
  EXPECT_EQ(v1_2.value("PRAGMA integrity_check"), "ok");
}

// The commit waits for readers; if the changes before it did, readers and writer would wait for each other.
TEST_F(QueueConnectionTest, ChangesLargerThanThePageCacheLeaveTheFileToReaders) {
  EngineOptions opened = options();
  opened.cache_bytes = std::size_t{64} << 10U;
  QueueConnection writer(opened, Role::writer);
  ASSERT_EQ(run(writer, enqueue("a")), Errc{});
  ASSERT_TRUE(writer.compact());
  ASSERT_TRUE(writer.begin());
  bool dirty = false;
  for (int i = 0; i < 20; ++i) {
    const std::string payload = '"' + std::string(100'000, 'x') + '"';
    ASSERT_TRUE(writer.perform(enqueue(message("m" + std::to_string(i), "bob", payload)), dirty));
  }
  QueueConnection reader(opened, Role::reader);
  EXPECT_EQ(run(reader, find("a")), Errc{});
  EXPECT_TRUE(writer.commit());
}

// ---- files that are not ours: refused, and not a byte is changed

TEST_F(QueueConnectionTest, P27_RefusesForeignFilesWithoutTouchingThem) {
  const std::vector<std::pair<const char*, Errc>> foreign = {
      {"PRAGMA user_version = 7", Errc::store_schema},
      {"CREATE TABLE messages (id INTEGER PRIMARY KEY, body TEXT)", Errc::store_schema},
      {"CREATE VIEW peers AS SELECT 1", Errc::store_schema}};
  for (const auto& [sql, code] : foreign) {
    MemoryDisk disk;
    const RecordingVfs vfs(disk);
    RawDatabase(kPath, vfs.name()).rows(sql);
    const Image before = disk.image();
    for (const JournalMode journal : {JournalMode::as_found, JournalMode::wal, JournalMode::rollback}) {
      EngineOptions opened = options(journal);
      opened.vfs = vfs.name();
      QueueConnection writer(opened, Role::writer);
      const auto begun = writer.begin();
      ASSERT_FALSE(begun) << sql;
      EXPECT_EQ(begun.error().code, code) << begun.error().message();
      EXPECT_THAT(begun.error().message(), HasSubstr(kPath));
      EXPECT_EQ(disk.image(), before) << sql;
    }
  }
}

TEST_F(QueueConnectionTest, RefusesWhatIsNoDatabaseWithoutTouchingIt) {
  std::string whole;
  {
    RawDatabase database(kPath, vfs_.name());
    database.rows(kV12Schema);
    whole = disk_.image().at(kPath);
  }
  const std::vector<std::pair<std::string, Errc>> broken = {
      {"This is a text, and long enough to be looked at by SQLite." + std::string(5000, '.'),
       Errc::store_not_a_database},
      {std::string(10, 'x'), Errc::store_not_a_database},
      {whole.substr(0, 5000), Errc::store_corrupt}};
  for (const auto& [bytes, code] : broken) {
    MemoryDisk disk(Image{{kPath, bytes}});
    const RecordingVfs vfs(disk);
    EngineOptions opened = options();
    opened.vfs = vfs.name();
    QueueConnection writer(opened, Role::writer);
    const Errc got = run(writer, enqueue("a"));
    EXPECT_EQ(got, code) << make_error_code(got).message();
    EXPECT_EQ(disk.image().at(kPath), bytes);
  }
}

TEST_F(QueueConnectionTest, MakesWhatIsMissingOfTheTables) {
  RawDatabase(kPath, vfs_.name()).rows("CREATE TABLE notes (text TEXT)");
  const EngineOptions opened = options();
  QueueConnection writer(opened, Role::writer);
  EXPECT_EQ(run(writer, enqueue("a")), Errc{});
  EXPECT_EQ(RawDatabase(kPath, vfs_.name()).value("SELECT count(*) FROM notes"), "0");
}

TEST_F(QueueConnectionTest, AnEmptyFileIsANewOne) {
  MemoryDisk disk(Image{{kPath, ""}});
  const RecordingVfs vfs(disk);
  EngineOptions opened = options();
  opened.vfs = vfs.name();
  QueueConnection writer(opened, Role::writer);
  EXPECT_EQ(run(writer, enqueue("a")), Errc{});
}

// ---- reading

TEST_F(QueueConnectionTest, ReadersCreateNothing) {
  const EngineOptions opened = options();
  QueueConnection reader(opened, Role::reader);
  EXPECT_EQ(run(reader, stats()), Errc::store_cannot_open);
  EXPECT_THAT(disk_.image(), IsEmpty());
}

TEST_F(QueueConnectionTest, ReadOnlyChangesNothing) {
  {
    const EngineOptions opened = options();
    QueueConnection writer(opened, Role::writer);
    ASSERT_EQ(run(writer, enqueue("a")), Errc{});
  }
  const Image before = disk_.image();
  EngineOptions opened = options();
  opened.read_only = true;
  for (const Role role : {Role::writer, Role::reader}) {
    QueueConnection connection(opened, role);
    EXPECT_EQ(run(connection, find("a")), Errc{});
    EXPECT_EQ(run(connection, enqueue("b")), Errc::store_read_only);
  }
  EXPECT_EQ(disk_.image(), before);
}

TEST_F(QueueConnectionTest, AFileThatMayNotBeWrittenIsReadable) {
  {
    const EngineOptions opened = options();
    QueueConnection writer(opened, Role::writer);
    ASSERT_EQ(run(writer, enqueue("a")), Errc{});
  }
  disk_.set_read_only(true);
  const EngineOptions opened = options();
  QueueConnection writer(opened, Role::writer);
  EXPECT_EQ(run(writer, enqueue("b")), Errc::store_read_only);
  QueueConnection reader(opened, Role::reader);
  EXPECT_EQ(run(reader, find("a")), Errc{});
}

// ---- others' changes

TEST_F(QueueConnectionTest, LimitsKnowOfOthersMessages) {
  EngineOptions opened = options();
  opened.queue.quota.max_rows = 2;
  QueueConnection first(opened, Role::writer);
  QueueConnection second(opened, Role::writer);
  ASSERT_EQ(run(first, enqueue("a")), Errc{});
  ASSERT_EQ(run(second, enqueue("b")), Errc{});
  EXPECT_EQ(run(first, enqueue("c")), Errc::queue_full);
  EXPECT_EQ(run(second, enqueue("c")), Errc::queue_full);
}

// A file that was removed while it was open is not written any more: what is acknowledged is in the file of that name.
TEST(QueueConnectionFiles, ARemovedFileIsMadeAnew) {
  for (const JournalMode journal : {JournalMode::as_found, JournalMode::wal}) {
    const TemporaryFolder folder;
    EngineOptions options;
    options.path = folder.file("queue.db");
    options.journal = journal;
    EngineClient client(options);
    ASSERT_TRUE(client.do_write(enqueue("before")));
    for (const char* name : {"queue.db", "queue.db-journal", "queue.db-wal", "queue.db-shm"}) {
      std::filesystem::remove(folder.file(name));
    }
    EXPECT_TRUE(client.do_write(enqueue("after")));
    client.close();
    EXPECT_THAT(RawDatabase(options.path).rows("SELECT message_id FROM messages"), ElementsAre("after"));
  }
}

// Two processes that open a new file in WAL mode: one of them changes the mode while the other has the file locked.
TEST(QueueConnectionFiles, WaitsForOthersToChangeTheJournalMode) {
  const TemporaryFolder folder;
  EngineOptions options;
  options.path = folder.file("queue.db");
  options.journal = JournalMode::wal;
  QueueConnection writer(options, Role::writer);
  RawDatabase other(options.path);
  other.rows("BEGIN IMMEDIATE");
  Result<void> begun;
  std::thread opener([&] { begun = writer.begin(); });
  while (writer.busy_waits() == 0) {
    std::this_thread::yield();
  }
  other.rows("COMMIT");
  opener.join();
  EXPECT_TRUE(begun.ok());
  EXPECT_TRUE(writer.commit().ok());
  EXPECT_EQ(other.value("PRAGMA journal_mode"), "wal");
}

TEST(QueueConnectionFiles, AJournalModeThatOthersKeepIsAClearError) {
  const TemporaryFolder folder;
  EngineOptions options;
  options.path = folder.file("queue.db");
  options.journal = JournalMode::wal;
  options.busy_timeout = std::chrono::milliseconds{5};
  QueueConnection writer(options, Role::writer);
  RawDatabase other(options.path);
  other.rows("BEGIN IMMEDIATE");
  EXPECT_EQ(writer.begin().error().code, Errc::store_busy);
  other.rows("COMMIT");
  EXPECT_TRUE(writer.begin().ok());
  EXPECT_TRUE(writer.commit().ok());
}

TEST(QueueConnectionFiles, AFolderThatIsMissingIsAClearError) {
  const TemporaryFolder folder;
  EngineOptions options;
  options.path = folder.file("missing/queue.db");
  EngineClient client(options);
  const auto refused = client.do_write(enqueue("a"));
  EXPECT_EQ(EngineClient::code(refused), Errc::store_cannot_open);
  EXPECT_EQ(refused.error().message(), "unable to open database file: " + options.path);
}

}  // namespace
}  // namespace peercore::storage::testing
