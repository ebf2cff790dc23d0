#include "peercore/link/shaper.hpp"

#include <algorithm>

#include "peercore/link/varint.hpp"

namespace peercore::link {
namespace {

constexpr std::size_t kRecordOverhead = kMaxRecord - kMaxPlaintext;
// A kind, and a size below 16 KB; and the same for a compressed frame that has grown.
constexpr std::size_t kDataHead = 1 + 3;
constexpr std::size_t kPackedHead = 1 + kDataHead + PayloadCodec::kMaxGrowth;
constexpr std::size_t kTypicalPing = 4;
// No frame begins in less room.
constexpr std::ptrdiff_t kMinFrame = 128;
constexpr std::size_t kLongFrame = 1024;
// After a frame that does not shrink, so much of its message goes as it is.
constexpr std::uint64_t kRetryAfter = std::uint64_t{256} << 10U;

// Only small critical messages may use the room that the window keeps for them.
Priority window_of(std::size_t lane) noexcept {
  return static_cast<Lane>(lane) == Lane::urgent_large ? Priority::high : priority_of(static_cast<Lane>(lane));
}

}  // namespace

std::size_t Shaper::lane_of(const Session& session, Priority priority) const noexcept {
  const LaneRange lanes = lanes_of(priority);
  const bool small_first = priority == Priority::critical && !path_.admits(Priority::high);
  std::size_t turn = small_first ? 0 : turns_[static_cast<std::size_t>(priority)];
  for (;; ++turn) {
    turn = turn < lanes.count ? turn : 0;
    if (session.outgoing_[lanes.first + turn].ready() > 0) {
      return lanes.first + turn;
    }
  }
}

std::optional<std::size_t> Shaper::next_lane(const Session& session, Seconds now) noexcept {
  bandwidth::Priorities ready = 0;
  for (std::size_t lane = 0; lane < session.used_lanes(); ++lane) {
    if (session.outgoing_[lane].ready() > 0) {
      ready |= bandwidth::bit_of(priority_of(static_cast<Lane>(lane)));
    }
  }
  if (ready == 0) {
    return std::nullopt;
  }
  const std::size_t lane = lane_of(session, scheduler_.next(ready));
  // The background yields to other programs. Among our own traffic it has its weight.
  const bool competes = window_of(lane) == Priority::background && ready != bandwidth::bit_of(Priority::background);
  if (path_.admits(competes ? Priority::low : window_of(lane))) {
    return lane;
  }
  path_.on_held(now);
  probe_due_ = probe_due_ || path_.needs_probe();
  return std::nullopt;
}

bool Shaper::begin_record(Session& session, Seconds now) {
  resume_at_ = Seconds::max();
  const std::optional<std::size_t> lane = next_lane(session, now);
  if (!lane) {
    return false;
  }
  lane_ = *lane;
  if (!session.pacer_.is_due(now)) {
    resume_at_ = session.pacer_.next_time();
  } else if (share_.may_send(static_cast<Lane>(lane_) == Lane::urgent, now)) {
    return true;
  }
  path_.on_held(now);
  return false;
}

char* Shaper::write(Session& session, RecordWriter& writer, Room room, Seconds now) {
  const std::size_t paced = std::min(session.pacer_.quantum(), context_.limit_.pacer().quantum());
  const auto left = [&] {
    const std::size_t quantum = std::min(paced, path_.quantum(window_of(lane_))) - kRecordOverhead - kTypicalPing;
    return std::min(static_cast<std::ptrdiff_t>(quantum) - (room.at - room.begin), room.end - room.at);
  };
  const int level = this->level(session, now);
  ratio_ = level > 0 ? ratio_ : 1;
  for (std::ptrdiff_t budget = std::max(left(), kMinFrame); budget >= kMinFrame; budget = left()) {
    const Frame frame = write_frame(session, writer, room, static_cast<std::size_t>(budget), level);
    const auto size = static_cast<std::size_t>(frame.end - std::exchange(room.at, frame.end));
    const Priority priority = priority_of(static_cast<Lane>(lane_));
    scheduler_.charge(priority, size);
    turns_[static_cast<std::size_t>(priority)] = static_cast<std::uint8_t>(lane_ - lanes_of(priority).first + 1);
    probe_due_ = path_.on_sent(window_of(lane_), size, now) || probe_due_;
    const std::optional<std::size_t> next = frame.ends_record ? std::nullopt : next_lane(session, now);
    if (!next) {
      break;
    }
    lane_ = *next;
  }
  return room.at;
}

Shaper::Frame Shaper::write_frame(Session& session, RecordWriter& writer, Room room, std::size_t budget, int level) {
  OutgoingLane& lane = session.outgoing_[lane_];
  OutgoingLane::Run run = level > 0 ? lane.run() : OutgoingLane::Run{Compress::never, 0, lane.end()};
  if (run.compress == Compress::alone && message_ == std::pair(lane_, run.start) && lane.sent() < retry_at_) {
    run.compress = Compress::never;
  }
  const std::size_t max = run.compress == Compress::never
                              ? budget - kDataHead
                              : std::min(static_cast<std::size_t>(static_cast<double>(budget - kPackedHead) * ratio_),
                                         static_cast<std::size_t>(room.end - room.at) - kPackedHead);
  const std::size_t size = lane.portion(std::min<std::size_t>(max, run.end - lane.sent()));
  char* const bytes_at = put_varint(room.at + 1, size);
  const OutgoingLane::Taken taken = lane.take(bytes_at, size);
  const auto kind = static_cast<char>(first_byte(taken.awaited ? FrameKind::awaited : FrameKind::data, lane_));
  if (char* const end = run.compress != Compress::never ? write_packed(room.at, taken.bytes, run, level) : nullptr) {
    room.at[1] = kind;
    const std::ptrdiff_t saved = bytes_at + size - end;
    session.traffic_.saved += saved;
    if (run.compress == Compress::alone && saved < static_cast<std::ptrdiff_t>(size / 16) && size >= kLongFrame) {
      retry_at_ = lane.sent() + kRetryAfter;
    }
    return {end, false};
  }
  *room.at = kind;

  if (taken.bytes.data() != bytes_at) {
    writer.borrow(bytes_at, taken.bytes);
  }
  // The frame has ended with its block, so that the next ones fill their records and are encrypted in place.
  return {bytes_at + size, level == 0 && size >= kLongFrame && lane.ready() > 0};
}

char* Shaper::write_packed(char* at, std::string_view bytes, const OutgoingLane::Run& run, int level) {
  if (looks_random(bytes)) {
    ratio_ = 1;
    return nullptr;
  }
  Packing packing = Packing::shared;
  if (run.compress == Compress::alone) {
    if (std::exchange(message_, {lane_, run.start}) != std::pair(lane_, run.start)) {
      message_history_.clear();
      retry_at_ = 0;
    }
    packing = message_history_.empty() ? Packing::fresh : Packing::continued;
  }
  const std::string_view packed =
      context_.codec_.pack_frame(bytes, packing == Packing::shared ? shared_history_ : message_history_, level);
  if (packed.empty()) {
    return nullptr;
  }
  ratio_ = std::clamp(static_cast<double>(bytes.size()) / static_cast<double>(packed.size()), 1.0, 2 * ratio_);
  *at = static_cast<char>(static_cast<unsigned>(FrameKind::packed) + static_cast<unsigned>(packing));
  return std::copy(packed.begin(), packed.end(), put_varint(at + 2, packed.size()));
}

// Acknowledgements are never held back. They count only while they cannot starve the data.
void Shaper::end_record(Session& session, std::size_t size, bool has_data, Seconds now) noexcept {
  size += kRecordOverhead;
  session.traffic_.sent += size;
  if (has_data || session.pacer_.is_due(now)) {
    session.pacer_.charge(size, now);
  }
  if (has_data || context_.limit_.pacer().is_due(now)) {
    share_.charge(size, now);
  }
}

int Shaper::level(const Session& session, Seconds now) const noexcept {
  return std::max(bandwidth::compression_level(limit(session)),
                  local_ ? 0 : compression_level(path_, ratio_, context_.settings().shared_compression, now));
}

double Shaper::limit(const Session& session) const noexcept {
  return std::min(session.pacer_.rate(), context_.limit_.pacer().rate());
}

double Shaper::rate(const Session& session) const noexcept { return std::min(path_.rates().rate(), limit(session)); }

Seconds Shaper::wait(const Session& session, Seconds now) const noexcept {
  const double backlog = static_cast<double>(session.unsent_bytes()) / ratio_;
  return std::max(path_.wait_behind(backlog, now), Seconds{backlog / limit(session)});
}

}  // namespace peercore::link
