#include "peercore/link/incoming_lane.hpp"

#include <algorithm>
#include <cstring>

#include "peercore/link/outgoing_lane.hpp"

namespace peercore::link {
namespace {

// Smaller messages are copied in less time than it takes to find a place for them.
constexpr std::size_t kLanding = std::size_t{1} << 20U;

}  // namespace

// The size is seven bits a byte, as all numbers, and has four bytes at most.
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
  const std::size_t most = takes_small_only(lane_) ? kSmallMessage : kMaxMessageBytes;
  return size_known_ && size_ + size_bytes_ > most ? Violation::message_size : Violation::none;
}

Violation IncomingLane::next(std::string_view& bytes, Body& body) {
  body = {};
  if (!unfinished_) {
    if (const Violation wrong = read_size(bytes); wrong != Violation::none) {
      forget_unfinished();
      return wrong;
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
  if (const Violation wrong = keep(bytes); wrong != Violation::none) {
    return wrong;
  }
  if (have_ == size_) {
    body.kept = std::move(unfinished_);
    body.bytes = {body.kept.get(), site_.at != nullptr ? site_.head : size_};
    body.tail = {{site_.at, size_ - body.bytes.size()}, std::move(site_.owner)};
    taken_ = received_;
    release();
  }
  return Violation::none;
}

Violation IncomingLane::keep(std::string_view& bytes) {
  if (!unfinished_ && (takes_small_only(lane_) || !find_memory(bytes))) {
    // More is not allowed before there is memory.
    capacity_ = static_cast<std::uint32_t>(std::min<std::uint64_t>(size_, kAhead - size_bytes_));
    unfinished_ = allocate_memory(capacity_);
  }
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
  if (site_.at == nullptr) {
    return {unfinished_.get() + have_, capacity_ - have_};
  }
  return have_ >= site_.head ? std::span(site_.at + (have_ - site_.head), capacity_ - have_) : std::span<char>();
}

void IncomingLane::copy(std::string_view part) noexcept {
  const std::size_t head = site_.at != nullptr ? site_.head - std::min<std::size_t>(site_.head, have_) : part.size();
  const std::string_view before = part.substr(0, head);
  if (!before.empty()) {
    std::memcpy(unfinished_.get() + have_, before.data(), before.size());
  }
  if (before.size() < part.size()) {
    std::memcpy(site_.at + (have_ + before.size() - site_.head), part.data() + before.size(),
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
  if (landing_ != nullptr && !unfinished_ && size_ >= kLanding) {
    site_ = landing_->site_for(beginning, size_);
  }
  Memory larger = allocate_memory(site_.at != nullptr ? site_.head : size_);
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
  site_ = {};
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
  const std::uint64_t allowed = std::max(allowed_, allowance());
  const Report report{taken_ - told_, allowed - allowed_};
  told_ = taken_;
  allowed_ = allowed;
  return report;
}

bool IncomingLane::is_urgent() {
  const std::uint64_t could = allowance();
  return (could > allowed_ && 2 * (could - allowed_) >= could - received_) || taken_ - told_ >= window_ / 4;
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
  told_ = taken_;
  allowed_ = received_ + offered_;
  return offered_;
}

Violation IncomingLane::resume(std::uint64_t first, bool same) noexcept {
  if (first > kLastPosition) {
    return Violation::greeting_broken;
  }
  if (!same) {
    release();
    received_ = taken_ = first;
  } else if (first > received_) {
    return Violation::gap;
  }
  told_ = taken_;
  allowed_ = allowed_held_ = received_ + offered_;
  return Violation::none;
}

}  // namespace peercore::link
