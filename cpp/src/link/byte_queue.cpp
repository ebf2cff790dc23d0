#include "peercore/link/byte_queue.hpp"

#include <algorithm>
#include <cstring>
#include <utility>

#include "peercore/base/assert.hpp"
#include "peercore/crypto/secret.hpp"

namespace peercore::link {

Block::~Block() { crypto::wipe(room, kBytes); }

BlockPool::~BlockPool() {
  while (free_ != nullptr) {
    Piece* const next = free_->next;
    delete static_cast<Block*>(free_);
    free_ = next;
  }
}

Block* BlockPool::take() {
  if (free_ == nullptr) {
    ++blocks_;
    return new Block;
  }
  auto* const block = static_cast<Block*>(free_);
  free_ = block->next;
  --kept_;
  block->next = nullptr;
  block->filled = block->marked = 0;
  return block;
}

void BlockPool::give(Block* block) noexcept {
  if (kept_ == kMaxKept && !retains_) {
    --blocks_;
    delete block;
    return;
  }
  block->next = free_;
  free_ = block;
  ++kept_;
}

void BlockPool::trim() noexcept {
  retains_ = false;
  for (; kept_ > kMaxKept; --blocks_, --kept_) {
    delete static_cast<Block*>(std::exchange(free_, free_->next));
  }
}

void ByteQueue::add(Piece* piece) noexcept {
  (last_ == nullptr ? first_ : last_->next) = piece;
  last_ = piece;
  if (reading_ == nullptr) {
    reading_ = piece;
  }
}

void ByteQueue::append(std::string_view bytes) {
  while (!bytes.empty()) {
    const std::string_view part = bytes.substr(0, room() == 0 ? Block::kBytes : room());
    std::memcpy(claim(part.size()), part.data(), part.size());
    bytes.remove_prefix(part.size());
  }
}

void ByteQueue::append(std::string_view bytes, std::shared_ptr<const void> owner) {
  auto* const piece = new Borrowed;
  piece->bytes = bytes.data();
  piece->filled = bytes.size();
  piece->owner = std::move(owner);
  add(piece);
  size_ += bytes.size();
  unread_ += bytes.size();
}

const Piece* ByteQueue::readable() noexcept {
  while (reading_ != nullptr && read_ == reading_->filled) {
    if (reading_->next == nullptr) {
      return nullptr;
    }
    reading_ = reading_->next;
    read_ = 0;
  }
  return reading_;
}

std::size_t ByteQueue::read(char* out, std::size_t max) noexcept {
  std::size_t done = 0;
  while (done < max) {
    const Piece* const piece = readable();
    if (piece == nullptr) {
      break;
    }
    const std::size_t part = std::min(max - done, piece->filled - read_);
    std::memcpy(out + done, piece->bytes + read_, part);
    read_ += part;
    done += part;
  }
  unread_ -= done;
  return done;
}

std::size_t ByteQueue::contiguous() noexcept {
  const Piece* const piece = readable();
  return piece != nullptr ? piece->filled - read_ : 0;
}

std::string_view ByteQueue::read_in_place(std::size_t size) noexcept {
  if (size == 0 || contiguous() < size) {
    return {};
  }
  const std::string_view bytes(reading_->bytes + read_, size);
  read_ += size;
  unread_ -= size;
  return bytes;
}

void ByteQueue::overwrite(std::size_t skip, std::string_view bytes) noexcept {
  Piece* piece = reading_;
  std::size_t at = read_ + skip;
  for (const char byte : bytes) {
    for (; at >= piece->filled; piece = piece->next) {
      at -= piece->filled;
    }
    PEERCORE_ASSERT(piece->pooled);
    static_cast<Block*>(piece)->room[at++] = byte;
  }
}

std::size_t ByteQueue::peek(char* out, std::size_t max) const noexcept {
  std::size_t done = 0;
  std::size_t skip = dropped_;
  for (const Piece* piece = first_; piece != nullptr && done < max; piece = piece->next, skip = 0) {
    const std::size_t part = std::min(max - done, piece->filled - skip);
    std::copy_n(piece->bytes + skip, part, out + done);
    done += part;
  }
  return done;
}

void ByteQueue::drop(std::size_t size) noexcept {
  PEERCORE_ASSERT(size <= size_ - unread_);
  size_ -= size;
  if (size_ == 0) {
    drop_all();
    return;
  }
  while (size > 0) {
    const std::size_t part = std::min(size, first_->filled - dropped_);
    dropped_ += part;
    size -= part;
    if (dropped_ == first_->filled) {
      free_first();
    }
  }
}

void ByteQueue::free_first() noexcept {
  Piece* const piece = first_;
  first_ = piece->next;
  dropped_ = 0;
  if (reading_ == piece) {
    reading_ = first_;
    read_ = 0;
  }
  if (piece->pooled) {
    pool_->give(static_cast<Block*>(piece));
  } else {
    delete static_cast<Borrowed*>(piece);
  }
}

void ByteQueue::drop_all() noexcept {
  while (first_ != nullptr) {
    free_first();
  }
  last_ = nullptr;
  reading_ = nullptr;
  read_ = size_ = unread_ = 0;
}

void ByteQueue::skip(std::size_t size) noexcept {
  PEERCORE_ASSERT(size <= unread_);
  unread_ -= size;
  while (size > 0) {
    const std::size_t part = std::min(size, contiguous());
    read_ += part;
    size -= part;
  }
}

void ByteQueue::rewind(std::size_t skip) noexcept {
  unread_ = size_;
  reading_ = first_;
  read_ = dropped_;
  this->skip(skip);
}

}  // namespace peercore::link
