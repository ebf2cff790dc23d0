#pragma once

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <memory>
#include <string_view>

#include "peercore/base/prefetch.hpp"

namespace peercore::link {

/// Bytes in a queue, wherever they lie.
struct Piece {
  Piece* next = nullptr;
  const char* bytes = nullptr;
  std::size_t filled = 0;
  std::size_t marked = 0;  ///< its bytes before the last mark in it
  bool pooled = false;
};

/// A piece with memory of its own. With malloc's head it fills 16 KB.
struct Block : Piece {
  static constexpr std::size_t kBytes = (std::size_t{16} << 10U) - sizeof(Piece) - 16;

  Block() noexcept {  // NOLINT(modernize-use-equals-default): `= default` would write 16 KB of zeros
    bytes = room;
    pooled = true;
  }
  Block(const Block&) = delete;
  Block& operator=(const Block&) = delete;
  /// Wipes it: messages wait here before they are encrypted.
  ~Block();

  char room[kBytes];
};

/// A piece that somebody else keeps, as long as `owner` is there.
struct Borrowed : Piece {
  std::shared_ptr<const void> owner;
};

/// Blocks for all queues of a thread. Keeps some that are free, so that a busy node does not allocate.
class BlockPool {
 public:
  static constexpr std::size_t kMostKept = 256;  // 4 MB

  BlockPool() = default;
  BlockPool(const BlockPool&) = delete;
  BlockPool& operator=(const BlockPool&) = delete;
  ~BlockPool();

  [[nodiscard]] Block* take();
  void give(Block* block) noexcept;
  /// From now until `trim` all free blocks are kept: a new one costs more than filling it.
  void hoard() noexcept { hoards_ = true; }
  void trim() noexcept;
  /// Whether there are more blocks than it keeps by itself, and it does not hoard them.
  [[nodiscard]] bool overflows() const noexcept { return blocks_ > kMostKept && !hoards_; }

  /// Of all blocks, free or in use.
  [[nodiscard]] std::size_t memory_bytes() const noexcept { return blocks_ * sizeof(Block); }

 private:
  Piece* free_ = nullptr;
  std::size_t kept_ = 0;
  std::size_t blocks_ = 0;
  bool hoards_ = false;
};

/// Bytes that are written once, read in order, read again if need be, and dropped at last. Has no memory while empty.
class ByteQueue {
 public:
  explicit ByteQueue(BlockPool& pool) noexcept : pool_(&pool) {}
  ByteQueue(const ByteQueue&) = delete;
  ByteQueue& operator=(const ByteQueue&) = delete;
  ~ByteQueue() { drop_all(); }

  void drop_all() noexcept;

  /// Pieces up to this size can be written in place.
  static constexpr std::size_t kMostInPlace = 2048;
  /// Room at the end, in one piece, to be filled at once.
  [[nodiscard]] char* claim(std::size_t size) {
    if (room() < size) {
      add(pool_->take());
    }
    char* const room = static_cast<Block*>(last_)->room + last_->filled;
    prefetch(last_->bytes + std::min(last_->filled + kAhead, Block::kBytes), kAhead / 4);
    last_->filled += size;
    size_ += size;
    unread_ += size;
    return room;
  }
  void append(std::string_view bytes);
  /// Puts the bytes into the queue without copying them.
  void append(std::string_view bytes, std::shared_ptr<const void> owner);
  /// Marks the end of a queue that is not empty. Each piece remembers its last mark.
  void mark() noexcept { last_->marked = last_->filled; }
  /// Bytes from the front to the last mark in the first piece; 0 when there is none.
  [[nodiscard]] std::size_t before_mark() const noexcept {
    return first_ != nullptr && first_->marked > dropped_ ? first_->marked - dropped_ : 0;
  }

  /// Copies the next unread bytes, at most `most`; returns how many.
  std::size_t read(char* out, std::size_t most) noexcept;
  /// The next `size` unread bytes without a copy; they stay where they are until they are dropped. Empty, and nothing
  /// is read, when they do not lie in one piece.
  [[nodiscard]] std::string_view read_in_place(std::size_t size) noexcept;
  /// How many of the unread bytes lie in one piece.
  [[nodiscard]] std::size_t contiguous() noexcept;
  /// Replaces unread bytes, from `skip` bytes after the next one on. Only those that the queue has copied.
  void overwrite(std::size_t skip, std::string_view bytes) noexcept;
  /// Copies bytes from the front, read or not; returns how many there were.
  std::size_t peek(char* out, std::size_t most) const noexcept;
  /// Takes read bytes off the front.
  void drop(std::size_t size) noexcept;
  /// Reads on `skip` bytes after the front, wherever it was.
  void rewind(std::size_t skip) noexcept;

  [[nodiscard]] std::size_t size() const noexcept { return size_; }
  [[nodiscard]] std::size_t unread() const noexcept { return unread_; }

 private:
  static constexpr std::size_t kAhead = 1024;  // the blocks of a long queue are in no cache

  [[nodiscard]] std::size_t room() const noexcept {
    return last_ != nullptr && last_->pooled ? Block::kBytes - last_->filled : 0;
  }
  void add(Piece* piece) noexcept;
  void free_first() noexcept;
  /// Moves on to the next piece at the end of one. Null when there is nothing to read.
  [[nodiscard]] const Piece* readable() noexcept;

  BlockPool* pool_;
  Piece* first_ = nullptr;
  Piece* last_ = nullptr;
  Piece* reading_ = nullptr;
  std::size_t dropped_ = 0;  ///< bytes of `first_`
  std::size_t read_ = 0;     ///< bytes of `reading_`
  std::size_t size_ = 0;
  std::size_t unread_ = 0;
};

}  // namespace peercore::link
