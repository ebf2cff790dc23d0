#include "peercore/link/session.hpp"

#include <algorithm>
#include <cstring>
#include <utility>

#include "peercore/crypto/random.hpp"

namespace peercore::link {
namespace {

// Larger messages have enough to refer to in themselves.
constexpr std::size_t kMaxShared = std::size_t{16} << 10U;
// A queue has a backlog from this fraction of its limit on.
constexpr std::size_t kBacklogDivisor = 16;

bool is_response(const Message& message) noexcept {
  return message.kind == MessageKind::reply || message.kind == MessageKind::failure;
}

// Lanes cannot be moved, so they are made in place.
template <class Make, std::size_t... Index>
auto make_lanes(Make make, std::index_sequence<Index...> /*lanes*/) {
  return std::array<decltype(make(Lane{})), kLanes>{make(static_cast<Lane>(Index))...};
}

}  // namespace

Session::Session(Context& context, const SessionId& id)
    : context_(context),
      id_(id),
      outgoing_(make_lanes([&](Lane) { return OutgoingLane(context.blocks_); }, std::make_index_sequence<kLanes>())),
      incoming_(make_lanes(
          [&](Lane lane) {
            return IncomingLane(lane, context.settings().window_bytes, context.unfinished_,
                                takes_small_only(lane) ? nullptr : context.tail_allocator_);
          },
          std::make_index_sequence<kLanes>())) {}

void Session::renew(const SessionId& id) noexcept {
  id_ = id;
  last_message_end_ = {};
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
                                           " bytes; the maximum is 64 MiB, so send it in parts"};
  }
  const Priority priority = needs_urgent_lane(message, payload_bytes) ? Priority::critical : message.priority;
  if (!can_take(payload_bytes, priority)) {
    return Errc::link_queue_full;
  }
  const Compress compress = compression_of(message);
  if (compress != Compress::never && message.tail == nullptr && packs_early(message, priority)) [[unlikely]] {
    if (const auto packed = context_.codec_.pack(message.payload)) {
      Message smaller = message;
      smaller.payload = *packed;
      traffic_.saved += static_cast<std::int64_t>(payload_bytes - packed->size());
      return enqueue(MessageHead(smaller, payload_bytes), priority, options, Compress::never);
    }
  }
  return enqueue(MessageHead(message, std::nullopt), priority, options, compress);
}

Compress Session::compression_of(const Message& message) const noexcept {
  const Settings& settings = context_.settings();
  if (!message.compress || settings.compress_from == 0 || (message.request_id & kUncompressedResponse) != 0) {
    return Compress::never;
  }
  if (settings.shared_compression && message.payload_bytes() <= kMaxShared) {
    return Compress::shared;
  }
  return message.payload_bytes() >= settings.compress_from ? Compress::alone : Compress::never;
}

bool Session::packs_early(const Message& message, Priority priority) const noexcept {
  const Settings& settings = context_.settings();
  const std::size_t size = message.payload.size();
  return !(settings.senders_wait && message.sender_waits) && size >= settings.compress_from &&
         queued_bytes(priority) + size > settings.max_queue_bytes / kBacklogDivisor;
}

Lane Session::lane_for(std::size_t message_bytes, Priority priority) const noexcept {
  const LaneRange lanes = lanes_of(priority);
  const std::size_t size_class = message_bytes <= kSmallMessage ? 0 : message_bytes <= kLargeMessage ? 1 : 2;
  return static_cast<Lane>(lanes.first + std::min(size_class, lanes.count - 1));
}

Result<Place> Session::enqueue(const MessageHead& head, Priority priority, const SendOptions& options,
                               Compress compress) {
  const Lane lane = options.lane.value_or(lane_for(head.message_bytes(), priority));
  if (head.message_bytes() > kSmallMessage && takes_small_only(lane)) {
    return Error{Errc::invalid_argument, "the lane for small messages takes 64 KB at most"};
  }
  const auto index = static_cast<std::size_t>(lane);
  uses_all_lanes_ = uses_all_lanes_ || index >= kBasicLanes;
  ++context_.counters_.messages_sent;
  const std::uint64_t end = outgoing_[index].push(head, options.awaited, compress);
  if (!is_response(head.message())) {
    last_message_end_[index] = end;
  }
  return Place{lane, end, head.body_bytes(), id_};
}

bool Session::cancel(const Place& place) {
  return place.session == id_ && outgoing_[static_cast<std::size_t>(place.lane)].cancel(place);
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
  return is_response(message) && link_ != nullptr && payload_bytes <= kMaxUrgent &&
         !outgoing_[static_cast<std::size_t>(lane_for(0, message.priority))].allows(payload_bytes);
}

std::size_t Session::queued_bytes(Priority priority) const noexcept {
  const LaneRange lanes = lanes_of(priority);
  std::size_t waiting = 0;
  for (std::size_t lane = lanes.first; lane < lanes.first + lanes.count; ++lane) {
    waiting += outgoing_[lane].waiting();
  }
  return waiting;
}

bool Session::can_take(std::size_t payload_bytes, Priority priority) const noexcept {
  const std::size_t waiting = queued_bytes(priority);
  return waiting == 0 || waiting + payload_bytes <= context_.settings().max_queue_bytes;
}

std::size_t Session::waiting_bytes() const noexcept {
  std::size_t bytes = 0;
  for (std::size_t lane = 0; lane < used_lanes(); ++lane) {
    bytes += outgoing_[lane].waiting();
  }
  return bytes;
}

std::size_t Session::unsent_bytes() const noexcept {
  std::size_t bytes = 0;
  for (std::size_t lane = 0; lane < used_lanes(); ++lane) {
    bytes += outgoing_[lane].unsent();
  }
  return bytes;
}

bool Session::has_waiting_messages() const noexcept {
  for (std::size_t lane = 0; lane < kLanes; ++lane) {
    if (last_message_end_[lane] > acknowledged(static_cast<Lane>(lane)).end) {
      return true;
    }
  }
  return false;
}

bool Session::should_coalesce() const noexcept {
  constexpr std::size_t kMinRecordBytes = std::size_t{8} << 10U;
  const std::size_t unsent = unsent_bytes();
  return unsent < kMinRecordBytes && waiting_bytes() > unsent;
}

Place Session::acknowledged(Lane lane) const noexcept {
  return {lane, outgoing_[static_cast<std::size_t>(lane)].acknowledged()};
}

void Session::hold(Hold what) noexcept {
  held_ = what != Hold::none;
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
  uses_all_lanes_ = uses_all_lanes_ || held_;  // they get no credit now, so they need a report later
  Hello hello;
  hello.session = id_;
  hello.known = peer_;
  hello.turn = turn_;
  for (std::size_t lane = 0; lane < kLanes; ++lane) {
    IncomingLane& incoming = incoming_[lane];
    hello.lanes[lane] = {outgoing_[lane].first(), incoming.taken(), incoming.received(), incoming.offer()};
  }
  return hello;
}

bool Session::is_newer(const Hello& hello) const noexcept { return hello.session != peer_ || hello.turn > turn_; }

bool Session::has_missed_messages(const Hello& hello) const noexcept {
  for (std::size_t lane = 0; hello.known == id_ && lane < kLanes; ++lane) {
    if (hello.lanes[lane].taken < outgoing_[lane].first()) {
      return true;
    }
  }
  return false;
}

Violation Session::resume(const Hello& hello, bool& restarted) noexcept {
  const bool known = hello.known == id_;
  bool same = hello.session == peer_;
  // If the peer has gone on with another node that has this one's key, what that node took cannot be resumed here.
  for (std::size_t lane = 0; !known && lane < kLanes; ++lane) {
    same = same && hello.lanes[lane].first <= incoming_[lane].received();
  }
  restarted = !same && peer_ != SessionId{};
  for (std::size_t lane = 0; lane < kLanes; ++lane) {
    const Hello::LaneState& theirs = hello.lanes[lane];
    OutgoingLane& outgoing = outgoing_[lane];
    const std::uint64_t taken = known ? theirs.taken : outgoing.first();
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
