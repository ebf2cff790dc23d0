#include "peercore/storage/wal_buffer.hpp"

#include <sqlite3.h>

#include <string>

#include "gtest/gtest.h"
#include "peercore/storage/journal_vfs.hpp"
#include "storage/engine_client.hpp"
#include "storage/memory_disk.hpp"
#include "storage/raw_database.hpp"
#include "storage/recording_vfs.hpp"

namespace peercore::storage::testing {
namespace {

class WalBufferTest : public ::testing::Test {
 protected:
  WalBufferTest() { ours_.rows("PRAGMA journal_mode = WAL; PRAGMA synchronous = FULL; CREATE TABLE t (value)"); }

  int commit() {
    vfs_.wal_buffer().begin_commit();
    const int status = ours_.run("COMMIT");
    vfs_.wal_buffer().end_commit();
    return status;
  }

  void expect_same_content() {
    EXPECT_EQ(other_.value("PRAGMA integrity_check"), "ok");
    MemoryDisk copy(disk_.image());  // opening it verifies the checksums of the WAL
    const RecordingVfs vfs(copy);
    const std::string query = "SELECT hex(value) FROM t";
    EXPECT_TRUE(RawDatabase(kPath, vfs.name()).rows(query) == ours_.rows(query));
  }

  MemoryDisk disk_;
  RecordingVfs base_{disk_};
  JournalVfs vfs_{base_.name()};
  RawDatabase ours_{kPath, vfs_.name()};
  RawDatabase other_{kPath, base_.name()};
};

TEST_F(WalBufferTest, AnEnqueueIsOneWriteAndThenOneSync) {
  EngineOptions options;
  options.path = kPath;
  options.vfs = base_.name();
  EngineClient client(options);
  ASSERT_TRUE(client.do_write(enqueue("first")));
  const std::size_t before = disk_.log_size();
  ASSERT_TRUE(client.do_write(enqueue("second")));
  const auto log = disk_.log();
  ASSERT_EQ(log.size(), before + 2);
  EXPECT_EQ(log[before].kind, Operation::Kind::write);
  EXPECT_EQ(log[before + 1].kind, Operation::Kind::sync);
  client.close();
}

TEST_F(WalBufferTest, ACommitMayBeLargerThanTheBuffer) {
  ours_.rows("BEGIN; INSERT INTO t VALUES (randomblob(300000))");
  ASSERT_EQ(commit(), SQLITE_OK);
  expect_same_content();
}

TEST_F(WalBufferTest, TheFirstCommitAfterACheckpointIsBufferedToo) {
  ours_.rows("PRAGMA wal_checkpoint(RESTART)");
  ours_.rows("BEGIN; INSERT INTO t VALUES (randomblob(30000))");
  const std::size_t before = disk_.log_size();
  ASSERT_EQ(commit(), SQLITE_OK);
  const auto log = disk_.log();
  ASSERT_EQ(log.size(), before + 4) << "the header and the frames are each written and synced";
  EXPECT_EQ(log.back().kind, Operation::Kind::sync);
  expect_same_content();
}

TEST_F(WalBufferTest, ACommitMayRewritePagesThatWereSpilled) {
  ours_.rows("PRAGMA cache_size = 10; BEGIN; INSERT INTO t VALUES (randomblob(300000))");
  ours_.rows("UPDATE t SET value = randomblob(300000)");
  ASSERT_EQ(commit(), SQLITE_OK);
  expect_same_content();
}

TEST_F(WalBufferTest, AFailedWriteFailsTheCommitAndIsNeverRepeated) {
  ours_.rows("BEGIN; INSERT INTO t VALUES ('ours')");
  disk_.fail({{Io::write}, 0, 1, SQLITE_FULL});
  EXPECT_EQ(commit(), SQLITE_FULL);
  other_.rows("INSERT INTO t VALUES ('theirs')");
  EXPECT_EQ(ours_.value("SELECT value FROM t"), "theirs");
  expect_same_content();
}

TEST_F(WalBufferTest, ARollbackLeavesNothingThatCouldOverwriteAnotherCommit) {
  ours_.rows("BEGIN");
  ASSERT_EQ(commit(), SQLITE_OK);  // it is empty, so no sync ends the buffering
  ours_.rows("PRAGMA cache_size = 10; BEGIN; INSERT INTO t VALUES (randomblob(300000)); ROLLBACK");
  other_.rows("INSERT INTO t VALUES (randomblob(400000))");
  EXPECT_EQ(ours_.value("SELECT length(value) FROM t"), "400000");
  expect_same_content();
}

}  // namespace
}  // namespace peercore::storage::testing
