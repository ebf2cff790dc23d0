#include "peercore/base/shared_file.hpp"

#include <gtest/gtest.h>
#include <sys/mman.h>
#include <sys/wait.h>
#include <unistd.h>

#include <chrono>
#include <thread>

namespace peercore {
namespace {

using Locked = SharedFile::Locked;
constexpr std::chrono::seconds kNoWait{0};

class SharedFileTest : public ::testing::Test {
 protected:
  void TearDown() override { ::close(fd_); }

  int fd_ = ::memfd_create("shared_file_test", MFD_CLOEXEC);
};

TEST_F(SharedFileTest, TheFirstMappingSetsTheSizeAndAllSeeTheSameBytes) {
  const auto first = SharedFile::map(fd_, 1000).value();
  const auto second = SharedFile::map(fd_, 5).value();
  ASSERT_EQ(second->contents().size(), 1000U);
  EXPECT_TRUE(SharedFile::reserve(first->contents()));
  first->contents().back() = std::byte{7};
  EXPECT_EQ(second->contents().back(), std::byte{7});
}

TEST_F(SharedFileTest, AFileTooShortForTheLockIsRefused) {
  ASSERT_EQ(::ftruncate(fd_, 10), 0);
  EXPECT_FALSE(SharedFile::map(fd_, 1000).ok());
}

TEST_F(SharedFileTest, TheLockKeepsOthersOut) {
  const auto file = SharedFile::map(fd_, 1).value();
  file->create_lock();
  ASSERT_EQ(file->lock(kNoWait), Locked::yes);
  std::thread([&] { EXPECT_EQ(file->lock(kNoWait), Locked::timed_out); }).join();
  file->unlock();
}

TEST_F(SharedFileTest, OnlyTheNextHolderHearsThatOneDied) {
  const auto file = SharedFile::map(fd_, 1).value();
  file->create_lock();
  const pid_t child = ::fork();
  if (child == 0) {
    ::_exit(file->lock(kNoWait) == Locked::yes ? 0 : 1);
  }
  ASSERT_EQ(::waitpid(child, nullptr, 0), child);
  EXPECT_EQ(file->lock(kNoWait), Locked::holder_died);
  file->unlock();
  EXPECT_EQ(file->lock(kNoWait), Locked::yes);
  file->unlock();
}

}  // namespace
}  // namespace peercore
