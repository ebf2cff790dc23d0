#include "peercore/link/outgoing_lane.hpp"

#include <algorithm>
#include <array>
#include <cstring>
#include <utility>

#include "peercore/base/assert.hpp"
#include "peercore/base/large_memory.hpp"

namespace peercore::link {
namespace {

// Half a record. Larger runs are encrypted in place, and a record has at most one.
constexpr std::size_t kMaxCopied = std::size_t{8} << 10U;
constexpr std::size_t kMinFrameBytes = std::size_t{1} << 10U;
constexpr std::size_t kMaxKeptRuns = 16;  // by an idle lane
constexpr std::size_t kLargePayload = std::size_t{1} << 20U;

// One allocation in huge pages: faulting in fresh pool blocks costs four times as much.
Tail copy(std::string_view payload) {
  Memory memory = allocate_memory(payload.size());
  std::memcpy(memory.get(), payload.data(), payload.size());
  const std::string_view bytes(memory.get(), payload.size());
  return {bytes, std::shared_ptr<char[]>(std::move(memory))};
}

void borrow(ByteQueue& queue, const Tail& tail, std::size_t writable) {
  const std::string_view start = tail.bytes.substr(0, writable);
  queue.append(start);
  queue.append(tail.bytes.substr(start.size()), tail.owner);
}

}  // namespace

std::uint64_t OutgoingLane::push(const MessageHead& head, bool awaited, Compress compress) {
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
    // `withdraw` overwrites three bytes of the body. An empty type can leave only two before the payload.
    const std::size_t writable = head.message().type.empty() ? 1 : 0;
    if (copied.owner != nullptr) {
      borrow(queue_, copied, writable);
    } else {
      queue_.append(payload);
    }
    if (tail != nullptr) {
      borrow(queue_, *tail, writable);
    }
  }
  queue_.mark();
  end_ += size;
  if (compress != Compress::never) {
    if (compress == Compress::shared && !compressible_.empty() && compressible_.back().compress == compress &&
        compressible_.back().end == end_ - size) {
      compressible_.back().end = end_;
    } else {
      compressible_.push_back({compress, end_ - size, end_});
    }
  }
  if (awaited) {
    awaited_end_ = end_;
  }
  return end_;
}

bool OutgoingLane::cancel(const Place& place) {
  const std::uint64_t size = varint_bytes(place.body_bytes) + place.body_bytes;
  if (place.end - size < furthest_) {
    return false;
  }
  holes_.emplace(place.end - size, size);
  pass_holes();
  static_cast<void>(acknowledge(0));  // drops the hole if it is first
  return true;
}

// What was sent cannot be removed, since the peer may have counted its bytes. But the next link may have to resend it.
void OutgoingLane::withdraw(const Place& place) {
  if (place.end <= acknowledged() || cancel(place) ||
      holes_.contains(place.end - place.body_bytes - varint_bytes(place.body_bytes))) {
    return;
  }
  if (const auto head = withdrawn_head(place.body_bytes)) {
    withdrawn_.emplace(place.end - place.body_bytes, *head);
  }
}

void OutgoingLane::drop_all() noexcept {
  queue_.drop_all();
  withdrawn_.clear();
  holes_.clear();
  compressible_.clear();
}

std::uint64_t OutgoingLane::advance(std::uint64_t from, std::uint64_t bytes) const noexcept {
  std::uint64_t to = from + bytes;
  for (auto hole = holes_.lower_bound(from); hole != holes_.end() && hole->first <= to; ++hole) {
    to += hole->second;
  }
  return to;
}

void OutgoingLane::pass_holes() noexcept {
  if (!holes_.empty()) {
    const std::uint64_t size = advance(sent(), 0) - sent();
    queue_.skip(static_cast<std::size_t>(size));
    allowed_ += size;
  }
  furthest_ = std::max(furthest_, sent());
  PEERCORE_ASSERT(furthest_ <= end_ && !holes_.contains(sent()));
}

OutgoingLane::Run OutgoingLane::run() const noexcept {
  const auto next = std::partition_point(compressible_.begin(), compressible_.end(),
                                         [this](const Run& each) { return each.end <= sent(); });
  if (next == compressible_.end()) {
    return {Compress::never, sent(), end_};
  }
  return next->start <= sent() ? *next : Run{Compress::never, sent(), next->start};
}

// If more frames follow anyway, end this one with its block, so that the following ones are encrypted in place.
std::size_t OutgoingLane::portion(std::size_t max) noexcept {
  if (const auto hole = holes_.upper_bound(sent()); hole != holes_.end()) {
    max = std::min<std::size_t>(max, hole->first - sent());
  }
  if (ready() <= max) {
    return ready();
  }
  const std::size_t contiguous = queue_.contiguous();
  return contiguous >= kMinFrameBytes ? std::min(contiguous, max) : max;
}

OutgoingLane::Taken OutgoingLane::take(char* out, std::size_t size) noexcept {
  PEERCORE_ASSERT(size <= ready());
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
  pass_holes();
  taken.awaited = before < awaited_end_ && awaited_end_ <= sent();
  return taken;
}

Violation OutgoingLane::resume(std::uint64_t taken_by_peer, std::uint64_t at, std::uint64_t window) noexcept {
  if (taken_by_peer < first() || at < taken_by_peer || at - first() > queue_.size() || window > kMaxPosition) {
    return Violation::hello_invalid;
  }
  const std::uint64_t from = advance(acknowledged(), at - first());
  if (from > advance(furthest_, 0)) {
    return Violation::hello_invalid;
  }
  queue_.rewind(static_cast<std::size_t>(from - acknowledged()));
  furthest_ = std::max(furthest_, from);
  allowed_ = from + window;
  last_ = kMaxPosition;
  return acknowledge(taken_by_peer - first());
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
    for (; !holes_.empty() && holes_.begin()->first < acknowledged(); holes_.erase(holes_.begin())) {
      dropped_holes_ += holes_.begin()->second;
    }
  }
  const auto is_done = [this](const Run& each) { return each.end <= acknowledged(); };
  if (!compressible_.empty() && is_done(compressible_[compressible_.size() / 2])) {
    std::erase_if(compressible_, is_done);
    if (compressible_.empty() && compressible_.capacity() > kMaxKeptRuns) {
      compressible_ = std::vector<Run>();
    }
  }
  withdrawn_.erase(withdrawn_.begin(), withdrawn_.lower_bound(acknowledged()));
  return Violation::none;
}

Violation OutgoingLane::acknowledge(std::uint64_t bytes) noexcept {
  const std::uint64_t to = advance(acknowledged(), std::min(bytes, kMaxPosition));
  return to > sent() ? Violation::acknowledged_unsent : drop_messages(to - acknowledged());
}

Violation OutgoingLane::allow(std::uint64_t bytes) noexcept {
  if (bytes > kMaxPosition || allowed_ + bytes > 2 * kMaxPosition) {
    return Violation::credit_overflow;
  }
  allowed_ += bytes;
  return Violation::none;
}

}  // namespace peercore::link
