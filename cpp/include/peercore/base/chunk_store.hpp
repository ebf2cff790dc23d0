#pragma once

#include <algorithm>
#include <cstddef>
#include <memory>
#include <new>
#include <vector>

#include "peercore/base/large_memory.hpp"

namespace peercore {

/// Chunks of a table that grows: they stay where they are, and those of a large table lie together in pages of 2 MB.
/// With small pages, random access to megabytes costs as much in TLB misses as in cache misses. Not thread-safe.
template <class Chunk>
class ChunkStore {
 public:
  ChunkStore() = default;
  ChunkStore(ChunkStore&&) noexcept = default;
  ChunkStore& operator=(ChunkStore&& other) noexcept {
    blocks_.swap(other.blocks_);  // chunks have to go before their memory
    chunks_.swap(other.chunks_);
    return *this;
  }

  [[nodiscard]] std::size_t size() const noexcept { return chunks_.size(); }
  [[nodiscard]] Chunk& operator[](std::size_t index) const noexcept { return *chunks_[index]; }
  /// Bytes beside the chunks.
  [[nodiscard]] std::size_t overhead() const noexcept {
    return chunks_.capacity() * sizeof(void*) + blocks_.capacity() * sizeof(Block);
  }

  /// Makes another chunk. When that throws nothing has changed.
  void add() {
    if (blocks_.empty() || blocks_.back().used == blocks_.back().most) {
      add_block();
    }
    Block& block = blocks_.back();
    chunks_.emplace_back(new (block.memory.get() + block.used * sizeof(Chunk)) Chunk);
    ++block.used;
    if (block.most > 1 && block.used == (block.most + 1) / 2) {
      join_pages(block.memory.get(), kLargePage);  // what is not used yet is less than what is
    }
  }

 private:
  static constexpr std::size_t kManyChunks = std::max<std::size_t>(1, kLargePage / sizeof(Chunk));
  // Below, chunks are allocated one by one: most tables are small.
  static constexpr std::size_t kFewBytes = kLargePage / 8;

  struct Block {
    Memory memory;
    std::size_t used = 0;
    std::size_t most = 0;
  };
  struct Destroy {
    void operator()(Chunk* chunk) const noexcept { std::destroy_at(chunk); }
  };

  void add_block() {
    const std::size_t most = size() * sizeof(Chunk) < kFewBytes ? 1 : kManyChunks;
    blocks_.push_back(
        {most == 1 ? allocate_memory(sizeof(Chunk), alignof(Chunk)) : allocate_memory(kLargePage, kLargePage), 0,
         most});
  }

  std::vector<Block> blocks_;
  std::vector<std::unique_ptr<Chunk, Destroy>> chunks_;
};

}  // namespace peercore
