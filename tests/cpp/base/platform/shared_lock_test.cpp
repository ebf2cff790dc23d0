#include "peercore/base/platform/shared_lock.hpp"

#include <fcntl.h>
#include <gtest/gtest.h>
#include <sys/file.h>
#include <sys/resource.h>
#include <sys/stat.h>
#include <sys/wait.h>
#include <unistd.h>

#include <array>
#include <cerrno>
#include <chrono>
#include <csignal>
#include <thread>

#include "base/platform/temporary_file.hpp"
#include "peercore/base/platform/system.hpp"
#include "peercore/base/shared_file.hpp"

namespace peercore::platform {
namespace {

using Locked = SharedLock::Locked;
constexpr std::chrono::seconds kNoWait{0};
constexpr std::chrono::seconds kLongWait{30};

class SharedLockTest : public ::testing::Test {
 protected:
  SharedLockTest() { file_->create_lock(); }

  static int status_of(pid_t child) {
    int status = -1;
    EXPECT_EQ(::waitpid(child, &status, 0), child);
    return status;
  }

  peercore::testing::TemporaryFile temporary_;
  std::unique_ptr<SharedFile> file_ = SharedFile::map(temporary_.fd.get(), temporary_.path, sizeof(int)).value();
};

TEST_F(SharedLockTest, ExcludesOtherThreadsAndForkedChildren) {
  ASSERT_EQ(file_->lock(kNoWait), Locked::yes);
  std::thread([&] { EXPECT_EQ(file_->lock(kNoWait), Locked::timed_out); }).join();
  const pid_t child = ::fork();
  if (child == 0) {
    ::_exit(file_->lock(kNoWait) == Locked::timed_out ? 0 : 1);
  }
  EXPECT_EQ(status_of(child), 0);
  file_->unlock();
}

TEST_F(SharedLockTest, NoIncrementIsLostBetweenThreadsAndProcesses) {
  constexpr int kEach = 2000;
  int& counter = *reinterpret_cast<int*>(file_->contents().data());
  const auto count = [&] {
    for (int i = 0; i < kEach && file_->lock(kLongWait) == Locked::yes; ++i) {
      ++counter;
      file_->unlock();
    }
  };
  const pid_t child = ::fork();
  if (child == 0) {
    count();
    ::_exit(0);
  }
  std::thread other(count);
  count();
  other.join();
  EXPECT_EQ(status_of(child), 0);
  EXPECT_EQ(counter, 3 * kEach);
}

TEST_F(SharedLockTest, OnlyTheNextHolderHearsThatOneDied) {
  const pid_t child = ::fork();
  if (child == 0) {
    ::_exit(file_->lock(kNoWait) == Locked::yes ? 0 : 1);
  }
  ASSERT_EQ(status_of(child), 0);
  EXPECT_EQ(file_->lock(kNoWait), Locked::holder_died);
  file_->unlock();
  EXPECT_EQ(file_->lock(kNoWait), Locked::yes);
  file_->unlock();
}

TEST_F(SharedLockTest, AChildThatWasForkedWhileItWasHeldDoesNotKeepIt) {
  ASSERT_EQ(file_->lock(kNoWait), Locked::yes);
  const pid_t child = ::fork();
  if (child == 0) {
    ::pause();
    ::_exit(0);
  }
  file_->unlock();
  EXPECT_EQ(file_->lock(kNoWait), Locked::yes);
  file_->unlock();
  ::kill(child, SIGKILL);
  status_of(child);
}

TEST_F(SharedLockTest, TheCallersFlockLastsAsLongAsTheMappingAndDoesNotCollide) {
  ASSERT_EQ(::flock(temporary_.fd.get(), LOCK_SH), 0);
  temporary_.fd.reset();
  ASSERT_EQ(file_->lock(kNoWait), Locked::yes);
  file_->unlock();
  const FileDescriptor other(::open(temporary_.path.c_str(), O_RDWR));
  EXPECT_NE(::flock(other.get(), LOCK_EX | LOCK_NB), 0);
  file_.reset();
  EXPECT_EQ(::flock(other.get(), LOCK_EX | LOCK_NB), 0);
}

TEST_F(SharedLockTest, WorksWithoutAFreeDescriptor) {
  // UBSAN needs a pipe to check a virtual call for the first time.
  ASSERT_EQ(file_->lock(kNoWait), Locked::yes);
  file_->unlock();
  const pid_t child = ::fork();
  if (child == 0) {
    const rlimit few{64, 64};
    bool works = ::setrlimit(RLIMIT_NOFILE, &few) == 0;
    for (int i = 0; i < 3 && works; ++i) {
      while (::dup(STDERR_FILENO) >= 0) {
      }
      works = file_->lock(kNoWait) == Locked::yes;
      file_->unlock();
    }
    ::_exit(works ? 0 : 1);
  }
  EXPECT_EQ(status_of(child), 0);
}

TEST_F(SharedLockTest, WorksAfterItsLockFileWasRemoved) {
  ASSERT_EQ(file_->lock(kNoWait), Locked::yes);
  file_->unlock();
  ::unlink(temporary_.lock_path().c_str());
  const auto newcomer = SharedFile::map(temporary_.fd.get(), temporary_.path, sizeof(int)).value();
  ASSERT_EQ(newcomer->lock(kNoWait), Locked::yes);
  std::thread([&] { EXPECT_EQ(file_->lock(kNoWait), Locked::timed_out); }).join();
  newcomer->unlock();
}

TEST_F(SharedLockTest, RejectsALockFileThatOthersCanOpenOrThatIsASymlink) {
  if (!is_posix_build()) {
    GTEST_SKIP() << "the Linux build has no lock file";
  }
  const std::string path = temporary_.lock_path();
  ASSERT_EQ(::symlink(temporary_.path.c_str(), path.c_str()), 0);
  EXPECT_EQ(file_->lock(kLongWait), Locked::failed);
  ::unlink(path.c_str());
  const FileDescriptor planted(::open(path.c_str(), O_RDWR | O_CREAT, 0600));
  ASSERT_EQ(::fchmod(planted.get(), 0666), 0);
  EXPECT_EQ(file_->lock(kLongWait), Locked::failed);
  EXPECT_EQ(errno, EACCES);
}

}  // namespace
}  // namespace peercore::platform
