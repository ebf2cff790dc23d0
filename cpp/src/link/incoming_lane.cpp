#include "peercore/link/incoming_lane.hpp"

#include <algorithm>
#include <cstring>

#include "peercore/base/assert.hpp"
#include "peercore/link/outgoing_lane.hpp"

namespace peercore::link {
namespace {

// Copying a smaller message is faster than allocating a tail for it.
constexpr std::size_t kMinTailBytes = std::size_t{1} << 20U;

}  // namespace

// The size is a varint of at most four bytes.
Violation IncomingLane::read_size(std::string_view& bytes) noexcept {
  while (!size_known_ && !bytes.empty()) {
    const auto next = static_cast<std::uint8_t>(bytes.front());
    bytes.remove_prefix(1);
    size_ |= std::uint32_t{next & 0x7FU} << (7U * size_bytes_);
    ++size_bytes_;
    ++received_;
    size_known_ = next < 0x80U;
    if (!size_known_ && size_bytes_ == kMaxSizeBytes) {
      return Violation::message_size;
    }
  }
  const std::size_t max = takes_small_only(lane_) ? kSmallMessage : kMaxMessageBytes;
  return size_known_ && size_ + size_bytes_ > max ? Violation::message_size : Violation::none;
}

Violation IncomingLane::next(std::string_view& bytes, Body& body) {
  body = {};
  if (!unfinished_) {
    if (const Violation violation = read_size(bytes); violation != Violation::none) {
      forget_unfinished();
      return violation;
    }
    if (!size_known_) {
      return Violation::none;
    }
    if (bytes.size() >= size_) {
      body.bytes = bytes.substr(0, size_);
      bytes.remove_prefix(size_);
      received_ += size_;
      taken_ = received_;
      release();
      return Violation::none;
    }
  }
  if (const Violation violation = keep(bytes); violation != Violation::none) {
    return violation;
  }
  if (have_ == size_) {
    body.kept = std::move(unfinished_);
    body.bytes = {body.kept.get(), tail_.at != nullptr ? tail_.head : size_};
    body.tail = {{tail_.at, size_ - body.bytes.size()}, std::move(tail_.owner)};
    taken_ = received_;
    release();
  }
  return Violation::none;
}

Violation IncomingLane::keep(std::string_view& bytes) {
  if (!unfinished_ && (takes_small_only(lane_) || !find_memory(bytes))) {
    // No more credit is granted until memory is reserved.
    capacity_ = static_cast<std::uint32_t>(std::min<std::uint64_t>(size_, kAhead - size_bytes_));
    unfinished_ = allocate_memory(capacity_);
  }
  PEERCORE_ASSERT(size_known_ && have_ <= capacity_ && capacity_ <= size_);
  const std::string_view part = bytes.substr(0, size_ - have_);
  if (part.size() > capacity_ - have_) {
    return Violation::beyond_credit;
  }
  if (part.data() != room().data()) {
    copy(part);
  }
  have_ += static_cast<std::uint32_t>(part.size());
  received_ += part.size();
  bytes.remove_prefix(part.size());
  return Violation::none;
}

std::span<char> IncomingLane::room() const noexcept {
  if (tail_.at == nullptr) {
    return {unfinished_.get() + have_, capacity_ - have_};
  }
  return have_ >= tail_.head ? std::span(tail_.at + (have_ - tail_.head), capacity_ - have_) : std::span<char>();
}

void IncomingLane::copy(std::string_view part) noexcept {
  const std::size_t head = tail_.at != nullptr ? tail_.head - std::min<std::size_t>(tail_.head, have_) : part.size();
  const std::string_view before = part.substr(0, head);
  if (!before.empty()) {
    std::memcpy(unfinished_.get() + have_, before.data(), before.size());
  }
  if (before.size() < part.size()) {
    std::memcpy(tail_.at + (have_ + before.size() - tail_.head), part.data() + before.size(),
                part.size() - before.size());
  }
}

bool IncomingLane::find_memory(std::string_view beginning) {
  if (unfinished_ && capacity_ == size_) {
    return true;
  }
  if (!budget_->take(size_)) {
    return false;
  }
  reserved_ = true;
  if (tail_allocator_ != nullptr && !unfinished_ && size_ >= kMinTailBytes) {
    tail_ = tail_allocator_->allocate_tail(beginning, size_);
  }
  Memory larger = allocate_memory(tail_.at != nullptr ? tail_.head : size_);
  if (have_ > 0) {
    std::memcpy(larger.get(), unfinished_.get(), have_);
  }
  unfinished_ = std::move(larger);
  capacity_ = size_;
  return true;
}

void IncomingLane::release() noexcept {
  if (reserved_) {
    budget_->give(size_);
  }
  unfinished_.reset();
  tail_ = {};
  size_ = have_ = capacity_ = 0;
  size_bytes_ = 0;
  size_known_ = reserved_ = false;
}

void IncomingLane::forget_unfinished() noexcept {
  release();
  received_ = taken_;
}

void IncomingLane::hold(bool held) noexcept {
  if (held && !held_) {
    allowed_held_ = free_allowance();
  }
  held_ = held;
}

std::uint64_t IncomingLane::allowance() {
  if (takes_small_only(lane_) || !unfinished_) {
    return held_ ? allowed_held_ : free_allowance();
  }
  if (!find_memory()) {
    return received_ + (capacity_ - have_);
  }
  return received_ + std::min<std::uint64_t>(window_, size_ - have_ + (held_ ? 0 : kAhead));
}

IncomingLane::Report IncomingLane::report() {
  PEERCORE_ASSERT(reported_ <= taken_ && taken_ <= received_);
  const std::uint64_t allowed = std::max(allowed_, allowance());
  const Report report{taken_ - reported_, allowed - allowed_};
  reported_ = taken_;
  allowed_ = allowed;
  return report;
}

bool IncomingLane::is_urgent() {
  const std::uint64_t could = allowance();
  return (could > allowed_ && 2 * (could - allowed_) >= could - received_) || taken_ - reported_ >= window_ / 4;
}

std::uint64_t IncomingLane::offer() noexcept {
  if (held_) {
    offered_ = 0;
  } else if (takes_small_only(lane_)) {
    offered_ = window_;
  } else if (unfinished_) {
    offered_ = capacity_ < size_ ? capacity_ - have_ : kAhead;
  } else {
    offered_ = kAhead - size_bytes_;
  }
  reported_ = taken_;
  allowed_ = received_ + offered_;
  return offered_;
}

Violation IncomingLane::resume(std::uint64_t first, bool same) noexcept {
  if (first > kMaxPosition) {
    return Violation::hello_invalid;
  }
  if (!same) {
    release();
    received_ = taken_ = first;
  } else if (first > received_) {
    return Violation::gap;
  }
  reported_ = taken_;
  allowed_ = allowed_held_ = received_ + offered_;
  return Violation::none;
}

}  // namespace peercore::link
