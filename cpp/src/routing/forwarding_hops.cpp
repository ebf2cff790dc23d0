// Choosing the next hop, sending, and handling the response.
#include <algorithm>
#include <cmath>

#include "peercore/base/backoff.hpp"
#include "peercore/base/short_text.hpp"
#include "peercore/routing/forwarding.hpp"

namespace peercore::routing {
namespace {

constexpr Seconds kUpkeep{60.0};

/// The node after this one on a confirmation's way back; empty when there is none.
std::string_view previous_hop(const HopMessage& message, std::string_view own_id) noexcept {
  if (message.extension == nullptr || message.extension->via.empty()) {
    return {};
  }
  const std::vector<std::string>& via = message.extension->via;
  const auto here = std::find(via.begin(), via.end(), own_id);
  const auto next = here == via.end() ? via.begin() : here + 1;
  const bool leads_on = next != via.end() && *next != own_id && !message.has_passed(*next);
  return leads_on ? std::string_view(*next) : std::string_view();
}

constexpr std::int32_t kSendsAtFront = 3;  // so that a short outage keeps the order of the messages

bool has_sends_left(const Held& held) noexcept { return held.message.retry_count < held.message.max_retries; }

}  // namespace

[[gnu::flatten]] std::string_view Forwarding::next_hop(const HopMessage& message, std::string_view sender,
                                                       Moment now) const {
  const auto visited = [&](const Route& route) {
    return same_text(route.next_hop, sender) || same_text(route.next_hop, own_id_) ||
           message.has_passed(route.next_hop);
  };
  const Route* route = nullptr;
  Seconds soonest = kNever;
  static_cast<void>(routes_.choose(message.final_destination, [&](const Route& candidate) {
    const Seconds rests = visited(candidate) ? kNever : rests_until(candidate.next_hop);
    if (rests < soonest) {
      route = &candidate;
      soonest = rests;
    }
    return rests <= now.steady;
  }));
  return route != nullptr ? std::string_view(route->next_hop) : previous_hop(message, own_id_);
}

std::string_view Forwarding::first_hop(std::string_view destination, Moment now) const {
  HopMessage message;
  message.final_destination = destination;
  return next_hop(message, {}, now);
}

bool Forwarding::has_room_for(std::string_view hop, Moment now, std::int64_t beyond) const noexcept {
  if (has_room(beyond)) {
    return true;
  }
  // Routes through a dead neighbour are withdrawn, so its backlog may be among the stranded messages.
  std::int64_t stuck_elsewhere = hop.empty() ? 0 : stranded_.size();
  std::int64_t shares = kQueueShares;
  std::int64_t own = 0;
  for (const auto& [name, lane] : lanes_) {
    if (name == hop) {
      own = lane.size();
      shares -= lane.failing(now.steady) ? 1 : 0;
    } else if (lane.failing(now.steady)) {
      stuck_elsewhere += lane.size();
    }
  }
  const std::int64_t total = static_cast<std::int64_t>(held_.size()) - beyond;
  // A hop takes at most half of what is left, because it may turn out to be dead too.
  const bool leaves_room = (total + own) / kQueueShares < config_.max_queue_size;
  return total - stuck_elsewhere < config_.max_queue_size && total / shares < config_.max_queue_size && leaves_room;
}

Seconds Forwarding::rests_until(std::string_view hop) const noexcept {
  const auto known = lanes_.find(hop);
  return known != lanes_.end() ? known->second.rests_until() : Seconds{0.0};
}

[[gnu::flatten]] HopLane& Forwarding::lane(std::string_view hop) {
  const auto known = lanes_.find(hop);
  return known != lanes_.end() ? known->second : lanes_.try_emplace(std::string(hop)).first->second;
}

void Forwarding::place(Held& held, std::string_view hop) {
  if (hop.empty()) {
    stranded_.join(held);
    return;
  }
  HopLane& its = lane(hop);
  its.join(held);
  make_due(its, std::max(held.due, its.rests_until()));
}

void Forwarding::place_new(Held& held, std::string_view hop) {
  if (config_.has_copies) {
    uncopied_.join(held);
  } else {
    place(held, hop);
  }
}

void Forwarding::make_due(HopLane& lane, Seconds when) noexcept {
  lane.due = std::min(lane.due, when);
  if (!lane.served && when < timer_set_for_) {
    timer_set_for_ = when;
    wants_service_ = true;
  }
}

void Forwarding::place_again(const std::set<std::string_view>& destinations, Moment now) {
  for (Held* held : in_order(&destinations)) {
    if (const Stage stage = stage_of(*held); stage == Stage::queued || stage == Stage::stranded) {
      place(*held, now);
    }
  }
}

void Forwarding::place_again(const HopLane& lane, Moment now) {
  for (Held *held = lane.first(), *next = nullptr; held != nullptr; held = next) {
    next = held->next;
    if (stage_of(*held) == Stage::queued) {
      place(*held, now);
    }
  }
}

// ---- sending

std::vector<std::string> Forwarding::serve(Moment now) {
  std::vector<std::string> hops;
  timer_set_for_ = kNever;
  wants_service_ = false;
  for (auto& [hop, lane] : lanes_) {
    if (!lane.served && !lane.empty() && lane.due <= now.steady && !lane.resting(now.steady)) {
      lane.served = true;
      hops.push_back(hop);
    }
  }
  return hops;
}

Seconds Forwarding::next_due(Moment now) noexcept {
  Seconds next = tick_due_;
  for (const auto& [hop, lane] : lanes_) {
    if (!lane.served && !lane.empty()) {
      next = std::min(next, std::max(lane.due, lane.rests_until()));
    }
  }
  timer_set_for_ = std::max(next, now.steady);
  return timer_set_for_;
}

Forwarding::Taken Forwarding::start(Held& held, Moment now) {
  HopMessage& message = held.message;
  message.status = HopStatus::forwarding;
  message.last_attempt_us = now.wall_us;
  ++message.retry_count;
  ++version_;
  Taken taken{std::string(message.id), {}};
  taken.wire.reserve(message.payload.size() + 384);
  const std::string id = wire_id(held);
  append_wire(message, own_id_, id, taken.wire);
  if (held.own) {
    passed_.add(key(id), now.steady);  // so that it cannot loop, even if it comes back with a forged path
  }
  return taken;
}

std::vector<Forwarding::Taken> Forwarding::take(std::string_view hop, std::size_t max_count, std::size_t max_bytes,
                                                Moment now) {
  std::vector<Taken> taken;
  HopLane& lane = this->lane(hop);
  Seconds due = kNever;
  std::size_t bytes = 0;
  for (Held *held = lane.first(), *next = nullptr; held != nullptr && !lane.resting(now.steady); held = next) {
    next = held->next;
    if (taken.size() >= max_count || (bytes > 0 && bytes + held->message.payload.size() > max_bytes)) {
      due = now.steady;
      break;
    }
    if (stage_of(*held) != Stage::queued) {
      continue;
    }
    if (held->deadline <= now.steady) {
      expire(*held, now);
    } else if (held->due > now.steady) {
      due = std::min(due, held->due);
    } else {
      taken.push_back(start(*held, now));
      bytes += taken.back().wire.size();
    }
  }
  lane.due = lane.resting(now.steady) ? lane.rests_until() : due;
  lane.served = !taken.empty();
  lane.silent_since = lane.served ? std::min(lane.silent_since, now.steady) : lane.silent_since;
  return taken;
}

std::optional<std::string> Forwarding::first_waiting(std::string_view hop, Moment now) {
  HopLane& lane = this->lane(hop);
  Seconds due = kNever;
  for (const Held* held = lane.first(); held != nullptr; held = held->next) {
    if (stage_of(*held) == Stage::queued) {
      const Seconds when = std::max(held->due, lane.rests_until());
      if (when <= now.steady) {
        return std::string(held->message.id);
      }
      due = std::min(due, when);
    }
  }
  lane.due = due;
  lane.served = false;
  return std::nullopt;
}

std::optional<Forwarding::Taken> Forwarding::take_one(std::string_view id, std::string& hop, Moment now) {
  Held* const found = this->held(id);
  if (found == nullptr || stage_of(*found) == Stage::uncopied) {
    return std::nullopt;
  }
  Held& held = *found;
  if (held.deadline <= now.steady) {
    expire(held, now);
    return std::nullopt;
  }
  hop = next_hop(held.message, {}, now);
  if (hop.empty()) {
    if (stage_of(held) == Stage::queued) {  // a sent one is resent when it is due
      stranded_.join(held);
    }
    return std::nullopt;
  }
  lane(hop).join(held);
  return start(held, now);
}

// ---- responses

void Forwarding::settle(std::string_view hop, std::string_view id, HopResponse response, Moment now) {
  HopLane& lane = this->lane(hop);
  lane.silent_since = kNever;
  if (response == HopResponse::unsent) {
    if (Held* const held = this->held(id); held != nullptr && held->message.status == HopStatus::forwarding) {
      put_back(*held);
      place(*held, now);
    }
    return;
  }
  if (response != HopResponse::unreachable && response != HopResponse::error) {
    lane.responded();
  } else if (!lane.resting(now.steady)) {  // once for all that were sent together
    lane.rest(now.steady, config_.first_delay, config_.max_delay);
    place_again(lane, now);
  }
  Held* const held = this->held(id);
  if (held == nullptr || held->message.status != HopStatus::forwarding) {
    return;  // confirmed or expired in the meantime
  }
  if (response == HopResponse::accepted || response == HopResponse::accepted_ex) {
    accepted(*held, hop, response == HopResponse::accepted_ex, now);
  } else {
    failed(*held, response, now);
    if (response != HopResponse::refused) {
      lane.mark_backlogged();
    }
  }
}

void Forwarding::accepted(Held& held, std::string_view hop, bool native, Moment now) {
  HopMessage& message = held.message;
  const bool arrived = hop == message.final_destination;
  routes_.confirm(message.final_destination, hop, now);
  if (held.confirm && (native || !arrived)) {
    counters_.forwarded += arrived ? 0 : 1;
    ++held.accepted_sends;
    move_until(held, unconfirmed_, now.steady + config_.confirm_timeout);
    return;
  }
  ++(arrived ? counters_.delivered : counters_.forwarded);
  if (arrived && !native && !held.own && split_id(message.id).confirmed) {
    acknowledge(split_id(message.id).base, message.final_destination, confirm_to(message), now);
  }
  if (arrived || !config_.keep_forwarded) {
    finish(held, HopStatus::delivered, {}, now);
  } else {
    give_up_copy(held, HopStatus::delivered);
    move_until(held, listed_, held.deadline);
  }
}

void Forwarding::failed(Held& held, HopResponse response, Moment now) {
  HopMessage& message = held.message;
  if (response == HopResponse::refused || !has_sends_left(held)) {
    ++counters_.failed;
    finish(held, HopStatus::failed, response == HopResponse::refused ? "refused" : "failed", now);
    return;
  }
  if (config_.single_attempt) {
    move_until(held, held.confirm ? unconfirmed_ : listed_, held.deadline);
    return;
  }
  message.status = HopStatus::pending;
  ++version_;
  if (response == HopResponse::declined) {
    held.due = now.steady + backoff_delay(message.retry_count - 1, config_.first_delay, config_.max_delay);
  }
  // A lane resumes with its first message, so one that always fails would block the others until they all expire.
  if (response == HopResponse::error && message.retry_count >= kSendsAtFront) {
    HopLane::leave(held);
    held.sequence = ++sequence_;
  }
  place(held, now);
}

void Forwarding::put_back(Held& held) noexcept {
  held.message.status = HopStatus::pending;
  --held.message.retry_count;
  ++version_;
}

void Forwarding::release(std::string_view hop, Moment now) {
  HopLane& lane = this->lane(hop);
  for (Held* held = lane.first(); held != nullptr; held = held->next) {
    if (stage_of(*held) == Stage::in_flight) {
      put_back(*held);
    }
  }
  lane.served = false;
  lane.due = kNever;
  if (!lane.empty()) {
    make_due(lane, std::max(now.steady, lane.rests_until()));
  }
}

void Forwarding::release_all(Moment now) {
  for (const auto& [hop, lane] : lanes_) {
    release(hop, now);
  }
}

// ---- time

// For `unconfirmed_` and `listed_`, whose messages `tick` takes out when they are due.
void Forwarding::move_until(Held& held, HopLane& lane, Seconds due) noexcept {
  lane.join(held);
  held.due = std::min(due, held.deadline);
  tick_due_ = std::min(tick_due_, held.due);
  ++version_;
}

void Forwarding::expire(Held& held, Moment now) {
  ++counters_.expired;
  finish(held, HopStatus::expired, "expired", now);
}

void Forwarding::resend(Held& held, Moment now) {
  if (!has_sends_left(held) || held.accepted_sends >= config_.max_accepted_sends) {
    ++counters_.failed;
    finish(held, HopStatus::failed, "unconfirmed", now);
    return;
  }
  ++held.begun;
  held.message.status = HopStatus::pending;
  held.due = Seconds{0.0};
  ++version_;
  place(held, now);
}

void Forwarding::tick(Moment now) {
  if (now.steady < tick_due_) {
    return;
  }
  passed_.age(now.steady);
  routes_.age(now);
  std::erase_if(lanes_, [&](const auto& named) {
    return named.second.empty() && !named.second.served && !named.second.resting(now.steady);
  });
  std::vector<Held*> over;
  tick_due_ = now.steady + kUpkeep;
  held_.each([&](Held& held) {
    const Stage stage = stage_of(held);
    const Seconds next = stage == Stage::unconfirmed || stage == Stage::listed ? held.due : held.deadline;
    if (next <= now.steady) {
      over.push_back(&held);
    } else {
      tick_due_ = std::min(tick_due_, next);
    }
  });
  for (Held* held : over) {
    if (stage_of(*held) == Stage::listed) {
      drop(*held);
    } else if (held->deadline <= now.steady) {
      expire(*held, now);
    } else {
      resend(*held, now);
    }
  }
}

}  // namespace peercore::routing
