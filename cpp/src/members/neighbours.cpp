// Chooses the few members that this one stays connected to, its neighbours.
//
// Links between all pairs would not scale, but every change of membership must still reach everybody. Members are
// therefore ordered in a ring by id, and each connects to the next two that it can reach, its successors. In a large
// mesh it adds one shortcut across the ring.
//
// A peer that is a neighbour, or is becoming one, has a `Contact`. Its phases are:
//
// 1. dialling: `greet` has asked the driver for a link.
// 2. greeted: `on_link` has sent a hello, and waits for a welcome.
// 3. exchanging: after `on_greeting`, each side sends the member records that the other lacks.
// 4. neighbour: the first ping was acknowledged (`on_exchanged`). From now on, detection.cpp probes the peer.
//
// `part` ends a contact with a bye, and `drop` ends it silently. Nothing here does I/O: `send` queues a protocol item,
// `tell(to, about, with_record)` queues a member's state, and `accuse` reports a member as possibly failed. While a
// newer process runs with this member's key (`newer_run_`), this one has no contacts.

#include <algorithm>

#include "peercore/base/backoff.hpp"
#include "peercore/members/membership.hpp"

namespace peercore::members {
namespace {

constexpr int kSuccessors = 2;
/// How far along the ring a member looks for successors that it can reach.
constexpr int kMaxCandidates = 8;
/// From this size on, each member also has a neighbour at a random place, which keeps paths logarithmic.
constexpr std::size_t kShortcutFrom = 16;
/// Up to this number, neighbours stay although the ring does not need them: they may be the only way to some members.
constexpr std::size_t kUsualNeighbours = 5;
constexpr std::size_t kMaxContacts = 4096;
/// After this, the next candidate is greeted as well.
constexpr Seconds kSlowGreeting{1.0};
/// A contact ends after this silence, even if others vouch for the peer.
constexpr Seconds kMaxSilence{20.0};
constexpr Seconds kFirstRetry{0.5};
constexpr Seconds kMaxRetry{600.0};
/// The number in a hello which asks the receiver to accept a sender that it has disconnected.
constexpr std::uint32_t kForcedHello = 1;

}  // namespace

bool Membership::is_worth_greeting(const Id& peer) const {
  const bool lacks_neighbours = contacts_.empty() || (!has_successors_ && contacts_.size() < kUsualNeighbours);
  const bool can_greet = !newer_run_ && peer != id_ && !is_in_contact(peer) && !is_disconnected(peer);
  return can_greet && (status_of(peer) != Status::alive || lacks_neighbours);
}

void Membership::greet(const Id& peer, bool force) {
  if (force) {
    disconnected_.erase(peer);
  }
  if (newer_run_ || peer == id_ || is_disconnected(peer)) {
    return;
  }
  Contact& contact = contacts_.try_emplace(peer, Contact{.heard_at = now_}).first->second;
  contact.force |= force;
  if (contact.phase == Phase::dialling) {
    effects_.dials.push_back(peer);
  }
}

void Membership::set_disconnected(const Id& peer, bool is_disconnected) {
  if (is_disconnected) {
    disconnected_.insert(peer);
    part(peer);
  } else {
    disconnected_.erase(peer);
  }
}

void Membership::on_link(const Id& peer, bool up) {
  const auto found = contacts_.find(peer);
  if (!up) {
    // A failed dial proves nothing, but losing a link that has worked suggests a crash.
    const bool was_watched = found != contacts_.end() && found->second.phase >= Phase::exchanging;
    drop(peer);
    outboxes_.erase(peer);
    if (was_watched) {
      accuse(peer, Status::lost);
    }
  } else if (found != contacts_.end() && found->second.phase == Phase::dialling) {
    found->second.phase = Phase::greeted;
    introduce(peer, {Kind::hello, found->second.force ? kForcedHello : 0U});
  }
}

// Sends a hello or a welcome. The peer also learns our state, what we believe about it, so that it can refute that,
// and the digests of our table, from which it works out which records we lack.
void Membership::introduce(const Id& to, const Item& greeting) {
  tell(to, id_, status_of(to) != Status::alive);
  tell(to, to, false);
  send(to, greeting);
  send(to, {Kind::digests});
}

// A doubt that arose while this member had no contacts has reached nobody, and digests do not cover a status. Its
// subject would count as dead without having had a chance to refute.
void Membership::tell_doubts(const Id& to) {
  for (const auto& [id, has_refused] : suspects_) {
    if (id == to || status_of(id) == Status::doubted) {
      tell(to, id, false);
    }
  }
}

void Membership::on_greeting(const Id& from, const Item& item) {
  const bool is_hello = item.kind == Kind::hello;
  if (is_hello && item.number == kForcedHello) {
    disconnected_.erase(from);
  }
  const bool is_full = contacts_.size() >= kMaxContacts && !is_in_contact(from);
  if (newer_run_ || is_disconnected(from) || is_full) {
    send(from, {Kind::bye});
    return;
  }
  if (is_neighbour(from)) {
    if (!is_hello) {
      return;
    }
    drop(from);  // a hello from a neighbour means that it has dropped us, so the exchange starts again
  }
  Contact& contact = contacts_[from] = {.phase = Phase::exchanging, .heard_at = now_};
  tell_doubts(from);
  if (is_hello) {
    introduce(from, {Kind::welcome});
    return;
  }

  // Digests cover only live members. When joining, ask about those that we merely remember, which may have left.
  for (const auto& [id, member] : table_.all()) {
    if (!has_joined_ && member.state.status == Status::remembered) {
      send(from, {Kind::want, 0, id});
    }
  }
  probe(from, contact);
}

void Membership::on_exchanged(const Id& peer, Contact& contact) {
  if (!is_living(status_of(peer))) {  // its record was refused
    part(peer);
    return;
  }
  contact.phase = Phase::neighbour;
  has_joined_ = true;
  must_choose_ = true;
  retries_.erase(peer);
  effects_.neighbours.emplace_back(peer, true);
}

void Membership::part(const Id& peer) {
  if (const auto found = contacts_.find(peer); found != contacts_.end() && found->second.phase >= Phase::exchanging) {
    send(peer, {Kind::bye});
  }
  drop(peer);
}

void Membership::drop(const Id& peer) {
  const auto dropped = contacts_.extract(peer);
  if (!dropped) {
    return;
  }
  effects_.neighbours.emplace_back(peer, false);
  must_choose_ = true;
  const bool was_neighbour = dropped.mapped().phase == Phase::neighbour;
  if (was_neighbour && std::ranges::none_of(contacts_, [&](const auto& each) { return is_neighbour(each.first); })) {
    // That was the last neighbour, so no more updates arrive. Soon check which members are still alive.
    plan_roll_call(true);
  }
  const Member* const member = table_.find(peer);
  if (member == nullptr || !is_living(member->state.status) || newer_run_ || own().state.status == Status::left) {
    return;
  }

  // Not all pairs can connect, so a failed attempt does not prove that the peer is down. It is only marked as doubted,
  // which a live peer refutes. That is skipped if it has refuted a doubt in the later half of the time since our last
  // failure, so that several members that cannot reach it do not all ask.
  Retry& retry = retries_[peer];
  const bool refuted_recently = retry.failures != 0 && member->since >= (retry.failed_at + now_) / 2;
  // The delay doubles twice with each failure.
  const Seconds delay = backoff_delay(std::int64_t{2} * retry.failures, kFirstRetry, kMaxRetry);
  retry = {.failures = retry.failures + 1, .failed_at = now_, .due = now_ + delay};
  if (!was_neighbour && !refuted_recently) {
    accuse(peer, Status::doubted);
  }
}

// Marks the contacts that the ring needs as wanted, and greets the missing ones. `offer_to_part` sheds the others.
void Membership::choose_neighbours() {
  std::vector<Id> silent;
  for (auto& [peer, contact] : contacts_) {
    contact.is_wanted = false;
    if (now_ > contact.heard_at + kMaxSilence) {
      silent.push_back(peer);
    }
  }
  for (const Id& peer : silent) {
    part(peer);
  }
  has_successors_ = want_successors(id_, kSuccessors);
  if (table_.living() >= kShortcutFrom && own().record->listens) {
    want_successors({id_[1]}, 1);  // an id is a hash, so its second word is a random place
  }
}

// Greets the first `count` reachable members after `start`. Returns true if none had to be skipped, and all of them are
// neighbours already.
bool Membership::want_successors(const Id& start, int count) {
  bool is_complete = true;
  int candidates = 0;
  table_.walk(start, [&](const Id& id, const Member& member) {
    if (id == id_ || !member.record->listens || !is_living(member.state.status)) {
      return true;
    }
    const bool is_trusted = member.state.status <= Status::doubted;  // not yet suspected of having failed
    const auto retry = retries_.find(id);
    const bool is_due = retry == retries_.end() || now_ >= retry->second.due;
    if (is_trusted && !is_in_contact(id) && is_due) {
      greet(id);
    }
    if (const auto found = contacts_.find(id); found != contacts_.end()) {
      found->second.is_wanted = true;
      const bool is_responsive = is_neighbour(id) || now_ < found->second.heard_at + kSlowGreeting;
      if (is_trusted && is_responsive) {
        --count;
      }
    }
    is_complete &= is_trusted && is_neighbour(id);
    return ++candidates < kMaxCandidates && count > 0;
  });
  return is_complete;
}

// A pair parts only if both have their successors. The offer rides on probes, so it costs no packet.
void Membership::offer_to_part(const Id& peer, const Contact& contact) {
  const bool has_surplus = has_successors_ && contacts_.size() > kUsualNeighbours;
  const bool is_spare = contact.phase == Phase::neighbour && !contact.is_wanted;
  if (has_surplus && is_spare && status_of(peer) == Status::alive) {
    send(peer, {Kind::spare});
  }
}

bool Membership::is_neighbour(const Id& peer) const {
  const auto found = contacts_.find(peer);
  return found != contacts_.end() && found->second.phase == Phase::neighbour;
}

Status Membership::status_of(const Id& id) const {
  const Member* const member = table_.find(id);
  return member == nullptr ? Status::remembered : member->state.status;
}

}  // namespace peercore::members
