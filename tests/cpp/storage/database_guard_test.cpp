#include "peercore/storage/database_guard.hpp"

#include <fcntl.h>
#include <sqlite3.h>
#include <sys/wait.h>
#include <unistd.h>

#include <atomic>
#include <chrono>
#include <cstdint>
#include <filesystem>
#include <iterator>
#include <optional>
#include <string>
#include <string_view>

#include "gtest/gtest.h"
#include "peercore/storage/sqlite.hpp"
#include "storage/raw_database.hpp"
#include "storage/temporary_folder.hpp"

namespace peercore::storage {
namespace {

class DatabaseGuardTest : public ::testing::Test {
 protected:
  static constexpr off_t kPending = 0x4000'0000;
  static constexpr off_t kReserved = kPending + 1;
  static constexpr off_t kWalWriter = 120;
  static constexpr off_t kShared = kPending + 2;
  static constexpr off_t kIndexInUse = 128;
  static constexpr const char* kUseWal = "PRAGMA journal_mode = WAL; CREATE TABLE IF NOT EXISTS t (x)";

  [[nodiscard]] Database connect() const {
    Database database = Database::open(path_, OpenMode::create, {}).value();
    EXPECT_TRUE(database.execute(kUseWal).ok());
    EXPECT_TRUE(database.guard(/*is_wal=*/true).ok());
    return database;
  }

  static Result<void> keep_guard() { return {}; }

  // What a backup task does to the process's POSIX locks.
  void read_the_files() const {
    for (const std::string& path : {path_, index_}) {
      ::close(::open(path.c_str(), O_RDONLY | O_CLOEXEC));
    }
  }

  // Asks from another process, because closing a descriptor in this one would drop locks.
  static bool is_locked(const std::string& path, off_t byte) {
    const pid_t child = ::fork();
    if (child == 0) {
      struct flock range{};
      range.l_type = F_WRLCK;
      range.l_start = byte;
      range.l_len = 1;
      ::_exit(::fcntl(::open(path.c_str(), O_RDONLY), F_GETLK, &range) == 0 && range.l_type != F_UNLCK ? 0 : 1);
    }
    int status = -1;
    return ::waitpid(child, &status, 0) == child && status == 0;
  }

  static auto open_descriptors() { return std::distance(std::filesystem::directory_iterator("/proc/self/fd"), {}); }

  testing::TemporaryFolder folder_;
  std::string path_ = folder_.file("queue.db");
  std::string index_ = path_ + "-shm";
};

TEST_F(DatabaseGuardTest, LocksLastUntilTheLastConnectionCloses) {
  const auto at_start = open_descriptors();
  std::optional<Database> first = connect();
  std::optional<Database> second = connect();
  first.reset();
  read_the_files();
  EXPECT_TRUE(is_locked(path_, kShared));
  EXPECT_TRUE(is_locked(index_, kIndexInUse));

  second.reset();
  EXPECT_FALSE(is_locked(path_, kShared));
  EXPECT_FALSE(std::filesystem::exists(path_ + "-wal"));
  EXPECT_EQ(open_descriptors(), at_start);
}

TEST_F(DatabaseGuardTest, AnUnguardedConnectionGetsItsLocksBack) {
  testing::RawDatabase application(path_);
  application.rows(kUseWal);
  {
    const Database guarded = connect();
    read_the_files();
  }
  EXPECT_TRUE(is_locked(path_, kShared));
  EXPECT_TRUE(is_locked(index_, kIndexInUse));
  EXPECT_EQ(application.value("PRAGMA journal_mode = DELETE"), "delete");
}

TEST_F(DatabaseGuardTest, DescriptorsThatCannotBeClosedYetAreReused) {
  testing::RawDatabase application(path_);
  application.rows(kUseWal);
  static_cast<void>(connect());
  const auto after_first = open_descriptors();
  for (int round = 0; round < 10; ++round) {
    static_cast<void>(connect());
  }
  EXPECT_EQ(open_descriptors(), after_first);
}

TEST_F(DatabaseGuardTest, TheWritersLockLastsUntilTheEndOfTheTransaction) {
  for (const bool is_wal : {false, true}) {
    Database database = Database::open(path_, OpenMode::create, {}).value();
    ASSERT_TRUE(database.execute(is_wal ? kUseWal : "CREATE TABLE t (x)").ok());
    ASSERT_TRUE(database.guard(is_wal).ok());
    const auto is_writing = [&] { return is_wal ? is_locked(index_, kWalWriter) : is_locked(path_, kReserved); };

    ASSERT_TRUE(database.begin_write(keep_guard).ok());
    read_the_files();
    EXPECT_TRUE(is_writing());
    EXPECT_TRUE(database.execute("INSERT INTO t VALUES (1); COMMIT").ok());
    database.end_write();
    EXPECT_FALSE(is_writing());
  }
}

TEST_F(DatabaseGuardTest, AWriterNoticesThatItsLockWasTaken) {
  testing::RawDatabase database(path_);
  DatabaseGuard guard = DatabaseGuard::for_rollback_journal(path_).value();
  database.rows("BEGIN IMMEDIATE");
  read_the_files();
  const int other_owner = ::open(path_.c_str(), O_RDWR | O_CLOEXEC);
  struct flock range{};
  range.l_type = F_WRLCK;
  ASSERT_EQ(::fcntl(other_owner, F_OFD_SETLK, &range), 0);
  EXPECT_FALSE(guard.begin_write());
  ::close(other_owner);
}

TEST_F(DatabaseGuardTest, AWriterNoticesThatItsLockWasFreeForAWhile) {
  testing::RawDatabase database(path_);
  DatabaseGuard guard = DatabaseGuard::for_rollback_journal(path_).value();
  database.rows("BEGIN IMMEDIATE");
  read_the_files();
  EXPECT_FALSE(guard.begin_write());
  database.rows("ROLLBACK");
  EXPECT_FALSE(is_locked(path_, kReserved));
}

TEST_F(DatabaseGuardTest, AWriterLeavesNoLockBehindAfterASwitchToWal) {
  testing::RawDatabase database(path_);
  DatabaseGuard guard = DatabaseGuard::for_rollback_journal(path_).value();
  database.rows(kUseWal);
  database.rows("BEGIN IMMEDIATE");
  EXPECT_FALSE(guard.begin_write());
  database.rows("ROLLBACK");
  EXPECT_FALSE(is_locked(path_, kReserved));
}

TEST_F(DatabaseGuardTest, TheWritersLockLastsThroughAVacuum) {
  Database database = Database::open(path_, OpenMode::create, {}).value();
  ASSERT_TRUE(database.execute("CREATE TABLE t (x); CREATE TABLE u AS SELECT 1 AS x").ok());
  ASSERT_TRUE(database.guard(/*is_wal=*/false).ok());
  std::atomic<std::uint64_t> waits = 0;
  database.set_busy_timeout(std::chrono::seconds(5), waits);
  int attempts = 0;
  bool was_locked = false;
  // The first attempt loses its lock before the guard has it, and the second while it copies the last table.
  auto check = [&](int action, std::string_view table) {
    attempts += action == SQLITE_ATTACH ? 1 : 0;
    if (attempts == 1 || (action == SQLITE_INSERT && table == "u")) {
      read_the_files();
      was_locked = is_locked(path_, kReserved);
    }
  };
  // VACUUM prepares statements as it goes.
  const auto authorize = [](void* context, int action, const char* table, const char*, const char*, const char*) {
    (*static_cast<decltype(check)*>(context))(action, table == nullptr ? "" : table);
    return SQLITE_OK;
  };
  sqlite3_set_authorizer(database.handle(), authorize, &check);
  EXPECT_TRUE(database.vacuum(keep_guard).ok());
  EXPECT_EQ(attempts, 2);
  EXPECT_TRUE(was_locked);
  EXPECT_FALSE(is_locked(path_, kReserved));
}

TEST_F(DatabaseGuardTest, AChildCannotReleaseIt) {
  testing::RawDatabase database(path_);
  database.rows(kUseWal);
  DatabaseGuard guard = DatabaseGuard::for_shared_wal(path_).value();
  const pid_t child = ::fork();
  if (child == 0) {
    guard.before_close();
    guard = {};
    ::_exit(0);
  }
  int status = -1;
  ASSERT_EQ(::waitpid(child, &status, 0), child);
  EXPECT_EQ(status, 0);
  read_the_files();
  EXPECT_TRUE(is_locked(path_, kShared));
}

TEST_F(DatabaseGuardTest, AnExclusiveConnectionKeepsOthersOutUntilItHasClosed) {
  std::optional<testing::RawDatabase> database(path_);
  database->rows(std::string("PRAGMA locking_mode = EXCLUSIVE; ") + kUseWal);
  DatabaseGuard guard = DatabaseGuard::for_exclusive_wal(path_).value();
  read_the_files();
  database->rows("INSERT INTO t VALUES (1); PRAGMA wal_checkpoint(TRUNCATE); VACUUM");
  guard.before_close();
  EXPECT_TRUE(is_locked(path_, kPending));

  database.reset();
  guard = {};
  EXPECT_FALSE(is_locked(path_, kPending));
  EXPECT_FALSE(std::filesystem::exists(path_ + "-wal"));
}

}  // namespace
}  // namespace peercore::storage
