// What comes over a link: the handshake, then records full of frames.

#include <span>
#include <utility>

#include "peercore/link/link.hpp"

namespace peercore::link {
namespace {

constexpr std::uint8_t kLaneBits = 0x03;
static_assert(kLanes == kLaneBits + 1);
constexpr std::uint8_t kLastIgnorable = 0xBF;
constexpr std::size_t kLongRecord = kMaxPlaintext / 2;
// A kind, and a size from 128 bytes to 16 KB, which does not fit into fewer bytes.
constexpr std::size_t kLongFrameHead = 1 + 2;

constexpr std::uint8_t number(FrameKind kind) noexcept { return static_cast<std::uint8_t>(kind); }

Reason reason_of(std::uint8_t sent) noexcept {
  return sent <= static_cast<std::uint8_t>(Reason::internal_error) ? static_cast<Reason>(sent) : Reason::leaving;
}

}  // namespace

Result<void> Link::receive(std::string_view bytes, Seconds now) {
  if (state_ == State::ended) {
    return {};
  }
  commons_.counters_.validated += liveness_.is_asked() ? 1U : 0U;
  liveness_.heard(now);
  commons_.counters_.bytes_received += bytes.size();
  if (state_ == State::handshake) {
    shake_hands(bytes);
  }
  if (behind_) {
    if (const Violation wrong = catch_up(now); wrong != Violation::none) {
      fail(wrong);
    }
  }
  while (!bytes.empty() && state_ != State::ended && state_ != State::handshake) {
    RecordReader::Sealed sealed;
    Violation wrong = reader_.next(bytes, sealed);
    if (wrong == Violation::none && !sealed.bytes.empty()) {
      wrong = open_record(sealed.bytes, now);
    }
    if (wrong != Violation::none) {
      fail(wrong);
    }
  }
  settle();
  return error_ ? Result<void>(*error_) : Result<void>();
}

void Link::shake_hands(std::string_view& bytes) {
  std::string answer;
  const Result<std::size_t> taken = handshake_->receive(bytes, answer);
  if (!taken) {
    ++commons_.counters_.handshakes_failed;
    error_ = taken.error();
    end(Reason::protocol_error);
    return;
  }
  bytes.remove_prefix(taken.value());
  if (!answer.empty()) {
    writer_.write_plainly(answer);
  }
  if (handshake_->finished()) {
    peer_ = handshake_->take_peer();
    handshake_.reset();
    on_peer_known();
  }
}

// Two nodes that dial each other at the same time have two links. The one whose key is the smaller number leads: it
// greets first, and the link on which it greeted last carries the session. The other side follows.
void Link::on_peer_known() {
  state_ = State::greeting;
  leads_ = commons_.identity_.public_key() < peer_->public_key;
  session_ = observer_.on_peer(*this, *peer_);
  if (session_ == nullptr) {
    end(Reason::refused);
  } else if (leads_) {
    ++session_->turn_;
    carry(*session_);
    due_.greeting = true;
  }
}

void Link::carry(Session& session) {
  Link* const other = std::exchange(session.link_, nullptr);
  if (other != nullptr && other != this) {
    session.pause();
    other->end(Reason::replaced);
    other->observer_.on_leaving(*other, Reason::replaced);
  }
  session.link_ = this;
}

Violation Link::open_record(std::string_view sealed, Seconds now) {
  if (sealed.size() >= kLongRecord && state_ == State::open) {
    for (std::size_t lane = 0; lane < kLanes; ++lane) {
      if (const std::span<char> room = session_->incoming_[lane].room(); room.size() >= sealed.size()) {
        return open_in_place(sealed, lane, room.data(), now);
      }
    }
  }
  const Result<std::size_t> size = peer_->receive.open(sealed, commons_.opened_.data());
  return size ? on_record({commons_.opened_.data(), size.value()}, now) : Violation::record_forged;
}

// While a large message is under way, a long record is nearly always one frame with its next bytes. So what follows
// the head of such a frame is decrypted where those bytes belong, and copied only if it was something else.
Violation Link::open_in_place(std::string_view sealed, std::size_t lane, char* place, Seconds now) {
  char* const opened = commons_.opened_.data();
  const Result<std::size_t> size = peer_->receive.open(sealed, {opened, kLongFrameHead}, place);
  if (!size) {
    return Violation::record_forged;
  }
  const std::string_view rest(place, size.value() - kLongFrameHead);
  Reader head({opened, kLongFrameHead});
  if (head.byte() == number(FrameKind::data) + lane && head.varint() == rest.size() && !head.failed()) {
    ++commons_.counters_.records_received;
    return on_data(lane, rest, now);
  }
  rest.copy(opened + kLongFrameHead, rest.size());
  return on_record({opened, size.value()}, now);
}

Violation Link::on_record(std::string_view plaintext, Seconds now) {
  ++commons_.counters_.records_received;
  Reader reader(plaintext);
  while (!reader.empty() && state_ != State::ended) {
    const std::uint8_t kind = reader.byte();
    const bool early =
        state_ == State::greeting && kind != number(FrameKind::greeting) && kind != number(FrameKind::end);
    const Violation wrong = early ? Violation::frame_early : on_frame(kind, reader, now);
    if (wrong != Violation::none) {
      return wrong;
    }
    if (reader.failed()) {
      return Violation::frame_cut;
    }
  }
  return Violation::none;
}

Violation Link::on_frame(std::uint8_t kind, Reader& reader, Seconds now) {
  const std::size_t lane = kind & kLaneBits;
  switch (static_cast<FrameKind>(kind >= number(FrameKind::data) ? kind & ~unsigned{kLaneBits} : kind)) {
    case FrameKind::awaited:
      report_now_ = true;
      [[fallthrough]];
    case FrameKind::data: {
      const std::string_view bytes = reader.take(reader.varint());
      return on_data(lane, bytes, now);
    }
    case FrameKind::report:
      return on_report(lane, reader);
    case FrameKind::greeting: {
      const std::string_view bytes = reader.take(reader.varint());
      return reader.failed() ? Violation::frame_cut : on_greeting(bytes, now);
    }
    case FrameKind::ping:
      pong_ = reader.varint();
      due_.pong = true;
      return Violation::none;
    case FrameKind::pong:
      liveness_.on_pong(reader.varint(), now);
      return Violation::none;
    case FrameKind::rekey:
      return reader.empty() && peer_->receive.rekey() ? Violation::none : Violation::rekey_misplaced;
    case FrameKind::leaving: {
      const Reason reason = reason_of(reader.byte());
      if (!leaving_) {
        begin_leaving(reason, now);
        observer_.on_leaving(*this, reason);
      }
      return Violation::none;
    }
    case FrameKind::drained:
      peer_drained_ = true;
      return Violation::none;
    case FrameKind::end:
      on_end(reason_of(reader.byte()));
      return Violation::none;
    default:
      if (kind < number(FrameKind::ignorable) || kind > kLastIgnorable) {
        return Violation::frame_unknown;
      }
      static_cast<void>(reader.take(reader.varint()));
      return Violation::none;
  }
}

Violation Link::on_greeting(std::string_view bytes, Seconds now) {
  Greeting greeting;
  if (state_ != State::greeting) {
    return Violation::frame_early;
  }
  if (!read_greeting(bytes, greeting)) {
    return Violation::greeting_broken;
  }
  if (!leads_) {
    if (!session_->is_newer(greeting)) {
      return Violation::none;  // the leading side has gone on to another link and is about to end this one
    }
    carry(*session_);
    session_->turn_ = greeting.turn;
  }
  std::array<std::uint64_t, kLanes> before;
  for (std::size_t lane = 0; lane < kLanes; ++lane) {
    before[lane] = session_->outgoing_[lane].acknowledged();
  }
  bool restarted = false;
  if (const Violation wrong = session_->resume(greeting, restarted); wrong != Violation::none) {
    return wrong;
  }
  state_ = State::open;
  due_.greeting = !leads_;
  if (leaving_) {
    due_.leaving = true;
    close_lanes();
  }
  liveness_.heard(now);
  used_at_ = now;
  ++commons_.counters_.links_opened;
  commons_.counters_.restarts_seen += restarted ? 1U : 0U;
  observer_.on_open(*this, restarted);
  for (std::size_t lane = 0; lane < kLanes && session_ != nullptr; ++lane) {
    if (session_->outgoing_[lane].acknowledged() != before[lane]) {
      observer_.on_acknowledged(*this, session_->acknowledged(static_cast<Lane>(lane)));
    }
  }
  return Violation::none;
}

Violation Link::on_data(std::size_t lane, std::string_view bytes, Seconds now) {
  std::string& later = later_[lane];
  if (const Violation wrong = session_->incoming_[lane].check_credit(later.size() + bytes.size());
      wrong != Violation::none) {
    return wrong;
  }
  if (!later.empty()) {
    later += bytes;
    return Violation::none;
  }
  return take_messages(lane, bytes, now);
}

// What waited since too much was unpacked.
Violation Link::catch_up(Seconds now) {
  behind_ = false;
  for (std::size_t lane = 0; lane < kLanes && session_ != nullptr; ++lane) {
    if (const std::string bytes = std::exchange(later_[lane], {}); !bytes.empty()) {
      if (const Violation wrong = take_messages(lane, bytes, now); wrong != Violation::none) {
        return wrong;
      }
    }
  }
  return Violation::none;
}

Violation Link::take_messages(std::size_t lane, std::string_view bytes, Seconds now) {
  IncomingLane& incoming = session_->incoming_[lane];
  if (!report_by_) {
    report_by_ = now + commons_.settings().acknowledge_within;
  }
  used_at_ = now;
  ReceivedMessage received;
  received.message.urgent = static_cast<Lane>(lane) == Lane::urgent;
  while (!bytes.empty()) {
    if (commons_.unpacked_ >= PayloadCodec::kMostUnpacked) {
      later_[lane] = bytes;
      behind_ = true;
      break;
    }
    IncomingLane::Body body{incoming.take_whole(bytes), {}, {}};
    Violation wrong = body.bytes.data() != nullptr ? Violation::none : incoming.next(bytes, body);
    if (wrong == Violation::none && body.bytes.data() == nullptr) {
      break;
    }
    if (wrong == Violation::none) {
      wrong = read_message(body.bytes, received);
    }
    if (wrong == Violation::none && received.unpacked_bytes) {
      wrong = commons_.codec_.unpack(received.message.payload, *received.unpacked_bytes, received.message.payload);
      unpacked_ += received.message.payload.size();
      commons_.unpacked_ += received.message.payload.size();
    }
    if (wrong != Violation::none) {
      return wrong;
    }
    received.message.tail = body.tail.owner != nullptr ? &body.tail : nullptr;
    ++commons_.counters_.messages_received;
    observer_.on_message(*this, received.message);
    if (session_ == nullptr) {
      break;  // the observer has ended the link
    }
  }
  return Violation::none;
}

Violation Link::on_report(std::size_t lane, Reader& reader) {
  OutgoingLane& outgoing = session_->outgoing_[lane];
  const std::uint64_t taken = reader.varint();
  const std::uint64_t allowed = reader.varint();
  if (const Violation wrong = outgoing.acknowledge(taken); wrong != Violation::none) {
    return wrong;
  }
  if (const Violation wrong = outgoing.allow(allowed); wrong != Violation::none) {
    return wrong;
  }
  if (taken > 0) {
    observer_.on_acknowledged(*this, session_->acknowledged(static_cast<Lane>(lane)));
  }
  return Violation::none;
}

void Link::on_end(Reason reason) {
  end(reason);
  due_.end = false;
  if (reason != Reason::leaving && reason != Reason::replaced) {
    error_ = Error{Errc::link_lost, "the peer ended the link: " + std::string(name_of(reason))};
  }
}

}  // namespace peercore::link
