#include "peercore/link/session.hpp"

#include <cstring>
#include <utility>

#include "peercore/crypto/random.hpp"

namespace peercore::link {
namespace {

Lane lane_for(std::size_t message_bytes, bool urgent) noexcept {
  if (message_bytes <= kSmallMessage) {
    return urgent ? Lane::urgent : Lane::small;
  }
  return message_bytes <= kLargeMessage ? Lane::large : Lane::huge;
}

}  // namespace

Session::Session(Context& context, const SessionId& id)
    : context_(context),
      id_(id),
      outgoing_{OutgoingLane(context.blocks_), OutgoingLane(context.blocks_), OutgoingLane(context.blocks_),
                OutgoingLane(context.blocks_)},
      incoming_{
          IncomingLane(Lane::small, context.settings().window_bytes, context.unfinished_),
          IncomingLane(Lane::large, context.settings().window_bytes, context.unfinished_, context.tail_allocator_),
          IncomingLane(Lane::huge, context.settings().window_bytes, context.unfinished_, context.tail_allocator_),
          IncomingLane(Lane::urgent, context.settings().window_bytes, context.unfinished_)} {}

void Session::renew(const SessionId& id) noexcept {
  id_ = id;
  for (OutgoingLane& lane : outgoing_) {
    lane.restart();
  }
}

Result<Place> Session::send(const Message& message, const SendOptions& options) {
  if (message.type.size() > kMaxTypeBytes) {
    return Error{Errc::invalid_argument,
                 "the message type has " + std::to_string(message.type.size()) + " bytes; the maximum is 255"};
  }
  const std::size_t payload_bytes = message.payload_bytes();
  if (payload_bytes > kMaxPayloadBytes) {
    return Error{Errc::link_too_large, "the payload has " + std::to_string(payload_bytes) +
                                           " bytes; the maximum is 64 MB, so send it in parts"};
  }
  const bool urgent = payload_bytes <= kMaxUrgent && (message.urgent || needs_urgent_lane(message, payload_bytes));
  if (!can_take(payload_bytes, urgent)) {
    return Errc::link_queue_full;
  }
  const std::size_t compress_from = context_.settings().compress_from;
  if (compress_from != 0 && payload_bytes >= compress_from && !message.encrypted && message.tail == nullptr) {
    if (const auto packed = context_.codec_.pack(message.payload)) {
      Message smaller = message;
      smaller.payload = *packed;
      return enqueue(MessageHead(smaller, payload_bytes), urgent, options);
    }
  }
  return enqueue(MessageHead(message, std::nullopt), urgent, options);
}

Result<Place> Session::enqueue(const MessageHead& head, bool urgent, const SendOptions& options) {
  const Lane lane = options.lane.value_or(lane_for(head.message_bytes(), urgent));
  if (takes_small_only(lane) && head.message_bytes() > kSmallMessage) {
    return Error{Errc::invalid_argument, "the lane for small messages takes 64 KB at most"};
  }
  ++context_.counters_.messages_sent;
  return Place{lane, outgoing_[static_cast<std::size_t>(lane)].push(head, options.awaited), head.body_bytes(), id_};
}

void Session::withdraw(const Place& place) {
  if (place.session == id_) {
    outgoing_[static_cast<std::size_t>(place.lane)].withdraw(place);
  }
}

bool Session::was_transmitted(const Place& place) const noexcept {
  const OutgoingLane& lane = outgoing_[static_cast<std::size_t>(place.lane)];
  return place.session == id_ && place.end <= (link_ != nullptr ? lane.sent() : lane.acknowledged());
}

// Under backpressure the peer may accept only urgent messages until its handlers get this response.
bool Session::needs_urgent_lane(const Message& message, std::size_t payload_bytes) const noexcept {
  const bool is_response = message.kind == MessageKind::reply || message.kind == MessageKind::failure;
  return is_response && link_ != nullptr && !outgoing_[static_cast<std::size_t>(Lane::small)].allows(payload_bytes);
}

bool Session::can_take(std::size_t payload_bytes, bool urgent) const noexcept {
  const std::size_t ahead = outgoing_[static_cast<std::size_t>(Lane::urgent)].waiting();
  const std::size_t waiting = urgent ? ahead : waiting_bytes() - ahead;
  return waiting == 0 || waiting + payload_bytes <= context_.settings().max_queue_bytes;
}

std::size_t Session::waiting_bytes() const noexcept {
  return outgoing_[0].waiting() + outgoing_[1].waiting() + outgoing_[2].waiting() + outgoing_[3].waiting();
}

bool Session::should_coalesce() const noexcept {
  constexpr std::size_t kMinRecordBytes = std::size_t{8} << 10U;
  const std::size_t unsent =
      outgoing_[0].unsent() + outgoing_[1].unsent() + outgoing_[2].unsent() + outgoing_[3].unsent();
  return unsent < kMinRecordBytes && waiting_bytes() > unsent;
}

Place Session::acknowledged(Lane lane) const noexcept {
  return {lane, outgoing_[static_cast<std::size_t>(lane)].acknowledged()};
}

void Session::hold(Hold what) noexcept {
  for (std::size_t lane = 0; lane < kLanes; ++lane) {
    incoming_[lane].hold(what == Hold::all ||
                         (what == Hold::all_but_urgent && static_cast<Lane>(lane) != Lane::urgent));
  }
}

void Session::forget_unfinished() noexcept {
  if (link_ == nullptr) {
    for (IncomingLane& lane : incoming_) {
      lane.forget_unfinished();
    }
  }
}

Hello Session::make_hello() noexcept {
  Hello hello;
  hello.session = id_;
  hello.known = peer_;
  hello.turn = turn_;
  for (std::size_t lane = 0; lane < kLanes; ++lane) {
    IncomingLane& incoming = incoming_[lane];
    hello.lanes[lane] = {outgoing_[lane].acknowledged(), incoming.taken(), incoming.received(), incoming.offer()};
  }
  return hello;
}

bool Session::is_newer(const Hello& hello) const noexcept { return hello.session != peer_ || hello.turn > turn_; }

Violation Session::resume(const Hello& hello, bool& restarted) noexcept {
  const bool same = hello.session == peer_;
  const bool known = hello.known == id_;
  restarted = !same && peer_ != SessionId{};
  for (std::size_t lane = 0; lane < kLanes; ++lane) {
    const Hello::LaneState& theirs = hello.lanes[lane];
    OutgoingLane& outgoing = outgoing_[lane];
    const std::uint64_t taken = known ? theirs.taken : outgoing.acknowledged();
    const std::uint64_t received = known ? theirs.received : taken;
    if (const Violation violation = outgoing.resume(taken, received, theirs.window); violation != Violation::none) {
      return violation;
    }
    if (const Violation violation = incoming_[lane].resume(theirs.first, same); violation != Violation::none) {
      return violation;
    }
  }
  peer_ = hello.session;
  return Violation::none;
}

void Session::pause() noexcept {
  link_ = nullptr;
  for (OutgoingLane& lane : outgoing_) {
    lane.stop();
  }
  for (IncomingLane& lane : incoming_) {
    lane.stop();
  }
}

Result<SessionId> draw_session_id() {
  const Result<crypto::HashKey> drawn = crypto::random_hash_key();
  if (!drawn) {
    return drawn.error();
  }
  SessionId id;
  static_assert(sizeof(crypto::HashKey) == sizeof(SessionId));
  std::memcpy(id.data(), &drawn.value(), id.size());
  return id;
}

}  // namespace peercore::link
