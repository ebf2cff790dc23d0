#include "peercore/link/outgoing_lane.hpp"

#include <algorithm>
#include <array>
#include <cstring>
#include <utility>

#include "peercore/base/large_memory.hpp"

namespace peercore::link {
namespace {

// Half a record. Larger runs are encrypted in place, and a record has at most one.
constexpr std::size_t kMaxCopied = std::size_t{8} << 10U;
constexpr std::size_t kMinFrameBytes = std::size_t{1} << 10U;
constexpr std::size_t kLargePayload = std::size_t{1} << 20U;

// One allocation in huge pages: faulting in fresh pool blocks costs four times as much.
Tail copy(std::string_view payload) {
  Memory memory = allocate_memory(payload.size());
  std::memcpy(memory.get(), payload.data(), payload.size());
  return {{memory.get(), payload.size()}, std::shared_ptr<char[]>(std::move(memory))};
}

}  // namespace

std::uint64_t OutgoingLane::push(const MessageHead& head, bool awaited) {
  const std::string_view payload = head.message().payload;
  const Tail* const tail = head.message().tail;
  const std::size_t size = head.message_bytes();
  if (size <= ByteQueue::kMaxInPlace && tail == nullptr) {
    char* const at = head.write(queue_.claim(size));
    if (!payload.empty()) {
      std::memcpy(at, payload.data(), payload.size());
    }
  } else {
    const Tail copied = payload.size() >= kLargePayload ? copy(payload) : Tail{};  // first, as it may throw
    std::array<char, kMaxHeadBytes> bytes;
    queue_.append({bytes.data(), static_cast<std::size_t>(head.write(bytes.data()) - bytes.data())});
    if (copied.owner != nullptr) {
      queue_.append(copied.bytes, copied.owner);
    } else {
      queue_.append(payload);
    }
    if (tail != nullptr) {
      queue_.append(tail->bytes, tail->owner);
    }
  }
  queue_.mark();
  end_ += size;
  if (awaited) {
    awaited_end_ = end_;
  }
  return end_;
}

// It cannot be removed, since both sides count the lane's bytes. A sent message is recorded too: the next link may have
// to resend it.
void OutgoingLane::withdraw(const Place& place) {
  if (const auto head = place.end > acknowledged() ? withdrawn_head(place.body_bytes) : std::nullopt) {
    withdrawn_.emplace(place.end - place.body_bytes, *head);
  }
}

// If more frames follow anyway, end this one with its block, so that the following ones are encrypted in place.
std::size_t OutgoingLane::portion(std::size_t max) noexcept {
  if (ready() <= max) {
    return ready();
  }
  const std::size_t contiguous = queue_.contiguous();
  return contiguous >= kMinFrameBytes ? std::min(contiguous, max) : max;
}

OutgoingLane::Taken OutgoingLane::take(char* out, std::size_t size) noexcept {
  const std::uint64_t before = sent();
  for (auto next = withdrawn_.lower_bound(before); next != withdrawn_.end() && next->first < before + size;
       next = withdrawn_.erase(next)) {
    queue_.overwrite(static_cast<std::size_t>(next->first - before), {next->second.data(), next->second.size()});
  }
  Taken taken;
  if (size > kMaxCopied) {
    taken.bytes = queue_.read_in_place(size);
  }
  if (taken.bytes.empty()) {
    taken.bytes = {out, queue_.read(out, size)};
  }
  furthest_ = std::max(furthest_, sent());
  taken.awaited = before < awaited_end_ && awaited_end_ <= sent();
  return taken;
}

Violation OutgoingLane::resume(std::uint64_t taken_by_peer, std::uint64_t at, std::uint64_t window) noexcept {
  if (taken_by_peer < acknowledged() || at < taken_by_peer || at > furthest_ || window > kMaxPosition) {
    return Violation::hello_invalid;
  }
  queue_.rewind(static_cast<std::size_t>(at - acknowledged()));
  allowed_ = at + window;
  last_ = kMaxPosition;
  return drop_messages(taken_by_peer - acknowledged());
}

// Only whole messages are dropped: a restarted peer could not parse a remainder.
Violation OutgoingLane::drop_messages(std::uint64_t bytes) noexcept {
  while (bytes > 0) {
    std::uint64_t size = queue_.before_mark();  // fast path: whole messages, unparsed
    if (size == 0 || size > bytes) {
      std::array<char, kMaxSizeBytes> start;
      Reader reader({start.data(), queue_.peek(start.data(), start.size())});
      const std::uint64_t body = reader.varint();
      size = varint_bytes(body) + body;
    }
    if (size > bytes) {
      return Violation::acknowledged_part;
    }
    queue_.drop(static_cast<std::size_t>(size));
    bytes -= size;
  }
  withdrawn_.erase(withdrawn_.begin(), withdrawn_.lower_bound(acknowledged()));
  return Violation::none;
}

Violation OutgoingLane::acknowledge(std::uint64_t bytes) noexcept {
  if (bytes > queue_.size() - queue_.unread()) {
    return Violation::acknowledged_unsent;
  }
  return drop_messages(bytes);
}

Violation OutgoingLane::allow(std::uint64_t bytes) noexcept {
  if (bytes > kMaxPosition || allowed_ + bytes > 2 * kMaxPosition) {
    return Violation::credit_overflow;
  }
  allowed_ += bytes;
  return Violation::none;
}

}  // namespace peercore::link
