#include "peercore/link/frame.hpp"

#include <gtest/gtest.h>

#include <string>

namespace peercore::link {
namespace {

Hello example() {
  Hello hello;
  hello.session.fill(0xAB);
  hello.known.fill(0xCD);
  hello.turn = 300;
  for (std::size_t lane = 0; lane < kLanes; ++lane) {
    hello.lanes[lane] = {lane, 1000 + lane, 1'000'000 + lane, ~std::uint64_t{0} - lane};
  }
  return hello;
}

std::string written(const Hello& hello) {
  std::string bytes(Hello::kMaxBytes, '\0');
  bytes.resize(static_cast<std::size_t>(write_hello(hello, bytes.data()) - bytes.data()));
  return bytes;
}

TEST(FrameTest, AGreetingComesOutAsItWentIn) {
  const Hello hello = example();
  for (const char* extension : {"", "of a later version"}) {
    Hello read;
    ASSERT_TRUE(read_hello(written(hello) + extension, read));
    EXPECT_EQ(read.session, hello.session);
    EXPECT_EQ(read.known, hello.known);
    EXPECT_EQ(read.turn, hello.turn);
    for (std::size_t lane = 0; lane < kLanes; ++lane) {
      EXPECT_EQ(read.lanes[lane].first, hello.lanes[lane].first);
      EXPECT_EQ(read.lanes[lane].taken, hello.lanes[lane].taken);
      EXPECT_EQ(read.lanes[lane].received, hello.lanes[lane].received);
      EXPECT_EQ(read.lanes[lane].window, hello.lanes[lane].window);
    }
  }
}

TEST(FrameTest, ACutGreetingIsNone) {
  const std::string bytes = written(example());
  Hello read;
  for (std::size_t size = 0; size < bytes.size(); ++size) {
    EXPECT_FALSE(read_hello(std::string_view(bytes).substr(0, size), read)) << size;
  }
}

}  // namespace
}  // namespace peercore::link
