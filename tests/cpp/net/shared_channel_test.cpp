#include "peercore/net/shared_channel.hpp"

#include <gtest/gtest.h>
#include <sys/mman.h>
#include <unistd.h>

#include <cstdint>
#include <cstring>
#include <string>
#include <thread>
#include <utility>

#include "net/failing_calls.hpp"

namespace peercore::net::testing {
namespace {

class SharedChannelTest : public ::testing::Test {
 protected:
  FileDescriptor memory_;
  std::unique_ptr<SharedChannel> ours_ = SharedChannel::create(SystemCalls::real(), memory_);
  std::unique_ptr<SharedChannel> theirs_ = SharedChannel::open(memory_);

  static std::string read(SharedChannel& side, std::size_t size = SharedChannel::kCapacity) {
    const auto found = side.read();
    EXPECT_TRUE(found.has_value());
    std::string bytes(found.value_or("").substr(0, size));
    static_cast<void>(side.consume(bytes.size()));
    return bytes;
  }
};

TEST_F(SharedChannelTest, CarriesBytesBothWays) {
  EXPECT_FALSE(theirs_->readable());
  EXPECT_EQ(read(*theirs_), "");
  EXPECT_EQ(ours_->write("question")->bytes, 8U);
  EXPECT_TRUE(theirs_->readable());
  EXPECT_FALSE(ours_->readable());
  EXPECT_EQ(read(*theirs_, 5), "quest");
  EXPECT_EQ(read(*theirs_), "ion");
  EXPECT_EQ(theirs_->write("answer")->bytes, 6U);
  EXPECT_EQ(read(*ours_), "answer");
}

TEST_F(SharedChannelTest, LiesInMemoryAsTheWireFormatSays) {
  EXPECT_EQ(ours_->write("question")->bytes, 8U);
  EXPECT_EQ(theirs_->write("answer")->bytes, 6U);
  EXPECT_EQ(read(*theirs_, 5), "quest");
  std::string memory(400'000, '?');
  ASSERT_EQ(::pread(memory_.get(), memory.data(), memory.size(), 0), 327'680);
  const auto number_at = [&](std::size_t place) {
    std::uint64_t number = 0;
    std::memcpy(&number, &memory[place], sizeof number);
    return number;
  };
  EXPECT_EQ(number_at(0), 8U);
  EXPECT_EQ(number_at(128), 6U);
  EXPECT_EQ(number_at(136), 5U);
  EXPECT_EQ(memory.substr(65'536, 8), "question");
  EXPECT_EQ(memory.substr(196'608, 6), "answer");
}

TEST_F(SharedChannelTest, TakesNoMoreThanThereIsRoomFor) {
  const std::string much(SharedChannel::kCapacity + 1, 'x');
  EXPECT_EQ(ours_->write(much)->bytes, SharedChannel::kCapacity);
  EXPECT_FALSE(ours_->writable());
  EXPECT_EQ(ours_->write("y")->bytes, 0U);
  EXPECT_EQ(read(*theirs_, 3), "xxx");
  EXPECT_EQ(ours_->write("yyyy")->bytes, 3U);
  EXPECT_EQ(read(*theirs_), much.substr(0, SharedChannel::kCapacity - 3) + "yyy");
}

TEST_F(SharedChannelTest, WhoWaitsForBytesIsWokenOnce) {
  EXPECT_FALSE(ours_->write("nobody waits")->wake);
  EXPECT_FALSE(theirs_->wait(true)) << "something is there";
  EXPECT_EQ(read(*theirs_), "nobody waits");
  EXPECT_TRUE(theirs_->wait(true));
  EXPECT_TRUE(ours_->write("a")->wake);
  EXPECT_FALSE(ours_->write("b")->wake);
  EXPECT_EQ(read(*theirs_), "ab");
  EXPECT_TRUE(theirs_->wait(true));
  theirs_->cancel_wait();
  EXPECT_FALSE(ours_->write("c")->wake);
}

TEST_F(SharedChannelTest, WhoDoesNotReadHasNoNewsOfBytes) {
  EXPECT_TRUE(theirs_->wait(false));
  EXPECT_FALSE(ours_->write("a")->wake);
  EXPECT_FALSE(theirs_->is_ready(false));
  EXPECT_TRUE(theirs_->is_ready(true));
}

TEST_F(SharedChannelTest, WhoWaitsForRoomIsWoken) {
  const std::string all(SharedChannel::kCapacity, 'x');
  EXPECT_EQ(ours_->write(all)->bytes, all.size());
  EXPECT_TRUE(ours_->wait(true));
  EXPECT_FALSE(theirs_->consume(1)) << "it has nothing more to write";
  EXPECT_EQ(ours_->write("yz")->bytes, 1U);
  EXPECT_TRUE(ours_->wait(true));
  EXPECT_FALSE(ours_->is_ready(true));
  EXPECT_TRUE(theirs_->consume(1));
  EXPECT_TRUE(ours_->is_ready(true));
  EXPECT_FALSE(ours_->wait(true));
  EXPECT_EQ(ours_->write("z")->bytes, 1U);
  EXPECT_FALSE(ours_->is_ready(true));
}

TEST_F(SharedChannelTest, OpensOnlyWhatCreateMade) {
  EXPECT_EQ(SharedChannel::open(FileDescriptor()), nullptr);
  const FileDescriptor plain(::memfd_create("test", MFD_CLOEXEC | MFD_ALLOW_SEALING));
  ASSERT_EQ(::ftruncate(plain.get(), 1 << 20), 0);
  EXPECT_EQ(SharedChannel::open(plain), nullptr) << "its owner could make it shorter";
  const FileDescriptor small(SystemCalls::real().shared_memory(4096));
  EXPECT_EQ(SharedChannel::open(small), nullptr);
  EXPECT_NE(::ftruncate(memory_.get(), 0), 0);
}

TEST_F(SharedChannelTest, WithoutMemoryThereIsNone) {
  FailingCalls calls;
  calls.fail_at = 0;
  FileDescriptor memory;
  EXPECT_EQ(SharedChannel::create(calls, memory), nullptr);
}

// The first bytes of the memory are how much each side has written and read, on 128 bytes each.
TEST_F(SharedChannelTest, AnOtherSideThatLiesIsFoundOut) {
  auto* const words =
      static_cast<std::uint64_t*>(::mmap(nullptr, 4096, PROT_READ | PROT_WRITE, MAP_SHARED, memory_.get(), 0));
  ASSERT_NE(words, MAP_FAILED);
  words[0] = SharedChannel::kCapacity + 1;
  EXPECT_TRUE(theirs_->is_ready(true));
  EXPECT_FALSE(theirs_->read().has_value());
  words[1] = 1;  // more than the other has written
  EXPECT_FALSE(theirs_->write("x").has_value());
  ::munmap(words, 4096);
}

// Both sides at work at once, in pieces of every size: what TSAN is to see, and that nobody sleeps for ever.
TEST_F(SharedChannelTest, CarriesAStreamBetweenThreads) {
  constexpr std::size_t kBytes = 3'000'000;
  const auto byte_at = [](std::size_t place) { return static_cast<char>(place * 31 % 251); };
  std::thread writer([&] {
    std::string piece;
    for (std::size_t sent = 0, size = 1; sent < kBytes; size = size * 7 % 9973 + 1) {
      piece.clear();
      for (std::size_t i = sent; i < std::min(sent + size, kBytes); ++i) {
        piece.push_back(byte_at(i));
      }
      sent += ours_->write(piece)->bytes;
    }
  });
  std::size_t wrong = 0;
  for (std::size_t got = 0; got < kBytes;) {
    const std::string_view bytes = theirs_->read()->substr(0, got % 5000 + 1);
    for (std::size_t i = 0; i < bytes.size(); ++i) {
      wrong += bytes[i] != byte_at(got + i) ? 1U : 0U;
    }
    got += bytes.size();
    static_cast<void>(theirs_->consume(bytes.size()));
  }
  writer.join();
  EXPECT_EQ(wrong, 0U);
}

}  // namespace
}  // namespace peercore::net::testing
