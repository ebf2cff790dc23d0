// What goes over a link: frames, as many as there are, in records.

#include <algorithm>
#include <array>
#include <utility>

#include "peercore/link/link.hpp"

namespace peercore::link {
namespace {

// A kind, and a size below 16 KB.
constexpr std::ptrdiff_t kDataHead = 1 + 3;
// Kept free at the end of a record for what comes after the data: leaving, drained, end, rekey.
constexpr std::size_t kForLast = 8;
// Which lane comes first in a record; the next ones follow, then those before. Urgent messages overtake all others
// and small ones large ones, but no lane stops another for good.
constexpr std::array<std::size_t, 8> kFirstLane{3, 0, 3, 1, 3, 0, 3, 2};
// How often a session looks for memory that others may have given back.
constexpr Seconds kMemoryRetry{0.02};

char* put_kind(char* at, FrameKind kind, std::size_t lane = 0) noexcept {
  *at++ = static_cast<char>(static_cast<std::size_t>(kind) + lane);
  return at;
}

}  // namespace

std::string_view Link::output(Seconds now) {
  commons_.unpacked_ -= std::exchange(unpacked_, 0);
  if (peer_ && writer_.unsent().empty()) {
    while (write_record(now)) {
    }
  }
  if (writer_.unsent().empty()) {
    writer_.sent(0);
  }
  return writer_.unsent();
}

void Link::sent(std::size_t bytes) {
  commons_.counters_.bytes_sent += bytes;
  writer_.sent(bytes);
}

std::optional<std::size_t> Link::output_into(std::span<char> room, Seconds now) {
  if (room.size() < kMaxRecord || !writer_.unsent().empty()) {
    return std::nullopt;
  }
  writer_.divert(room);
  try {
    static_cast<void>(output(now));
  } catch (...) {  // the room is not this link's beyond the call, and records that are lost cannot be made again
    static_cast<void>(writer_.end_diversion());
    fail(Reason::internal_error, Errc::link_lost, "no memory for a record");
    throw;
  }
  const std::size_t bytes = writer_.end_diversion();
  commons_.counters_.bytes_sent += bytes;
  return bytes;
}

bool Link::write_record(Seconds now) {
  if (state_ == State::ended && !due_.end) {
    return false;
  }
  char* const begin = writer_.begin();
  if (begin == nullptr) {
    return false;
  }
  char* at = write_first(begin, now);
  if (state_ == State::open) {
    const auto ready = [](const OutgoingLane& lane) { return lane.ready() > 0; };
    const bool data_goes = std::any_of(session_->outgoing_.begin(), session_->outgoing_.end(), ready);
    at = write_reports(at, data_goes || at != begin, now);
    if (data_goes) {
      at = write_data(at, begin + kMaxPlaintext - kForLast, now);
    }
  }
  at = write_last(at);
  if (at == begin) {
    return false;
  }
  const bool rekey = rekey_due(now);
  if (rekey) {
    at = put_kind(at, FrameKind::rekey);
  }
  const auto size = static_cast<std::size_t>(at - begin);
  Result<void> done = writer_.seal(size, peer_->send);
  if (done && rekey) {
    done = peer_->send.rekey();
    keyed_at_ = now;
    keyed_records_ = keyed_bytes_ = 0;
    ++commons_.counters_.rekeys;
  }
  if (!done) {
    error_ = done.error();
    end(Reason::internal_error);
    due_.end = false;
    return false;
  }
  ++keyed_records_;
  keyed_bytes_ += size;
  ++commons_.counters_.records_sent;
  settle();
  return true;
}

bool Link::rekey_due(Seconds now) const noexcept {
  const Settings& settings = commons_.settings();
  return keyed_bytes_ >= settings.rekey_bytes || keyed_records_ >= settings.rekey_records ||
         now >= keyed_at_ + settings.rekey_after;
}

char* Link::write_first(char* at, Seconds now) noexcept {
  if (due_.greeting) {
    std::array<char, Greeting::kMaxBytes> bytes;
    const auto size = static_cast<std::size_t>(write_greeting(session_->greet(), bytes.data()) - bytes.data());
    at = put_varint(put_kind(at, FrameKind::greeting), size);
    at = std::copy_n(bytes.data(), size, at);
    due_.greeting = false;
  }
  if (due_.pong) {
    at = put_varint(put_kind(at, FrameKind::pong), pong_);
    due_.pong = false;
  }
  if (state_ == State::open && liveness_.ping_due()) {
    at = put_varint(put_kind(at, FrameKind::ping), liveness_.ping(now));
  }
  return at;
}

// An acknowledgement waits for something to travel with, but not for long.
char* Link::write_reports(char* at, bool others_go, Seconds now) {
  const bool all = others_go || report_now_ || (report_by_ && now >= *report_by_);
  memory_at_.reset();
  for (std::size_t lane = 0; lane < kLanes; ++lane) {
    IncomingLane& incoming = session_->incoming_[lane];
    if (incoming.is_urgent() || (all && incoming.has_news())) {
      const IncomingLane::Report report = incoming.report();
      at = put_varint(put_kind(at, FrameKind::report, lane), report.taken);
      at = put_varint(at, report.allowed);
    }
    if (incoming.waits_for_memory()) {
      memory_at_ = now + kMemoryRetry;
    }
  }
  if (all) {
    report_now_ = false;
    report_by_.reset();
  }
  return at;
}

char* Link::write_data(char* at, const char* end, Seconds now) noexcept {
  const std::size_t first = kFirstLane[keyed_records_ % kFirstLane.size()];
  for (std::size_t turn = 0; turn < kLanes; ++turn) {
    const std::size_t lane = (first + turn) % kLanes;
    OutgoingLane& outgoing = session_->outgoing_[lane];
    if (outgoing.ready() == 0 || end - at <= kDataHead) {
      continue;
    }
    const std::size_t size = outgoing.portion(static_cast<std::size_t>(end - at - kDataHead));
    char* const kind = at;
    at = put_varint(at + 1, size);
    const OutgoingLane::Taken taken = outgoing.take(at, size);
    if (taken.bytes.data() != at) {
      writer_.borrow(at, taken.bytes);
    }
    put_kind(kind, taken.awaited ? FrameKind::awaited : FrameKind::data, lane);
    at += size;
    used_at_ = now;
  }
  return at;
}

char* Link::write_last(char* at) noexcept {
  if (due_.leaving) {
    at = put_kind(at, FrameKind::leaving);
    *at++ = static_cast<char>(reason_);
  }
  if (due_.drained) {
    at = put_kind(at, FrameKind::drained);
  }
  if (due_.end) {
    at = put_kind(at, FrameKind::end);
    *at++ = static_cast<char>(reason_);
  }
  due_.leaving = due_.drained = due_.end = false;
  return at;
}

}  // namespace peercore::link
