#include "peercore/base/shared_file.hpp"

#include <gtest/gtest.h>
#include <unistd.h>

#include "base/platform/temporary_file.hpp"

namespace peercore {
namespace {

class SharedFileTest : public ::testing::Test {
 protected:
  [[nodiscard]] Result<std::unique_ptr<SharedFile>> map(std::size_t bytes) const {
    return SharedFile::map(file_.fd.get(), file_.path, bytes);
  }

  peercore::testing::TemporaryFile file_;
};

TEST_F(SharedFileTest, TheFirstMappingSetsTheSizeAndAllSeeTheSameBytes) {
  const auto first = map(1000).value();
  const auto second = map(5).value();
  ASSERT_EQ(second->contents().size(), 1000U);
  EXPECT_TRUE(SharedFile::reserve(first->contents()));
  first->contents().back() = std::byte{7};
  EXPECT_EQ(second->contents().back(), std::byte{7});
}

TEST_F(SharedFileTest, AFileTooShortForTheLockIsRefused) {
  ASSERT_EQ(::ftruncate(file_.fd.get(), 10), 0);
  EXPECT_FALSE(map(1000).ok());
}

}  // namespace
}  // namespace peercore
