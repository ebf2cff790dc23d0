#include "peercore/routing/forwarding.hpp"

#include <algorithm>
#include <array>
#include <cmath>
#include <utility>

#include "peercore/base/hex.hpp"
#include "peercore/base/short_text.hpp"

namespace peercore::routing {
namespace {

constexpr double kUsPerS = 1e6;
constexpr Seconds kShown{60.0};  // how long v1.2 lists a message that has ended

std::int64_t us_of(double seconds) noexcept {
  constexpr double kMaxSeconds = 1e10;  // beyond any calendar, far from an overflow
  return static_cast<std::int64_t>(std::min(seconds, kMaxSeconds) * kUsPerS);
}

/// Seconds that a message still has, by what its sender says of it. 0: none.
double time_left(const HopMessage& message, bool clamp, std::int64_t max_s, Moment now) noexcept {
  if (message.ttl_s <= 0) {
    return 0.0;
  }
  double left = static_cast<double>(message.ttl_s);
  if (message.expires_us != 0) {
    left = static_cast<double>(message.expires_us - now.wall_us) / kUsPerS;
  }
  return std::max(0.0, clamp ? std::min(left, static_cast<double>(max_s)) : left);
}

}  // namespace

std::string_view name_of(Arrival arrival) noexcept {
  static constexpr std::array<std::string_view, kArrivals> kNames = {
      "queued",     "local",         "confirmed", "duplicate",  "loop",           "ttl", "hops", "no_route",
      "no_handler", "handler_error", "malformed", "queue_full", "unauthenticated"};
  return kNames[static_cast<std::size_t>(arrival)];
}

Forwarding::Forwarding(std::string own_id, const ForwardingConfig& config)
    : own_id_(std::move(own_id)),
      config_(config),
      routes_(config.route_max_age, config.v1_2),
      table_key_{crypto::siphash24(config.hash_key, "table 0"), crypto::siphash24(config.hash_key, "table 1")},
      passed_(config.remember, config.max_remembered) {}

// ---- messages of the application

std::string_view Forwarding::refusal(std::string_view destination, std::int64_t ttl_s, Moment now) {
  std::string_view reason;
  if (ttl_s <= 0) {
    reason = "ttl";
  } else if (routes_.find(destination) == nullptr) {
    reason = "no_route";
  } else if (!has_room() && !has_room_for(first_hop(destination, now), now)) {  // the first check saves choosing a hop
    reason = "queue_full";
  }
  counters_.refused += reason.empty() ? 0 : 1;
  return reason;
}

const HopMessage& Forwarding::submit(std::string_view destination, std::string_view payload, std::int64_t ttl_s,
                                     bool confirm, Moment now) {
  Held& held = begin(own_id_, destination, payload, ttl_s, now);
  held.own = true;
  held.confirm = confirm;
  place_new(held, next_hop(held.message, {}, now));
  return held.message;
}

void Forwarding::restore(HopMessage message, Moment now) {
  const ConfirmedId id = split_id(message.id);
  const bool own = message.original_sender == own_id_;
  const bool confirm = own && id.confirmed;
  if (confirm) {
    message.id = id.base;
  }
  const std::uint32_t id_hash = key(message.id).hash;
  if (message.status == HopStatus::delivered || held_.find({message.id, id_hash}) != nullptr) {
    return;
  }
  message.status = HopStatus::pending;
  const double left = static_cast<double>(message.expires_us - now.wall_us) / kUsPerS;
  Held& held = hold(std::move(message), id_hash, now.steady + Seconds{left});
  held.own = own;
  held.confirm = confirm;
  held.copied = config_.has_copies;
  // A random start: nodes on the way know earlier ids. They see it, so it is not the tables' hash.
  held.begun = static_cast<std::uint32_t>(crypto::siphash24(config_.hash_key, held.message.id));
  if (!own) {
    passed_.add({held.message.id, id_hash}, now.steady);
  }
  place(held, now);
}

void Forwarding::copied(std::string_view id, Moment now) {
  Held* const held = this->held(id);
  if (held == nullptr) {
    gone_.emplace_back(id, HopStatus::expired);  // meanwhile
    return;
  }
  held->copied = true;
  if (stage_of(*held) == Stage::uncopied) {
    place(*held, now);
  }
}

void Forwarding::withdraw(std::string_view id) {
  passed_.forget(key(id));
  if (Held* const held = this->held(id); held != nullptr) {
    drop(*held);
  }
}

void Forwarding::sign(std::string_view id, std::string signature) {
  if (Held* const held = this->held(id); held != nullptr) {
    std::unique_ptr<HopExtension>& extension = held->message.extension;
    if (extension == nullptr) {
      extension = std::make_unique<HopExtension>();
    }
    extension->signature = std::move(signature);
  }
}

// ---- incoming messages

Arrival Forwarding::receive(HopMessage& message, std::string_view sender, Moment now) {
  const auto decide = [&] {
    const bool local = same_text(message.final_destination, own_id_);
    const HashedId id = key(local ? split_id(message.id).base : message.id);
    held_.expect(id);
    if (passed_.contains(id)) {
      if (const Held* const first = held_.find(id); first != nullptr && stage_of(*first) == Stage::uncopied) {
        return Arrival::queue_full;  // the sender must keep it until it is on disk here
      }
      if (local && split_id(message.id).confirmed) {
        passed_.forget(id);  // restarts its age: it is resent until the sender has the confirmation
        passed_.add(id, now.steady);
        if (!handling_.contains(id.text)) {  // the confirmation was lost
          acknowledge(id.text, own_id_, confirm_to(message), now);
        }
      }
      return Arrival::duplicate;
    }
    if (message.has_passed(own_id_)) {
      return Arrival::loop;
    }
    const double left = time_left(message, config_.clamp_incoming, config_.default_ttl_s, now);
    if (left <= 0) {
      return Arrival::ttl;
    }
    if (local) {
      return receive_own(message, now);
    }
    if (config_.clamp_incoming) {
      message.max_hops = std::min(message.max_hops, config_.max_hops);
      message.ttl_s = std::min(message.ttl_s, config_.default_ttl_s);
    }
    if (message.hop_count >= message.max_hops) {
      return Arrival::hops;
    }
    const bool returning = message.extension != nullptr && !message.extension->via.empty();
    const std::string_view hop = next_hop(message, sender, now);
    if (hop.empty()) {
      return Arrival::no_route;
    }
    if (!has_room_for(hop, now, returning ? kConfirmationsBeyond : 0)) {
      return Arrival::queue_full;
    }
    if (!passed_.add(id, now.steady) || held_.find(id) != nullptr) {
      return Arrival::duplicate;  // of one that waits here: its id was forgotten meanwhile, or it was never sent
    }
    ++message.hop_count;
    message.ttl_s = std::max<std::int64_t>(message.ttl_s - 1, 1);
    message.created_us = now.wall_us;
    // A signature covers the deadline, so that one goes on as it came.
    if (message.extension == nullptr || message.extension->signature.empty() || message.expires_us == 0) {
      message.expires_us = now.wall_us + us_of(left);
    }
    message.max_retries = config_.max_retries;
    place_new(hold(std::move(message), id.hash, now.steady + Seconds{left}), hop);
    return Arrival::queued;
  };
  const Arrival arrival = decide();
  count(arrival);
  return arrival;
}

Arrival Forwarding::receive_own(HopMessage& message, Moment now) {
  const ConfirmedId id = split_id(message.id);
  if (id.confirmed) {
    if (static_cast<std::int64_t>(handling_.size()) >= std::max<std::int64_t>(config_.max_queue_size, 1)) {
      return Arrival::queue_full;
    }
    handling_.emplace(id.base, confirm_to(message));
  }
  passed_.add(key(id.base), now.steady);
  return Arrival::local;
}

void Forwarding::handled(std::string_view id, Arrival how, Moment now) {
  const std::string_view base = split_id(id).base;
  const auto found = handling_.find(base);
  if (how == Arrival::local) {
    ++counters_.delivered;
    if (found != handling_.end()) {
      acknowledge(base, own_id_, std::move(found->second), now);
    }
  } else {
    count(how);
    if (found != handling_.end() || how == Arrival::queue_full) {
      passed_.forget(key(base));  // so that the sender's retry is accepted
    }
  }
  if (found != handling_.end()) {
    handling_.erase(found);
  }
}

Forwarding::ConfirmTo Forwarding::confirm_to(const HopMessage& message) {
  ConfirmTo found{std::string(message.original_sender), {message.path.rbegin(), message.path.rend()}};
  if (found.via.empty()) {
    found.via.push_back(found.original_sender);
  }
  return found;
}

// A confirmation is a message as any other, so that v1.2 nodes forward it; the payload says what it is. `by`: the node
// that has the message, which cannot say so itself if it is a v1.2 one.
void Forwarding::acknowledge(std::string_view id, std::string_view by, ConfirmTo to, Moment now) {
  const std::string_view routed_hop = first_hop(to.original_sender, now);
  if (!has_room_for(routed_hop.empty() ? to.via.front() : routed_hop, now, kConfirmationsBeyond)) {
    return;  // its sender asks again
  }
  auto extension = std::make_unique<HopExtension>();
  extension->via = std::move(to.via);
  const std::string payload = R"({"type": "multi_hop_confirmation", "message_id": ")" + std::string(id) + "\"}";
  Held& held = begin(by, to.original_sender, payload, std::min<std::int64_t>(config_.default_ttl_s, 600), now);
  held.message.extension = std::move(extension);
  if (config_.sign_confirmations && by == own_id_) {
    unsigned_confirmations_.emplace_back(held.message.id);
  }
  place(held, now);
}

bool Forwarding::confirm(std::string_view id, std::string_view by, Moment now) {
  Held* const held = this->held(id);
  if (held == nullptr || !held->own || !held->confirm || held->message.final_destination != by) {
    return false;
  }
  ++counters_.delivered;
  finish(*held, HopStatus::delivered, {}, now);
  return true;
}

// ---- routes

bool Forwarding::add_route(std::string_view destination, Route route, Moment now) {
  const Route* const before = routes_.find(destination);
  const std::string old_hop = before != nullptr ? before->next_hop : std::string();
  // Placing scans all held messages, and a next hop that is only announced again gives none of them a new way.
  const bool may_help =
      (rests_until(old_hop) > now.steady || !stranded_.empty()) &&
      routes_.choose(destination, [&](const Route& known) { return known.next_hop == route.next_hop; }) == nullptr;
  const bool changed = routes_.add(destination, std::move(route), now);
  if (changed && (may_help || routes_.find(destination)->next_hop != old_hop)) {
    place_again({destination}, now);
  }
  return changed;
}

void Forwarding::remove_route(std::string_view destination, Moment now) {
  if (routes_.remove(destination)) {
    place_again({destination}, now);
  }
}

void Forwarding::learn(const std::vector<LearntRoute>& changes, Moment now) {
  std::set<std::string_view> changed;  // one neighbour may advertise thousands, so the messages are scanned only once
  for (const LearntRoute& learnt : changes) {
    Route route;
    route.next_hop = learnt.next_hop;
    route.metric = learnt.metric;
    route.direct = learnt.next_hop == learnt.destination;
    route.learnt = true;
    if (learnt.metric < kUnreachable ? routes_.add(learnt.destination, std::move(route), now)
                                     : routes_.withdraw(learnt.destination, learnt.next_hop)) {
      changed.insert(learnt.destination);
    }
  }
  if (!changed.empty()) {
    place_again(changed, now);
  }
}

// ---- state

const HopMessage* Forwarding::find(std::string_view id) const {
  const Held* const held = this->held(id);
  return held == nullptr ? nullptr : &held->message;
}

std::vector<const HopMessage*> Forwarding::messages() const {
  std::vector<const HopMessage*> found;
  found.reserve(held_.size());
  for (const Held* held : in_order()) {
    found.push_back(&held->message);
  }
  return found;
}

void Forwarding::append_message(std::string_view id, std::string& out) const {
  if (const Held* const held = this->held(id); held != nullptr) {
    append_stored(held->message, own_id_, wire_id(*held), out);
  }
}

// ---- internals

Forwarding::Stage Forwarding::stage_of(const Held& held) const noexcept {
  if (held.lane == &uncopied_) {
    return Stage::uncopied;
  }
  if (held.lane == &stranded_) {
    return Stage::stranded;
  }
  if (held.lane == &unconfirmed_) {
    return Stage::unconfirmed;
  }
  if (held.lane == &listed_) {
    return Stage::listed;
  }
  return held.message.status == HopStatus::pending ? Stage::queued : Stage::in_flight;
}

std::string Forwarding::wire_id(const Held& held) {
  constexpr std::uint32_t kNumbers = 10'000;  // those that `split_id` knows
  std::string id(held.message.id);
  if (held.confirm) {
    id.append("~").append(std::to_string(held.begun % kNumbers));
  }
  return id;
}

std::vector<Held*> Forwarding::in_order(const std::set<std::string_view>* destinations) const {
  std::vector<Held*> found;
  held_.each([&](Held& held) {
    if (destinations == nullptr || destinations->contains(held.message.final_destination)) {
      found.push_back(&held);
    }
  });
  std::sort(found.begin(), found.end(), [](const Held* a, const Held* b) { return a->sequence < b->sequence; });
  return found;
}

// A message that has its origin here.
Held& Forwarding::begin(std::string_view sender, std::string_view destination, std::string_view payload,
                        std::int64_t ttl_s, Moment now) {
  NewId digits{};
  HashedId id;
  do {
    digits = new_id(now);
    id = key({digits.data(), digits.size()});
  } while (held_.find(id) != nullptr);  // peers choose ids too
  HopMessage message;
  message.id = id.text;
  message.original_sender = sender;
  message.final_destination = destination;
  message.payload = payload;
  message.ttl_s = ttl_s;
  message.created_us = now.wall_us;
  message.expires_us = now.wall_us + us_of(static_cast<double>(ttl_s));
  message.max_hops = config_.max_hops;
  message.max_retries = config_.max_retries;
  return hold(std::move(message), id.hash, now.steady + Seconds{static_cast<double>(ttl_s)});
}

Held& Forwarding::hold(HopMessage&& message, std::uint32_t id_hash, Seconds deadline) {
  Held& held = held_.add(std::move(message), id_hash);
  held.deadline = deadline;
  held.sequence = ++sequence_;
  tick_due_ = std::min(tick_due_, deadline);
  ++version_;
  return held;
}

void Forwarding::drop(Held& held) {
  HopLane::leave(held);
  ++version_;
  give_up_copy(held, held.message.status);
  held_.erase(held);
}

void Forwarding::give_up_copy(Held& held, HopStatus how) {
  if (std::exchange(held.copied, false)) {
    gone_.emplace_back(held.message.id, how);
  }
}

// `reason`: of those that were not delivered.
void Forwarding::finish(Held& held, HopStatus status, std::string_view reason, Moment now) {
  held.message.status = status;
  if (held.confirm) {
    confirmations_.push_back({std::string(held.message.id), status == HopStatus::delivered, reason});
    held.confirm = false;
  }
  if (config_.keep_forwarded) {
    give_up_copy(held, status);
    move_until(held, listed_, now.steady + kShown);
  } else {
    drop(held);
  }
}

Forwarding::NewId Forwarding::new_id(Moment now) noexcept {
  const std::array<std::uint64_t, 2> unique = {++sequence_, static_cast<std::uint64_t>(now.wall_us)};
  const std::uint64_t mixed = crypto::siphash13(
      config_.hash_key, {reinterpret_cast<const char*>(unique.data()), unique.size() * sizeof unique.front()});
  NewId id{};
  put_hex<sizeof id>(id.data(), mixed);
  return id;
}

}  // namespace peercore::routing
