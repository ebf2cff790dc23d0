// Two nodes must exchange messages securely over connections that may break or be replaced. A Link runs the protocol on
// one connection: a handshake, a hello from each side that says where to resume, then encrypted records that contain
// frames. It does no I/O: its owner passes in received bytes and the time, and writes what `output` returns.
//
// The Session outlives the link, and keeps unacknowledged messages in lanes: ordered streams, each with its own flow
// control. A `report` frame acknowledges a lane's data and grants credit for more. "Packed" means compressed.
//
// A small input can decompress to a large one, so decompression has backpressure. `context_.unpacked_` counts the
// decompressed bytes of all links, and `unpacked_` is this link's share, which `output` subtracts again. At the limit,
// the link sets `behind_` and keeps the remaining input. A later `receive` processes it in this order:
// 1. `deferred_[lane]`: a lane's data that has not been split into messages.
// 2. `deferred_frames_`: the rest of a decrypted record, starting at a compressed frame.
// 3. `deferred_input_`: the bytes after that record, still encrypted.

#include "peercore/link/link.hpp"

#include <algorithm>
#include <array>
#include <span>
#include <utility>

#include "peercore/base/assert.hpp"

namespace peercore::link {
namespace {

constexpr std::uint8_t kLastIgnorable = 0xBF;
constexpr std::size_t kLongRecord = kMaxPlaintext / 2;
// The frame kind and a two-byte size (128 bytes to 16 KB).
constexpr std::size_t kLongFrameHead = 1 + 2;

constexpr std::uint8_t number(FrameKind kind) noexcept { return static_cast<std::uint8_t>(kind); }

constexpr bool is_packed(std::uint8_t kind) noexcept {
  return kind >= number(FrameKind::packed) && kind < number(FrameKind::timed_pong);
}

Reason reason_of(std::uint8_t sent) noexcept {
  return sent <= static_cast<std::uint8_t>(Reason::released) ? static_cast<Reason>(sent) : Reason::leaving;
}

// Reserved for the frames that may follow the data in a record. A ping takes 1 + kMaxVarint bytes. The 8 covers leaving
// (2), drained (1), end (2) and rekey (1), with 2 bytes to spare.
constexpr std::size_t kTrailerBytes = 1 + kMaxVarint + 8;
using Microseconds = std::chrono::duration<double, std::micro>;
// How often a failed memory reservation is retried.
constexpr Seconds kMemoryRetry{0.02};

char* put_kind(char* at, FrameKind kind) noexcept {
  *at++ = static_cast<char>(kind);
  return at;
}

}  // namespace
std::string_view name_of(Reason reason) noexcept {
  switch (reason) {
    case Reason::leaving:
      return "leaving";
    case Reason::replaced:
      return "replaced";
    case Reason::refused:
      return "refused";
    case Reason::silent:
      return "silent";
    case Reason::protocol_error:
      return "protocol error";
    case Reason::internal_error:
      return "internal error";
    case Reason::released:
      return "released";
    case Reason::lost:
      return "lost";
  }
  return "unknown";
}

Link::Link(Context& context, Observer& observer, Options options, Seconds now)
    : context_(context),
      observer_(observer),
      handshake_(std::make_unique<crypto::LinkHandshake>(
          context.identity_, context.verifier_,
          crypto::LinkHandshake::Options{options.role, std::move(options.peer_id), std::nullopt})),
      writer_(context.buffers_),
      liveness_(context.settings().keep_alive, context.settings().answer_within, now),
      shaper_(context, [this] { observer_.on_turn(*this); }),
      began_at_(now),
      open_by_(now + context.settings().handshake_timeout),
      used_at_(now),
      keyed_at_(now) {
  std::string first;
  if (Result<void> started = handshake_->start(first); !started) {
    error_ = started.error();
    end(Reason::internal_error);
  } else if (!first.empty()) {
    writer_.write_unencrypted(first);
  }
}

Link::~Link() {
  end(Reason::lost);
  context_.unpacked_ -= unpacked_;
}

void Link::end(Reason reason) noexcept {
  if (state_ == State::ended) {
    return;
  }
  due_ = {};
  due_.end = peer_.has_value();
  state_ = State::ended;
  reason_ = reason;
  if (session_ != nullptr && session_->link_ == this) {
    session_->pause();
  }
  session_ = nullptr;
  behind_ = false;  // the peer resends what was not taken
  deferred_ = {};
  deferred_frames_.clear();
}

void Link::fail(Reason reason, Errc code, const char* what) {
  error_ = Error{code, what};
  end(reason);
}

void Link::fail(Violation violation) {
  ++context_.counters_.violations;
  ++context_.counters_.violations_by_kind[static_cast<std::size_t>(violation)];
  Session* const session = session_;
  fail(Reason::protocol_error, Errc::link_protocol, text_of(violation));
  if (session != nullptr) {
    session->forget_unfinished();  // it may never be completed
  }
}

// Starts a graceful close, or ends the link at once if `reason` needs no draining or the peer cannot have authenticated
// this node yet (`unknown`). A repeated call adds the messages queued since then to those that are drained.
//
// Once the peer has authenticated this node, it may replace its old link with this one. Outstanding data can then only
// be acknowledged here, so this link must open before it ends. In that case `on_hello` schedules the leaving frame.
void Link::leave(Reason reason, Seconds now) {
  const bool unknown = state_ == State::handshake && !handshake_->awaits_last();
  if (state_ == State::ended || unknown || !drains(reason)) {
    end(reason);
  } else if (leaving_ == Leaving::no) {
    due_.leaving = state_ == State::open;
    begin_leaving(reason, now);
    advance_leaving();
  } else {
    close_lanes();
  }
}

void Link::begin_leaving(Reason reason, Seconds now) noexcept {
  PEERCORE_ASSERT(state_ != State::ended && leaving_ == Leaving::no);
  leaving_ = Leaving::draining;
  reason_ = reason;
  leave_by_ = now + context_.settings().leave_within;
  open_by_ = std::min(open_by_, leave_by_);
  close_lanes();
}

void Link::close_lanes() noexcept {
  if (state_ != State::open) {
    return;
  }
  for (OutgoingLane& lane : session_->outgoing_) {
    lane.close();
  }
}

// Each side sends `drained` when all of its data is acknowledged. The link ends when both have.
void Link::advance_leaving() noexcept {
  if (state_ != State::open || leaving_ == Leaving::no) {
    return;
  }
  report_now_ = true;
  const auto drained = [](const OutgoingLane& lane) { return lane.drained(); };
  if (leaving_ == Leaving::draining && std::all_of(session_->outgoing_.begin(), session_->outgoing_.end(), drained)) {
    leaving_ = Leaving::drained;
    due_.drained = true;
  }
  // Pending control frames go first.
  if (leaving_ == Leaving::drained && peer_drained_ && !due_.drained && !due_.leaving) {
    end(reason_);
  }
}

Seconds Link::next_time() const noexcept {
  switch (state_) {
    case State::handshake:
    case State::hello:
      return open_by_;
    case State::ended:
      return Seconds::max();
    case State::open:
      break;
  }
  Seconds next = liveness_.next_time();
  if (leaving_ != Leaving::no) {
    next = std::min(next, leave_by_);
  }
  // While output is blocked, producing more is pointless.
  if (writer_.unsent().empty()) {
    next = std::min({next, report_by_.value_or(next), memory_at_.value_or(next), shaper_.next_time()});
  }
  return next;
}

Result<void> Link::on_time(Seconds now) {
  if (state_ == State::ended) {
    return {};
  }
  if (state_ != State::open) {
    if (now >= open_by_) {
      ++context_.counters_.handshakes_failed;
      fail(Reason::silent, Errc::link_handshake, "the peer did not finish the handshake in time");
    }
  } else if (leaving_ != Leaving::no && now >= leave_by_) {
    end(reason_);
  } else {
    liveness_.on_time(now);
    if (liveness_.is_silent(now)) {
      ++context_.counters_.peers_silent;
      fail(Reason::silent, Errc::link_lost, "the peer did not respond to a keep-alive ping");
    }
  }
  return error_ ? Result<void>(*error_) : Result<void>();
}

// ---- Input

Result<void> Link::receive(std::string_view bytes, Seconds now) {
  if (state_ == State::ended) {
    return {};
  }
  context_.counters_.validated += liveness_.is_probing() ? 1U : 0U;
  liveness_.on_received(now);
  context_.counters_.bytes_received += bytes.size();
  if (state_ == State::open) {
    session_->traffic_.received += bytes.size();
  }
  if (state_ == State::handshake) {
    continue_handshake(bytes, now);
  }
  if (behind_) {
    if (const Violation violation = catch_up(now); violation != Violation::none) {
      fail(violation);
    }
  }
  std::string resumed;
  if (!deferred_input_.empty()) {
    bytes = resumed = std::exchange(deferred_input_, {}).append(bytes);
  }
  while (!bytes.empty() && state_ != State::ended && state_ != State::handshake) {
    if (!deferred_frames_.empty()) {
      deferred_input_ = bytes;
      break;
    }
    RecordReader::Sealed sealed;
    Violation violation = reader_.next(bytes, sealed);
    if (violation == Violation::none && !sealed.bytes.empty()) {
      violation = open_record(sealed.bytes, now);
    }
    if (violation != Violation::none) {
      fail(violation);
    }
  }
  advance_leaving();
  return error_ ? Result<void>(*error_) : Result<void>();
}

void Link::continue_handshake(std::string_view& bytes, Seconds now) {
  std::string response;
  const Result<std::size_t> taken = handshake_->receive(bytes, response);
  if (!taken) {
    ++context_.counters_.handshakes_failed;
    error_ = taken.error();
    end(Reason::protocol_error);
    return;
  }
  bytes.remove_prefix(taken.value());
  if (!response.empty()) {
    writer_.write_unencrypted(response);
  }
  if (handshake_->finished()) {
    peer_ = handshake_->take_peer();
    handshake_.reset();
    shaper_.path().on_handshake(now - began_at_, now);
    on_peer_known();
  } else if (!response.empty()) {
    // The peer will answer this handshake message, so the first round-trip time is measured from here.
    began_at_ = now;
  }
}

// Simultaneous dials give two links. The node with the smaller key leads: it sends its hello first, and the link of its
// latest hello carries the session.
void Link::on_peer_known() {
  PEERCORE_ASSERT(state_ == State::handshake && session_ == nullptr);
  if ((peer_->features & kFeatures) != kFeatures) {
    ++context_.counters_.handshakes_failed;
    fail(Reason::protocol_error, Errc::link_handshake, "the peer runs a release of peercore before 0.6.0: upgrade it");
    return;
  }
  state_ = State::hello;
  leads_ = context_.identity_.public_key() < peer_->public_key;
  session_ = observer_.on_peer(*this, *peer_);
  if (session_ == nullptr) {
    end(Reason::refused);
  } else if (leads_) {
    // `turn_` numbers the leader's hellos, so that the peer can ignore an older one that arrives late on another link.
    ++session_->turn_;
    carry(*session_);
    due_.hello = true;
  }
}

// Makes this the session's link, and ends the previous one.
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
  ++context_.counters_.records_received;
  if (sealed.size() >= kLongRecord && state_ == State::open) {
    for (std::size_t lane = 0; lane < session_->used_lanes(); ++lane) {
      if (const std::span<char> room = session_->incoming_[lane].room(); room.size() >= sealed.size()) {
        return open_in_place(sealed, lane, room.data(), now);
      }
    }
  }
  const Result<std::size_t> size = peer_->receive.open(sealed, context_.opened_.data());
  return size ? on_record({context_.opened_.data(), size.value()}, now) : Violation::record_forged;
}

// During a large message, a long record is nearly always one data frame of it. So it is decrypted straight into the
// message's buffer, and copied back only if that guess was wrong.
Violation Link::open_in_place(std::string_view sealed, std::size_t lane, char* place, Seconds now) {
  char* const opened = context_.opened_.data();
  const Result<std::size_t> size = peer_->receive.open(sealed, {opened, kLongFrameHead}, place);
  if (!size) {
    return Violation::record_forged;
  }
  const std::string_view rest(place, size.value() - kLongFrameHead);
  Reader head({opened, kLongFrameHead});
  if (head.byte() == first_byte(FrameKind::data, lane) && head.varint() == rest.size() && !head.failed()) {
    return on_data(lane, rest, now);
  }
  rest.copy(opened + kLongFrameHead, rest.size());
  return on_record({opened, size.value()}, now);
}

Violation Link::on_record(std::string_view plaintext, Seconds now) {
  Reader reader(plaintext);
  while (!reader.empty() && state_ != State::ended) {
    const std::string_view frames = reader.rest();
    const std::uint8_t kind = reader.byte();
    if (is_packed(kind) && context_.unpacked_ >= PayloadCodec::kMaxUnpacked) {
      deferred_frames_ = frames;
      behind_ = true;
      break;
    }
    const bool early = state_ == State::hello && kind != number(FrameKind::hello) && kind != number(FrameKind::end);
    const Violation violation = early ? Violation::frame_early : on_frame(kind, reader, now);
    if (violation != Violation::none) {
      return violation;
    }
    if (reader.failed()) {
      return Violation::frame_cut;
    }
  }
  return Violation::none;
}

Violation Link::on_frame(std::uint8_t kind, Reader& reader, Seconds now) {
  const auto [basic_kind, lane] = read_first_byte(kind);
  switch (basic_kind) {
    case FrameKind::awaited:
      report_now_ = true;
      [[fallthrough]];
    case FrameKind::data: {
      const std::string_view bytes = reader.take(reader.varint());
      return on_data(lane, bytes, now);
    }
    case FrameKind::report:
      return on_report(lane, reader);
    case FrameKind::hello: {
      const std::string_view bytes = reader.take(reader.varint());
      return reader.failed() ? Violation::frame_cut : on_hello(bytes, now);
    }
    case FrameKind::ping:
      pong_ = reader.varint();
      pinged_at_ = now;
      due_.pong = true;
      return Violation::none;
    case FrameKind::pong:
      on_pong(reader.varint(), std::nullopt, now);
      return Violation::none;
    case FrameKind::timed_pong: {
      const std::uint64_t ping = reader.varint();
      on_pong(ping, Microseconds{static_cast<double>(reader.varint())}, now);
      return Violation::none;
    }
    case FrameKind::rekey:
      return reader.empty() && peer_->receive.rekey() ? Violation::none : Violation::rekey_misplaced;
    case FrameKind::leaving: {
      const Reason reason = reason_of(reader.byte());
      if (leaving_ == Leaving::no) {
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
        return is_packed(kind) ? on_packed(static_cast<Packing>(kind - number(FrameKind::packed)), reader, now)
                               : Violation::frame_unknown;
      }
      static_cast<void>(reader.take(reader.varint()));
      return Violation::none;
  }
}

Violation Link::on_packed(Packing packing, Reader& reader, Seconds now) {
  const auto [kind, lane] = read_first_byte(reader.byte());
  const std::string_view packed = reader.take(reader.varint());
  if (reader.failed()) {
    return Violation::frame_cut;
  }
  if (kind != FrameKind::data && kind != FrameKind::awaited) {
    return Violation::frame_unknown;
  }
  if (packing == Packing::fresh) {
    message_history_.clear();
  }
  const std::string_view bytes =
      context_.codec_.unpack_frame(packed, packing == Packing::shared ? shared_history_ : message_history_);
  if (bytes.empty()) {
    return Violation::payload_broken;
  }
  report_now_ = report_now_ || kind == FrameKind::awaited;
  const Violation violation = on_data(lane, bytes, now);
  unpacked_ += bytes.size();
  context_.unpacked_ += bytes.size();
  return violation;
}

void Link::on_pong(std::uint64_t number, std::optional<Seconds> arrived_at, Seconds now) noexcept {
  liveness_.on_pong(number, now);
  shaper_.path().on_response(number, arrived_at, now);
}

Violation Link::on_hello(std::string_view bytes, Seconds now) {
  Hello hello;
  if (state_ != State::hello) {
    return Violation::frame_early;
  }
  if (!read_hello(bytes, hello)) {
    return Violation::hello_invalid;
  }
  if (!leads_) {
    if (!session_->is_newer(hello)) {
      return Violation::none;  // the leader has moved to another link and will end this one
    }
    if (session_->has_missed_messages(hello)) {
      return Violation::hello_invalid;  // before it costs the working link its session
    }
    carry(*session_);
    session_->turn_ = hello.turn;
  }
  std::array<std::uint64_t, kLanes> before;
  for (std::size_t lane = 0; lane < kLanes; ++lane) {
    before[lane] = session_->outgoing_[lane].acknowledged();
  }
  bool restarted = false;
  if (const Violation violation = session_->resume(hello, restarted); violation != Violation::none) {
    return violation;
  }
  state_ = State::open;
  due_.hello = !leads_;
  if (leaving_ != Leaving::no) {
    due_.leaving = true;
    close_lanes();
  }
  liveness_.on_received(now);
  used_at_ = now;
  ++context_.counters_.links_opened;
  context_.counters_.restarts_seen += restarted ? 1U : 0U;
  observer_.on_open(*this, restarted);
  for (std::size_t lane = 0; lane < kLanes && session_ != nullptr; ++lane) {
    if (session_->outgoing_[lane].acknowledged() != before[lane]) {
      observer_.on_acknowledged(*this, session_->acknowledged(static_cast<Lane>(lane)));
    }
  }
  return Violation::none;
}

Violation Link::on_data(std::size_t lane, std::string_view bytes, Seconds now) {
  PEERCORE_ASSERT(state_ == State::open && session_->link_ == this && lane < kLanes);
  session_->uses_all_lanes_ = session_->uses_all_lanes_ || lane >= kBasicLanes;
  std::string& later = deferred_[lane];
  if (const Violation violation = session_->incoming_[lane].check_credit(later.size() + bytes.size());
      violation != Violation::none) {
    return violation;
  }
  if (!later.empty()) {
    later += bytes;
    return Violation::none;
  }
  return deliver_messages(lane, bytes, now);
}

// Processes the input that the decompression limit deferred.
Violation Link::catch_up(Seconds now) {
  behind_ = false;
  for (std::size_t lane = 0; lane < kLanes && session_ != nullptr; ++lane) {
    if (const std::string bytes = std::exchange(deferred_[lane], {}); !bytes.empty()) {
      if (const Violation violation = deliver_messages(lane, bytes, now); violation != Violation::none) {
        return violation;
      }
    }
  }
  return on_record(std::exchange(deferred_frames_, {}), now);
}

Violation Link::deliver_messages(std::size_t lane, std::string_view bytes, Seconds now) {
  IncomingLane& incoming = session_->incoming_[lane];
  if (!report_by_) {
    report_by_ = now + context_.settings().acknowledge_within;
  }
  used_at_ = now;
  ReceivedMessage received;
  received.message.priority = priority_of(static_cast<Lane>(lane));
  while (!bytes.empty()) {
    if (context_.unpacked_ >= PayloadCodec::kMaxUnpacked) {
      deferred_[lane] = bytes;
      behind_ = true;
      break;
    }
    IncomingLane::Body body{incoming.take_whole(bytes), {}, {}};
    Violation violation = body.bytes.data() != nullptr ? Violation::none : incoming.next(bytes, body);
    if (violation == Violation::none && body.bytes.data() == nullptr) {
      break;
    }
    if (violation == Violation::none) {
      violation = read_message(body.bytes, received);
    }
    if (violation == Violation::none && received.unpacked_bytes) {
      violation = context_.codec_.unpack(received.message.payload, *received.unpacked_bytes, received.message.payload);
      unpacked_ += received.message.payload.size();
      context_.unpacked_ += received.message.payload.size();
    }
    if (violation != Violation::none) {
      return violation;
    }
    received.message.tail = body.tail.owner != nullptr ? &body.tail : nullptr;
    ++context_.counters_.messages_received;
    observer_.on_message(*this, received.message);
    if (session_ == nullptr) {
      break;  // the observer has ended the link
    }
  }
  return Violation::none;
}

Violation Link::on_report(std::size_t lane, Reader& reader) {
  PEERCORE_ASSERT(state_ == State::open && lane < kLanes);
  OutgoingLane& outgoing = session_->outgoing_[lane];
  const std::uint64_t taken = reader.varint();
  const std::uint64_t allowed = reader.varint();
  if (const Violation violation = outgoing.acknowledge(taken); violation != Violation::none) {
    return violation;
  }
  if (const Violation violation = outgoing.allow(allowed); violation != Violation::none) {
    return violation;
  }
  if (taken > 0) {
    observer_.on_acknowledged(*this, session_->acknowledged(static_cast<Lane>(lane)));
  }
  return Violation::none;
}

void Link::on_end(Reason reason) {
  if (reason == Reason::protocol_error && state_ == State::hello && session_ != nullptr) {
    // The peer rejected our hello, and would reject the same resume positions on every new link. Overwrite our record
    // of its session id, so that the next link treats it as restarted. Our own id serves as a value that cannot match
    // the peer's. Zeros would mean a first contact, for which no restart is reported.
    session_->peer_ = session_->id();
  }
  end(reason);
  due_.end = false;
  if (!drains(reason) && reason != Reason::replaced) {
    error_ = Error{Errc::link_lost, "the peer ended the link: " + std::string(name_of(reason))};
  }
}

// ---- Output

std::string_view Link::output(Seconds now) {
  PEERCORE_ASSERT(unpacked_ <= context_.unpacked_ && (state_ != State::ended || session_ == nullptr));
  context_.unpacked_ -= std::exchange(unpacked_, 0);
  if (peer_ && writer_.unsent().empty()) {
    advance_leaving();  // the last waiting message may have been cancelled
    while (write_record(now)) {
    }
  }
  if (writer_.unsent().empty()) {
    // Return the buffer to the pool: `write_record` takes one even when there is nothing to write.
    writer_.sent(0);
  }
  return writer_.unsent();
}

void Link::sent(std::size_t bytes) {
  context_.counters_.bytes_sent += bytes;
  writer_.sent(bytes);
}

std::optional<std::size_t> Link::output_into(std::span<char> room, Seconds now) {
  if (room.size() < kMaxRecord || !writer_.unsent().empty()) {
    return std::nullopt;
  }
  shaper_.set_local();
  writer_.divert(room);
  try {
    static_cast<void>(output(now));
  } catch (...) {  // `room` is valid only during the call, and lost records cannot be recreated
    static_cast<void>(writer_.end_diversion());
    fail(Reason::internal_error, Errc::link_lost, "out of memory while writing a record");
    throw;
  }
  const std::size_t bytes = writer_.end_diversion();
  context_.counters_.bytes_sent += bytes;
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
  char* at = write_first(begin);
  bool data_goes = false;
  if (state_ == State::open) {
    data_goes = shaper_.begin_record(*session_, now);
    at = data_goes ? at : write_ping(at, now);
    at = write_reports(at, data_goes || at != begin, now);
    if (data_goes) {
      at = shaper_.write(*session_, writer_, {begin, at, begin + kMaxPlaintext - kTrailerBytes}, now);
      at = write_ping(at, now);
      used_at_ = now;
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
  PEERCORE_ASSERT(size <= kMaxPlaintext);
  Result<void> done = writer_.seal(size, peer_->send);
  if (done && rekey) {
    done = peer_->send.rekey();
    keyed_at_ = now;
    keyed_records_ = keyed_bytes_ = 0;
    ++context_.counters_.rekeys;
  }
  if (!done) {
    error_ = done.error();
    end(Reason::internal_error);
    due_.end = false;
    return false;
  }
  if (state_ == State::open) {
    shaper_.end_record(*session_, size, data_goes, now);
  }
  ++keyed_records_;
  keyed_bytes_ += size;
  ++context_.counters_.records_sent;
  advance_leaving();
  return true;
}

bool Link::rekey_due(Seconds now) const noexcept {
  const Settings& settings = context_.settings();
  return keyed_bytes_ >= settings.rekey_bytes || keyed_records_ >= settings.rekey_records ||
         now >= keyed_at_ + settings.rekey_after;
}

char* Link::write_first(char* at) noexcept {
  if (due_.hello) {
    std::array<char, Hello::kMaxBytes> bytes;
    const auto size = static_cast<std::size_t>(write_hello(session_->make_hello(), bytes.data()) - bytes.data());
    at = put_varint(put_kind(at, FrameKind::hello), size);
    at = std::copy_n(bytes.data(), size, at);
    due_.hello = false;
  }
  if (std::exchange(due_.pong, false)) {
    at = put_varint(put_kind(at, FrameKind::timed_pong), pong_);
    // The ping's arrival time. `began_at_` is constant after the handshake, and serves as the origin.
    at = put_varint(at, static_cast<std::uint64_t>(Microseconds(pinged_at_ - began_at_).count()));
  }
  return at;
}

// After the data, whose arrival the pong confirms.
char* Link::write_ping(char* at, Seconds now) {
  if (!shaper_.take_probe() && !liveness_.ping_due()) {
    return at;
  }
  const std::uint64_t ping = liveness_.ping_due() ? liveness_.ping(now) : liveness_.next_number();
  shaper_.path().on_probe(ping, now);
  return put_varint(put_kind(at, FrameKind::ping), ping);
}

// Acknowledgements are delayed briefly, to ride along with other frames.
char* Link::write_reports(char* at, bool others_go, Seconds now) {
  const bool all = others_go || report_now_ || (report_by_ && now >= *report_by_);
  memory_at_.reset();
  for (std::size_t lane = 0; lane < session_->used_lanes(); ++lane) {
    IncomingLane& incoming = session_->incoming_[lane];
    if (incoming.is_urgent() || (all && incoming.has_unreported())) {
      const IncomingLane::Report report = incoming.report();
      *at++ = static_cast<char>(first_byte(FrameKind::report, lane));
      at = put_varint(put_varint(at, report.taken), report.allowed);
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
