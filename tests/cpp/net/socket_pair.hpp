#pragma once

#include <gtest/gtest.h>
#include <sys/socket.h>

#include <array>
#include <cstddef>
#include <string>
#include <string_view>

#include "peercore/base/file_descriptor.hpp"

namespace peercore::net::testing {

/// Two connected, non-blocking Unix sockets.
struct SocketPair {
  FileDescriptor ours;
  FileDescriptor theirs;

  SocketPair() {
    std::array<int, 2> both{};
    EXPECT_EQ(::socketpair(AF_UNIX, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0, both.data()), 0);
    ours.reset(both[0]);
    theirs.reset(both[1]);
  }

  void send(std::string_view bytes) const {
    EXPECT_EQ(::send(theirs.get(), bytes.data(), bytes.size(), MSG_NOSIGNAL), static_cast<ssize_t>(bytes.size()));
  }

  /// Everything that is there for them now.
  [[nodiscard]] std::string receive() const {
    std::string all;
    std::array<char, 65536> buffer{};
    ssize_t got = 0;
    while ((got = ::recv(theirs.get(), buffer.data(), buffer.size(), 0)) > 0) {
      all.append(buffer.data(), static_cast<std::size_t>(got));
    }
    return all;
  }
};

}  // namespace peercore::net::testing
