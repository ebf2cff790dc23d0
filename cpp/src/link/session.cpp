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

Session::Session(Commons& commons, const SessionId& id)
    : commons_(commons),
      id_(id),
      outgoing_{OutgoingLane(commons.blocks_), OutgoingLane(commons.blocks_), OutgoingLane(commons.blocks_),
                OutgoingLane(commons.blocks_)},
      incoming_{IncomingLane(Lane::small, commons.settings().window_bytes, commons.unfinished_),
                IncomingLane(Lane::large, commons.settings().window_bytes, commons.unfinished_, commons.landing_),
                IncomingLane(Lane::huge, commons.settings().window_bytes, commons.unfinished_, commons.landing_),
                IncomingLane(Lane::urgent, commons.settings().window_bytes, commons.unfinished_)} {}

void Session::renew(const SessionId& id) noexcept {
  id_ = id;
  for (OutgoingLane& lane : outgoing_) {
    lane.restart();
  }
}

Result<Place> Session::send(const Message& message, const SendOptions& options) {
  if (message.type.size() > kMaxTypeBytes) {
    return Error{Errc::invalid_argument, "the type of a message is longer than 255 bytes"};
  }
  const std::size_t payload_bytes = message.payload_bytes();
  if (payload_bytes > kMaxPayloadBytes) {
    return Error{Errc::link_too_large, "a message of more than 64 MB: send it in parts"};
  }
  const bool urgent = payload_bytes <= kMostUrgent && (message.urgent || is_held_up(message, payload_bytes));
  if (!can_take(payload_bytes, urgent)) {
    return Errc::link_queue_full;
  }
  const std::size_t compress_from = commons_.settings().compress_from;
  if (compress_from != 0 && payload_bytes >= compress_from && !message.encrypted && message.tail == nullptr) {
    if (const auto packed = commons_.codec_.pack(message.payload)) {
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
  ++commons_.counters_.messages_sent;
  return Place{lane, outgoing_[static_cast<std::size_t>(lane)].push(head, options.awaited), head.body_bytes(), id_};
}

void Session::withdraw(const Place& place) {
  if (place.session == id_) {
    outgoing_[static_cast<std::size_t>(place.lane)].withdraw(place);
  }
}

bool Session::has_left(const Place& place) const noexcept {
  const OutgoingLane& lane = outgoing_[static_cast<std::size_t>(place.lane)];
  return place.session == id_ && place.end <= (link_ != nullptr ? lane.sent() : lane.acknowledged());
}

// The peer may accept only urgent messages until its handlers have this answer: then it goes in the urgent lane.
bool Session::is_held_up(const Message& message, std::size_t payload_bytes) const noexcept {
  const bool answers = message.kind == MessageKind::reply || message.kind == MessageKind::failure;
  return answers && link_ != nullptr && !outgoing_[static_cast<std::size_t>(Lane::small)].allows(payload_bytes);
}

bool Session::can_take(std::size_t payload_bytes, bool urgent) const noexcept {
  const std::size_t ahead = outgoing_[static_cast<std::size_t>(Lane::urgent)].waiting();
  const std::size_t waiting = urgent ? ahead : waiting_bytes() - ahead;
  return waiting == 0 || waiting + payload_bytes <= commons_.settings().max_queue_bytes;
}

std::size_t Session::waiting_bytes() const noexcept {
  return outgoing_[0].waiting() + outgoing_[1].waiting() + outgoing_[2].waiting() + outgoing_[3].waiting();
}

bool Session::is_better_sent_later() const noexcept {
  constexpr std::size_t kWorthARecord = std::size_t{8} << 10U;
  const std::size_t unsent =
      outgoing_[0].unsent() + outgoing_[1].unsent() + outgoing_[2].unsent() + outgoing_[3].unsent();
  return unsent < kWorthARecord && waiting_bytes() > unsent;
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

Greeting Session::greet() noexcept {
  Greeting greeting;
  greeting.session = id_;
  greeting.known = peer_;
  greeting.turn = turn_;
  for (std::size_t lane = 0; lane < kLanes; ++lane) {
    IncomingLane& incoming = incoming_[lane];
    greeting.lanes[lane] = {outgoing_[lane].acknowledged(), incoming.taken(), incoming.received(), incoming.offer()};
  }
  return greeting;
}

bool Session::is_newer(const Greeting& greeting) const noexcept {
  return greeting.session != peer_ || greeting.turn > turn_;
}

Violation Session::resume(const Greeting& greeting, bool& restarted) noexcept {
  const bool same = greeting.session == peer_;
  const bool known = greeting.known == id_;
  restarted = !same && peer_ != SessionId{};
  for (std::size_t lane = 0; lane < kLanes; ++lane) {
    const Greeting::LaneState& theirs = greeting.lanes[lane];
    OutgoingLane& outgoing = outgoing_[lane];
    const std::uint64_t taken = known ? theirs.taken : outgoing.acknowledged();
    const std::uint64_t received = known ? theirs.received : taken;
    if (const Violation wrong = outgoing.resume(taken, received, theirs.window); wrong != Violation::none) {
      return wrong;
    }
    if (const Violation wrong = incoming_[lane].resume(theirs.first, same); wrong != Violation::none) {
      return wrong;
    }
  }
  peer_ = greeting.session;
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
