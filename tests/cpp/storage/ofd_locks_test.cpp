#include "peercore/storage/ofd_locks.hpp"

#include <fcntl.h>
#include <sqlite3.h>
#include <sys/wait.h>
#include <unistd.h>

#include <filesystem>
#include <iterator>
#include <string>

#include "gtest/gtest.h"
#include "peercore/storage/sqlite.hpp"
#include "storage/raw_database.hpp"
#include "storage/temporary_folder.hpp"

namespace peercore::storage {
namespace {

// POSIX locks on `application_fd_` stand in for a second copy of SQLite.
class OfdLocks : public ::testing::Test {
 protected:
  static constexpr pid_t kUnlocked = 0;
  static constexpr pid_t kOfdOwner = -1;

  void SetUp() override { ASSERT_TRUE(enable_ofd_locks()); }

  void TearDown() override {
    ::close(application_fd_);
    sqlite3_vfs* vfs = sqlite3_vfs_find("unix");
    vfs->xSetSystemCall(vfs, nullptr, nullptr);
  }

  [[nodiscard]] Database connect(const char* sql, OpenMode mode = OpenMode::create) const {
    Database database = Database::open(path_, mode, {}).value();
    EXPECT_TRUE(database.execute(sql).ok()) << sql;
    return database;
  }

  [[nodiscard]] pid_t lock_owner() const {
    struct flock range{};
    range.l_type = F_WRLCK;
    EXPECT_EQ(::fcntl(application_fd_, F_OFD_GETLK, &range), 0);
    return range.l_type == F_UNLCK ? kUnlocked : range.l_pid;
  }

  void set_application_lock(decltype(flock::l_type) type) const {
    struct flock range{};
    range.l_type = type;
    EXPECT_EQ(::fcntl(application_fd_, F_SETLK, &range), 0);
  }

  static auto open_descriptors() { return std::distance(std::filesystem::directory_iterator("/proc/self/fd"), {}); }

  testing::TemporaryFolder folder_;
  std::string path_ = folder_.file("queue.db");
  int application_fd_ = ::open(path_.c_str(), O_RDWR | O_CREAT | O_CLOEXEC, 0600);
};

constexpr const char* kHoldReadLock = "BEGIN; SELECT * FROM sqlite_master";

TEST(UsesOurSqlite, OnlyIfOurCopyOpensTheConnection) {
  EXPECT_TRUE(uses_our_sqlite([] { const testing::RawDatabase database(":memory:"); }));
  EXPECT_FALSE(uses_our_sqlite([] {}));
}

TEST_F(OfdLocks, SurviveWhenTheApplicationClosesTheFile) {
  const Database writer = connect("BEGIN IMMEDIATE");
  ::close(::open(path_.c_str(), O_RDONLY | O_CLOEXEC));
  EXPECT_EQ(lock_owner(), kOfdOwner);
}

TEST_F(OfdLocks, OneConnectionUpgradesAndReleasesTheLockThatAnotherTook) {
  Database reader = connect(kHoldReadLock, OpenMode::read);
  Database writer = connect("BEGIN; CREATE TABLE t (x)");
  EXPECT_TRUE(reader.execute("COMMIT").ok());
  EXPECT_TRUE(writer.execute("COMMIT").ok());
  EXPECT_EQ(lock_owner(), kUnlocked);
}

TEST_F(OfdLocks, DescriptorsAreReusedUntilTheApplicationUnlocks) {
  const auto at_start = open_descriptors();
  set_application_lock(F_RDLCK);
  for (int round = 0; round < 10; ++round) {
    const Database reader = connect(kHoldReadLock);
  }
  EXPECT_EQ(lock_owner(), ::getpid());
  EXPECT_EQ(open_descriptors(), at_start + 2);

  set_application_lock(F_UNLCK);
  EXPECT_TRUE(Database::open(folder_.file("other.db"), OpenMode::create, {}).ok());
  EXPECT_EQ(open_descriptors(), at_start);
}

TEST_F(OfdLocks, ADeletedFileIsClosedDespiteLocks) {
  const auto at_start = open_descriptors();
  set_application_lock(F_RDLCK);
  {
    const Database reader = connect(kHoldReadLock);
    std::filesystem::remove(path_);
  }
  EXPECT_EQ(open_descriptors(), at_start);
}

TEST_F(OfdLocks, AChildCannotReleaseThem) {
  Database reader = connect(kHoldReadLock);
  const pid_t child = ::fork();
  if (child == 0) {
    ::_exit(reader.execute("COMMIT").ok() ? 0 : 1);
  }
  int status = -1;
  ASSERT_EQ(::waitpid(child, &status, 0), child);
  EXPECT_EQ(status, 0);
  EXPECT_EQ(lock_owner(), kOfdOwner);
}

TEST_F(OfdLocks, OtherUsersOfTheLibraryKeepPosixLocks) {
  testing::RawDatabase other(path_);
  other.rows("BEGIN IMMEDIATE");
  EXPECT_EQ(lock_owner(), ::getpid());
}

}  // namespace
}  // namespace peercore::storage
