// These tests use real files, because the shim depends on how SQLite's unix VFS behaves.
#include "peercore/storage/journal_vfs.hpp"

#include <sqlite3.h>

#include <cerrno>
#include <filesystem>
#include <fstream>
#include <string>

#include "gtest/gtest.h"
#include "peercore/storage/sqlite.hpp"
#include "storage/engine_client.hpp"
#include "storage/memory_disk.hpp"
#include "storage/raw_database.hpp"
#include "storage/recording_vfs.hpp"
#include "storage/temporary_folder.hpp"

namespace peercore::storage::testing {
namespace {

class JournalVfsTest : public ::testing::Test {
 protected:
  JournalVfsTest() {
    original_ = unix_->xGetSystemCall(unix_, "openDirectory");
    unix_->xSetSystemCall(unix_, "openDirectory", reinterpret_cast<sqlite3_syscall_ptr>(&open_directory));
    database_.rows("PRAGMA journal_mode = PERSIST; CREATE TABLE t (n)");
  }
  ~JournalVfsTest() override { unix_->xSetSystemCall(unix_, "openDirectory", original_); }

  // Commits a row, and returns how often SQLite tried to sync the directory.
  int commit(bool can_open_directory = true) {
    attempts_ = 0;
    can_open_ = can_open_directory;
    database_.rows("INSERT INTO t VALUES (1)");
    can_open_ = true;
    return attempts_;
  }

  void commit_as_v1_2() const { RawDatabase(path_).rows("INSERT INTO t VALUES (2)"); }

  // Our descriptor of the journal, which may be deleted, as a path. Empty if there is none.
  std::filesystem::path held_journal() const {
    for (const auto& entry : std::filesystem::directory_iterator("/proc/self/fd")) {
      if (std::filesystem::read_symlink(entry).filename().string().starts_with("shim.db-journal")) {
        return entry;
      }
    }
    return {};
  }

  TemporaryFolder folder_;
  std::string path_ = folder_.file("shim.db");
  JournalVfs vfs_{""};
  RawDatabase database_{path_, vfs_.name()};

 private:
  static int open_directory(const char* path, int* fd) {
    ++attempts_;
    if (!can_open_) {
      errno = EMFILE;
      return SQLITE_CANTOPEN;
    }
    return reinterpret_cast<decltype(&open_directory)>(original_)(path, fd);
  }

  sqlite3_vfs* unix_ = sqlite3_vfs_find("unix");
  static inline sqlite3_syscall_ptr original_ = nullptr;
  static inline int attempts_ = 0;
  static inline bool can_open_ = true;
};

TEST_F(JournalVfsTest, SyncsTheDirectoryOnceForEachJournal) {
  EXPECT_EQ(commit(), 0);
  commit_as_v1_2();
  EXPECT_EQ(commit(), 1);
  EXPECT_EQ(commit(), 0);
}

TEST_F(JournalVfsTest, DoesNotTrustAJournalThatAnotherWriterCreated) {
  commit_as_v1_2();
  std::ofstream(path_ + "-journal").close();  // ext4 would reuse the inode number if the old file were closed
  EXPECT_EQ(commit(), 1);
}

TEST_F(JournalVfsTest, DoesNotTrustAJournalThatWasNeverSynced) {
  commit_as_v1_2();
  database_.rows("PRAGMA synchronous = OFF; INSERT INTO t VALUES (3); PRAGMA synchronous = FULL");
  EXPECT_EQ(commit(), 1);
}

TEST_F(JournalVfsTest, RetriesADirectorySyncWhoseFailureSqliteIgnored) {
  commit_as_v1_2();
  EXPECT_EQ(commit(/*can_open_directory=*/false), 1);
  EXPECT_EQ(commit(), 1);
  EXPECT_EQ(commit(), 0);
}

TEST_F(JournalVfsTest, FreesTheBlocksOfAJournalThatAnotherWriterHolds) {
  ASSERT_GT(std::filesystem::file_size(held_journal()), 0U);
  const JournalVfs other("");
  RawDatabase(path_, other.name()).rows("PRAGMA journal_mode = PERSIST; PRAGMA journal_mode = DELETE");
  EXPECT_EQ(std::filesystem::file_size(held_journal()), 0U);
}

TEST_F(JournalVfsTest, ClosesTheJournalWhenTheDatabaseSwitchesToWal) {
  RawDatabase(path_).rows("PRAGMA journal_mode = WAL");
  commit();
  EXPECT_TRUE(held_journal().empty());
}

TEST_F(JournalVfsTest, AnUnknownBaseIsReportedByName) {
  const JournalVfs vfs("missing");
  const auto opened = Database::open(path_, OpenMode::write, vfs.name());
  ASSERT_FALSE(opened);
  EXPECT_NE(opened.error().message().find("missing"), std::string::npos);
}

TEST(JournalVfsInAQueue, ACommitTakesFourSyncs) {
  MemoryDisk disk;
  const RecordingVfs vfs(disk);
  const auto syncs = [&] { return disk.count(Operation::Kind::sync) + disk.count(Operation::Kind::sync_folder); };
  EngineOptions options;
  options.path = kPath;
  options.vfs = vfs.name();
  EngineClient client(options);
  ASSERT_TRUE(client.do_write(enqueue("first")));
  const std::size_t before = syncs();
  ASSERT_TRUE(client.do_write(enqueue("second")));
  EXPECT_EQ(syncs() - before, 4U);
  client.close();
}

}  // namespace
}  // namespace peercore::storage::testing
