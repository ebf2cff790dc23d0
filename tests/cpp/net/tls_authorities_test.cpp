#include "net/tls_authorities.hpp"

#include <gtest/gtest.h>
#include <openssl/err.h>

#include <filesystem>
#include <memory>
#include <thread>

#include "net/test_authority.hpp"
#include "storage/temporary_folder.hpp"

namespace peercore::net::testing {
namespace {

TEST(SystemAuthorities, AreReadOnceAndShared) {
  X509_STORE* first = nullptr;
  std::thread other([&] { first = system_authorities().value(); });
  X509_STORE* const second = system_authorities().value();
  other.join();
  EXPECT_NE(first, nullptr);
  EXPECT_EQ(first, second);
  EXPECT_EQ(ERR_peek_error(), 0U);
}

class FileAuthorities : public ::testing::Test {
 protected:
  storage::testing::TemporaryFolder folder_;
  TestAuthority one_{folder_.path().string(), "one"};
  TestAuthority two_{folder_.path().string(), "two"};
};

TEST_F(FileAuthorities, AreSharedWhileTheFileIsUnchanged) {
  const auto first = file_authorities(one_.path());
  ASSERT_NE(first, nullptr);
  EXPECT_NE(file_authorities(two_.path()), first);
  EXPECT_EQ(file_authorities(one_.path()), first);
}

TEST_F(FileAuthorities, AreReadAgainAfterARewriteOrAReplacement) {
  const auto first = file_authorities(one_.path());
  const auto written_at = std::filesystem::last_write_time(one_.path());
  std::filesystem::last_write_time(one_.path(), written_at + std::chrono::milliseconds{1});
  const auto rewritten = file_authorities(one_.path());
  EXPECT_NE(rewritten, first);
  std::filesystem::last_write_time(two_.path(), std::filesystem::last_write_time(one_.path()));
  std::filesystem::rename(two_.path(), one_.path());
  EXPECT_NE(file_authorities(one_.path()), rewritten);
  std::filesystem::remove(one_.path());
  EXPECT_EQ(file_authorities(one_.path()), nullptr);
  ERR_clear_error();
}

TEST_F(FileAuthorities, OnlyTheLatestAreKeptWithoutAHolder) {
  const std::weak_ptr<X509_STORE> first = file_authorities(one_.path());
  EXPECT_FALSE(first.expired());
  EXPECT_NE(file_authorities(two_.path()), nullptr);
  EXPECT_TRUE(first.expired());
}

}  // namespace
}  // namespace peercore::net::testing
