#include "peercore/link/byte_queue.hpp"

#include <gtest/gtest.h>

#include <cstring>
#include <memory>
#include <random>
#include <string>

namespace peercore::link {
namespace {

std::string read(ByteQueue& queue, std::size_t most) {
  std::string out(most, '?');
  out.resize(queue.read(out.data(), most));
  return out;
}

TEST(ByteQueueTest, GivesBytesInOrderAndAgainAfterARewind) {
  BlockPool pool;
  ByteQueue queue(pool);
  queue.append("hello ");
  std::memcpy(queue.claim(5), "world", 5);
  EXPECT_EQ(read(queue, 8), "hello wo");
  queue.drop(6);
  EXPECT_EQ(queue.size(), 5U);
  EXPECT_EQ(queue.unread(), 3U);
  queue.rewind(1);
  EXPECT_EQ(read(queue, 100), "orld");
  EXPECT_EQ(read(queue, 100), "");
}

TEST(ByteQueueTest, LendsWhatLiesInOnePiece) {
  BlockPool pool;
  const auto owner = std::make_shared<std::string>("borrowed");
  ByteQueue queue(pool);
  queue.append("copied ");
  queue.append(*owner, owner);
  EXPECT_EQ(queue.read_in_place(8), "") << "in two pieces";
  EXPECT_EQ(queue.unread(), 15U);
  EXPECT_EQ(queue.read_in_place(7), "copied ");
  EXPECT_EQ(queue.read_in_place(6).data(), owner->data());
  EXPECT_EQ(read(queue, 100), "ed");
  EXPECT_EQ(queue.read_in_place(1), "");
  queue.rewind(7);
  EXPECT_EQ(queue.read_in_place(8), "borrowed");
}

TEST(ByteQueueTest, HasNoMemoryWhileEmpty) {
  BlockPool pool;
  const auto owner = std::make_shared<std::string>(5000, 'o');
  {
    ByteQueue queue(pool);
    queue.append(*owner, owner);
    queue.append(std::string(100'000, 'x'));
    EXPECT_EQ(owner.use_count(), 2);
    read(queue, 200'000);
    queue.drop(5000);
    EXPECT_EQ(owner.use_count(), 1) << "given back as soon as it is not needed";
    queue.drop(100'000);
    const std::size_t held = pool.memory_bytes();
    queue.append(std::string(50'000, 'x'));
    EXPECT_EQ(pool.memory_bytes(), held) << "blocks are used again";
  }
  EXPECT_LE(pool.memory_bytes(), BlockPool::kMaxKept * sizeof(Block));
}

TEST(ByteQueueTest, APoolKeepsOnlySoMuch) {
  BlockPool pool;
  {
    ByteQueue queue(pool);
    queue.append(std::string((BlockPool::kMaxKept + 50) * Block::kBytes, 'x'));
    EXPECT_GT(pool.memory_bytes(), BlockPool::kMaxKept * sizeof(Block));
  }
  EXPECT_EQ(pool.memory_bytes(), BlockPool::kMaxKept * sizeof(Block));
}

TEST(ByteQueueTest, DoesWhatAStringDoes) {
  std::mt19937 random(7);
  const auto below = [&](std::size_t limit) { return random() % limit; };
  BlockPool pool;
  ByteQueue queue(pool);
  std::string model;
  std::size_t model_read = 0;
  for (int i = 0; i < 20'000; ++i) {
    const std::string bytes(1 + below(below(10) == 0 ? 40'000 : 600), static_cast<char>('a' + i % 26));
    switch (below(6)) {
      case 0:
        std::memcpy(queue.claim(std::min(bytes.size(), ByteQueue::kMaxInPlace)), bytes.data(),
                    std::min(bytes.size(), ByteQueue::kMaxInPlace));
        model += bytes.substr(0, ByteQueue::kMaxInPlace);
        break;
      case 1:
        queue.append(bytes);
        model += bytes;
        break;
      case 2: {
        const auto owner = std::make_shared<std::string>(bytes);
        queue.append(*owner, owner);
        model += bytes;
        break;
      }
      case 3: {
        const std::string got = read(queue, bytes.size() * 4);
        ASSERT_EQ(got, model.substr(model_read, bytes.size() * 4));
        model_read += got.size();
        break;
      }
      case 4: {
        const std::size_t dropped = below(model_read + 1);
        queue.drop(dropped);
        model.erase(0, dropped);
        model_read -= dropped;
        break;
      }
      default:
        if (below(10) == 0) {
          model_read = below(model_read + 1);
          queue.rewind(model_read);
        }
    }
    std::string front(5, '?');
    front.resize(queue.peek(front.data(), front.size()));
    ASSERT_EQ(front, model.substr(0, 5));
    ASSERT_EQ(queue.size(), model.size());
    ASSERT_EQ(queue.unread(), model.size() - model_read);
  }
}

TEST(BlockPool, HoardsUntilItIsTrimmed) {
  BlockPool pool;
  ByteQueue queue(pool);
  queue.append(std::string((BlockPool::kMaxKept + 50) * Block::kBytes, 'x'));
  ASSERT_TRUE(pool.overflows());
  pool.retain_free_blocks();
  queue.drop_all();
  EXPECT_FALSE(pool.overflows());
  EXPECT_EQ(pool.memory_bytes(), (BlockPool::kMaxKept + 50) * sizeof(Block));
  pool.trim();
  EXPECT_EQ(pool.memory_bytes(), BlockPool::kMaxKept * sizeof(Block));
}

TEST(ByteQueue, KnowsTheLastMarkOfItsFirstPiece) {
  BlockPool pool;
  ByteQueue queue(pool);
  for (const char* marked : {"one", "two"}) {
    queue.append(marked);
    queue.mark();
  }
  queue.append("three");
  EXPECT_EQ(queue.read_in_place(11), "onetwothree");
  queue.drop(2);
  EXPECT_EQ(queue.before_mark(), 4U);
  queue.drop(5);
  EXPECT_EQ(queue.before_mark(), 0U);
  queue.drop(4);
  queue.append("in the same block");
  EXPECT_EQ(queue.before_mark(), 0U);
}

}  // namespace
}  // namespace peercore::link
