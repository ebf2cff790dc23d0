#include "peercore/net/fork_guard.hpp"

#include <gtest/gtest.h>
#include <sys/wait.h>
#include <unistd.h>

#include <memory>
#include <utility>

namespace peercore::net::testing {
namespace {

TEST(ForkGuard, TellsAChildFromItsParent) {
  const ForkGuard guard;
  EXPECT_FALSE(guard.forked());
  const pid_t child = ::fork();
  if (child == 0) {
    const ForkGuard own;
    ::_exit(guard.forked() && !own.forked() ? 0 : 1);
  }
  int status = -1;
  ASSERT_EQ(::waitpid(child, &status, 0), child);
  EXPECT_EQ(status, 0);
  EXPECT_FALSE(guard.forked());
}

TEST(ForkGuard, WhatIsLeftToTheParentIsNotTakenDown) {
  auto part = std::make_shared<int>(1);
  const std::weak_ptr<int> watched = part;
  leak_in_child(std::move(part));
  EXPECT_FALSE(watched.expired());
}

}  // namespace
}  // namespace peercore::net::testing
