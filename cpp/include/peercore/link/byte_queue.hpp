#pragma once

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <memory>
#include <string_view>

#include "peercore/base/prefetch.hpp"

namespace peercore::link {

/// A contiguous run of bytes in a queue.
struct Piece {
  Piece* next = nullptr;
  const char* bytes = nullptr;
  std::size_t filled = 0;
  std::size_t marked = 0;  ///< its bytes before the last mark in it
  bool pooled = false;
};

/// A pooled piece. With malloc's header it fills 16 KB.
struct Block : Piece {
  static constexpr std::size_t kBytes = (std::size_t{16} << 10U) - sizeof(Piece) - 16;

  Block() noexcept {  // NOLINT(modernize-use-equals-default): `= default` would write 16 KB of zeros
    bytes = room;
    pooled = true;
  }
  Block(const Block&) = delete;
  Block& operator=(const Block&) = delete;
  /// Wipes the plaintext.
  ~Block();

  char room[kBytes];
};

/// A piece in external memory, which `owner` keeps alive.
struct Borrowed : Piece {
  std::shared_ptr<const void> owner;
};

/// A free list of blocks for all queues of a thread, so that a busy node does not allocate.
class BlockPool {
 public:
  static constexpr std::size_t kMaxKept = 256;  // 4 MB

  BlockPool() = default;
  BlockPool(const BlockPool&) = delete;
  BlockPool& operator=(const BlockPool&) = delete;
  ~BlockPool();

  [[nodiscard]] Block* take();
  void give(Block* block) noexcept;
  /// Keeps all free blocks until `trim`: allocating a block costs more than filling it.
  void retain_free_blocks() noexcept { retains_ = true; }
  void trim() noexcept;
  /// Whether blocks would be freed on return, unless they are retained.
  [[nodiscard]] bool overflows() const noexcept { return blocks_ > kMaxKept && !retains_; }

  /// The memory held by all blocks, free or in use.
  [[nodiscard]] std::size_t memory_bytes() const noexcept { return blocks_ * sizeof(Block); }

 private:
  Piece* free_ = nullptr;
  std::size_t kept_ = 0;
  std::size_t blocks_ = 0;
  bool retains_ = false;
};

/// A retransmission buffer: bytes are appended, read, possibly re-read, then dropped. Holds no memory while empty.
class ByteQueue {
 public:
  explicit ByteQueue(BlockPool& pool) noexcept : pool_(&pool) {}
  ByteQueue(const ByteQueue&) = delete;
  ByteQueue& operator=(const ByteQueue&) = delete;
  ~ByteQueue() { drop_all(); }

  void drop_all() noexcept;

  /// Pieces up to this size can be written in place.
  static constexpr std::size_t kMaxInPlace = 2048;
  /// Reserves contiguous space at the end, which the caller fills immediately.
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
  /// Marks the end of a non-empty queue. Each piece keeps its last mark.
  void mark() noexcept { last_->marked = last_->filled; }
  /// Bytes from the front to the last mark in the first piece; 0 when there is none.
  [[nodiscard]] std::size_t before_mark() const noexcept {
    return first_ != nullptr && first_->marked > dropped_ ? first_->marked - dropped_ : 0;
  }

  /// Copies the next unread bytes, at most `max`; returns how many.
  std::size_t read(char* out, std::size_t max) noexcept;
  /// Reads `size` bytes without copying; valid until dropped. Empty, with nothing read, if they are not contiguous.
  [[nodiscard]] std::string_view read_in_place(std::size_t size) noexcept;
  /// How many of the unread bytes lie in one piece.
  [[nodiscard]] std::size_t contiguous() noexcept;
  /// Overwrites unread bytes, starting `skip` after the read position. Not for borrowed pieces.
  void overwrite(std::size_t skip, std::string_view bytes) noexcept;
  /// Copies bytes from the front, read or not; returns how many there were.
  std::size_t peek(char* out, std::size_t max) const noexcept;
  /// Takes read bytes off the front.
  void drop(std::size_t size) noexcept;
  /// Moves the read position forward.
  void skip(std::size_t size) noexcept;
  /// Moves the read position to `skip` bytes after the front.
  void rewind(std::size_t skip) noexcept;

  [[nodiscard]] std::size_t size() const noexcept { return size_; }
  [[nodiscard]] std::size_t unread() const noexcept { return unread_; }

 private:
  static constexpr std::size_t kAhead = 1024;  // prefetch distance: a long queue's blocks are not cached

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
