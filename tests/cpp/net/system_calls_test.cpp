#include "peercore/net/system_calls.hpp"

#include <fcntl.h>
#include <gtest/gtest.h>
#include <netinet/in.h>
#include <netinet/tcp.h>

#include <cerrno>
#include <utility>

#include "peercore/base/file_descriptor.hpp"
#include "peercore/base/platform/system.hpp"

namespace peercore::net::testing {
namespace {

TEST(SystemCalls, ATunedSocketSendsSmallWritesAtOnceAndIsPatient) {
  SystemCalls& calls = SystemCalls::real();
  const FileDescriptor socket(calls.socket(AF_INET, SOCK_STREAM, 0));
  tune_tcp(calls, socket.get());
  const int timeout_ms = platform::is_posix_build() ? 0 : 900'000;
  for (const auto& [name, least] : {std::pair(TCP_NODELAY, 1), std::pair(TCP_USER_TIMEOUT, timeout_ms)}) {
    int value = 0;
    socklen_t size = sizeof value;
    ASSERT_EQ(::getsockopt(socket.get(), IPPROTO_TCP, name, &value, &size), 0);
    EXPECT_GE(value, least);
  }
}

TEST(SystemCalls, SocketErrorTellsWhatWentWrong) {
  SystemCalls& calls = SystemCalls::real();
  const FileDescriptor socket(calls.socket(AF_INET, SOCK_STREAM, 0));
  EXPECT_EQ(calls.socket_error(socket.get()), 0);
  EXPECT_EQ(calls.socket_error(-1), -1);
  EXPECT_EQ(errno, EBADF);
  EXPECT_EQ(describe_errno(ECONNREFUSED), "Connection refused");
}

TEST(FileDescriptor, MovesAndCloses) {
  FileDescriptor first(SystemCalls::real().socket(AF_INET, SOCK_STREAM, 0));
  const int number = first.get();
  FileDescriptor second(std::move(first));
  EXPECT_EQ(second.get(), number);
  FileDescriptor third;
  third = std::move(second);
  EXPECT_EQ(third.get(), number);
  third.reset();
  EXPECT_FALSE(third.is_open());
  EXPECT_EQ(::fcntl(number, F_GETFD), -1);
}

}  // namespace
}  // namespace peercore::net::testing
