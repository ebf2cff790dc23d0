// Probes, suspicion, and the roll call for members that nobody probes.

#include <algorithm>
#include <bit>
#include <cmath>

#include "peercore/base/assert.hpp"
#include "peercore/members/membership.hpp"

namespace peercore::members {
namespace {

constexpr Seconds kProbePeriod{1.0};
/// A neighbour that has been silent for this long is probed out of turn.
constexpr Seconds kOverdue{6.0};
/// For the direct probe, and again for the indirect ones. Two round trips are added.
constexpr Seconds kProbeTimeout{0.45};
constexpr int kIndirectProbes = 3;
constexpr std::uint32_t kSerials = 16'381;
constexpr int kMaxIllHealth = 3;
constexpr Seconds kMaxRoundTrip{3.0};

/// The time to refute a confirmed suspicion. Without confirmations it is half as long again.
constexpr Seconds kSuspicionTimeout{3.5};
/// The time to refute after a broken link, and after the address has refused a connection too.
constexpr Seconds kLostTimeout{2.5};
constexpr Seconds kRefusedTimeout{0.1};

constexpr Seconds kEarlyRollCall{0.5};
constexpr Seconds kLateRollCall{10.0};

}  // namespace

void Membership::on_heard(const Id& peer) {
  const auto found = contacts_.find(peer);
  if (found == contacts_.end()) {
    return;
  }
  Contact& contact = found->second;
  heard_at_ = contact.heard_at = now_;
  contact.probe = Probe::none;
  for (const Id& asker : std::exchange(contact.askers, {})) {
    if (is_neighbour(asker)) {
      send(asker, {Kind::vouch, 0, peer});
    }
  }
}

void Membership::on_refused(const Id& peer) {
  if (status_of(peer) == Status::lost) {
    suspects_[peer] = true;
    tick_due_ = now_;
  }
}

std::optional<Seconds> Membership::round_trip(const Id& peer) const {
  const auto found = contacts_.find(peer);
  return found == contacts_.end() ? std::nullopt : found->second.round_trip;
}

void Membership::probe(const Id& peer, Contact& contact) {
  if (contact.probe == Probe::none) {
    ++counters_.probes;
    contact.probe = Probe::direct;
    contact.probed_at = now_;
    if (!contact.pinged_at) {
      contact.pinged_at = now_;
      // The rank is in it because a link delivers the acks that were meant for this member's last run.
      contact.serial = static_cast<std::uint32_t>((own().state.rank + counters_.probes) % kSerials);
    }
    send(peer, {.kind = Kind::ping, .number = table_.digest(), .serial = contact.serial});
    offer_to_part(peer, contact);
  }
}

void Membership::on_ack(const Id& from, Contact& contact, std::uint32_t serial) {
  if (!contact.pinged_at || serial != contact.serial) {
    return;
  }
  // The estimate rises slowly, because a late ack more often means a pause than a longer path.
  const Seconds limit = contact.round_trip ? 2 * *contact.round_trip + Seconds{0.02} : kMaxRoundTrip;
  contact.round_trip = std::min({now_ - *contact.pinged_at, limit, kMaxRoundTrip});
  contact.pinged_at.reset();
  ill_health_ = std::clamp(ill_health_ - 1, 0, kMaxIllHealth);
  if (contact.phase == Phase::exchanging) {
    on_exchanged(from, contact);
  }
}

// Each period has one probe, for the neighbour that has been quiet longest.
void Membership::start_probes() {
  const Id* quietest = nullptr;
  Seconds quiet_since = Seconds::max();
  Seconds slowest{};
  for (auto& [peer, contact] : contacts_) {
    if (contact.phase != Phase::neighbour) {
      continue;
    }
    slowest_round_trip_ = slowest = std::max(slowest, contact.round_trip.value_or(Seconds{}));
    const Seconds since = std::max(contact.heard_at, contact.probed_at);
    if (contact.probe != Probe::none) {
      follow_probe(peer, contact);
    } else if (now_ > since + kOverdue) {
      probe(peer, contact);
    } else if (since < quiet_since) {
      quietest = &peer;
      quiet_since = since;
    }
  }
  if (quietest != nullptr && now_ >= probe_due_) {
    probe_due_ = std::max(probe_due_, now_ - kProbePeriod / 4) + kProbePeriod;
    probe(*quietest, contacts_.at(*quietest));
  }
}

void Membership::follow_probe(const Id& peer, Contact& contact) {
  PEERCORE_ASSERT(contact.phase == Phase::neighbour && contact.probe != Probe::none);
  const Seconds timeout =
      kProbeTimeout * (1 + std::min(ill_health_, kMaxIllHealth)) + 2 * contact.round_trip.value_or(Seconds{});
  if (contact.probe == Probe::direct && now_ >= contact.probed_at + timeout) {
    contact.probe = Probe::indirect;
    effects_.overdue.push_back(peer);
    // Those that are nearest to it in the ring are the likeliest to be its neighbours too.
    std::multimap<std::uint64_t, Id> helpers;
    for (const auto& [id, other] : contacts_) {
      if (other.phase == Phase::neighbour && other.probe <= Probe::direct) {
        helpers.emplace(std::min(id[0] - peer[0], peer[0] - id[0]), id);
      }
    }
    auto helper = helpers.begin();
    for (int asked = 0; asked < kIndirectProbes && helper != helpers.end(); ++asked, ++helper) {
      send(helper->second, {Kind::ask, 0, peer});
      probe(helper->second, contacts_.at(helper->second));  // its ack serves as Lifeguard's nack
    }
  } else if (contact.probe == Probe::indirect && now_ >= contact.probed_at + 2 * timeout) {
    contact.probe = Probe::failed;
    ill_health_ += contacts_.size() > 1 && heard_at_ <= contact.probed_at ? 1 : 0;
    accuse(peer, Status::suspect);
  } else if (contact.probe == Probe::failed && status_of(peer) == Status::alive &&
             now_ > contact.probed_at + kOverdue) {
    contact.probe = Probe::none;  // it has refuted by way of others
  }
}

void Membership::accuse(const Id& id, Status status) {
  if (const Member* const member = table_.find(id); member != nullptr && is_living(member->state.status)) {
    State state = member->state;
    state.status = status;
    state.accusers = status == Status::suspect ? 1U << (id_[2] % 32) : 0U;
    merge(id_, *member, state);
  }
}

void Membership::expire_suspicions() {
  for (const auto& [id, has_refused] : std::map(suspects_)) {
    const Member& member = table_.all().at(id);
    const bool is_gone = has_refused && !is_neighbour(id);
    const Seconds due = member.since + (is_gone ? kRefusedTimeout + std::min(2 * slowest_round_trip_, kRefusedTimeout)
                                                : suspicion_timeout(member));
    if (now_ >= due) {
      accuse(id, is_gone ? Status::gone : Status::dead);
    } else if (is_gone) {
      tick_due_ = std::min(tick_due_, std::max(due, now_ + kRefusedTimeout / 4));
    }
  }
}

Seconds Membership::suspicion_timeout(const Member& member) const {
  // The suspicion has to reach the member, and its refutation has to come back.
  const Seconds travel = slowest_round_trip_ * (2 + std::log2(static_cast<double>(table_.living())));
  if (member.state.status == Status::lost) {
    return kLostTimeout + travel;
  }
  const int expected = std::min(static_cast<int>(table_.living()) - 1, member.record->listens ? 3 : 2);
  const int missing = std::clamp(expected - std::popcount(member.state.accusers), 0, 2);
  return kSuspicionTimeout * (1 + missing / 4.0) + travel;
}

// A member that has departed may have been the only one to watch some others, or the only way to them.
void Membership::plan_roll_call(bool soon) {
  departure_at_ = now_;
  roll_call_due_ = std::min(roll_call_due_, now_ + (soon ? kEarlyRollCall : kLateRollCall));
}

// Each member that listens is responsible for the ring up to its next neighbour that does. Usually nobody is between.
void Membership::call_roll() {
  if (now_ < roll_call_due_) {
    return;
  }
  roll_call_due_ = Seconds::max();
  const auto takes_over = [&](const Id& id) {
    return is_neighbour(id) && status_of(id) == Status::alive && table_.all().at(id).record->listens;
  };
  if (!own().record->listens &&
      std::ranges::any_of(contacts_, [&](const auto& each) { return takes_over(each.first); })) {
    return;
  }
  table_.walk(id_, [&](const Id& id, const Member& member) {
    if (!is_neighbour(id) && member.since <= departure_at_) {
      accuse(id, Status::doubted);
    }
    return !takes_over(id);
  });
}

// Others take no record of a doubted member, so an outdated table brings nobody back to life.
void Membership::doubt_all() {
  table_.walk(id_, [&](const Id& id, const Member& /*member*/) {
    accuse(id, Status::doubted);
    return true;
  });
}

}  // namespace peercore::members
