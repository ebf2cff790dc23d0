// How neighbours are chosen, greeted and let go.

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

}  // namespace

bool Membership::is_worth_greeting(const Id& peer) const {
  const bool lacks_neighbours = contacts_.empty() || (!has_successors_ && contacts_.size() < kUsualNeighbours);
  return !rival_ && peer != id_ && !is_in_contact(peer) && !is_disconnected(peer) &&
         (status_of(peer) != Status::alive || lacks_neighbours);
}

void Membership::greet(const Id& peer, bool insists) {
  if (insists) {
    disconnected_.erase(peer);
  }
  if (rival_ || peer == id_ || is_disconnected(peer)) {
    return;
  }
  Contact& contact = contacts_.try_emplace(peer, Contact{.heard_at = now_}).first->second;
  contact.insists |= insists;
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
    const bool was_watched = found != contacts_.end() && found->second.phase >= Phase::exchanging;
    drop(peer);
    outboxes_.erase(peer);
    if (was_watched) {
      accuse(peer, Status::lost);
    }
  } else if (found != contacts_.end() && found->second.phase == Phase::dialling) {
    found->second.phase = Phase::greeted;
    introduce(peer, {Kind::hello, found->second.insists ? 1U : 0U});
  }
}

void Membership::introduce(const Id& to, const Item& greeting) {
  tell(to, id_, status_of(to) != Status::alive);
  tell(to, to, false);
  send(to, greeting);
  send(to, {Kind::digests});
}

void Membership::on_greeting(const Id& from, const Item& item) {
  const bool is_hello = item.kind == Kind::hello;
  if (is_hello && item.number == 1) {
    disconnected_.erase(from);
  }
  if (rival_ || is_disconnected(from) || (contacts_.size() >= kMaxContacts && !is_in_contact(from))) {
    send(from, {Kind::bye});
    return;
  }
  if (is_neighbour(from)) {
    if (!is_hello) {
      return;
    }
    drop(from);  // it has begun anew
  }
  Contact& contact = contacts_[from] = {.phase = Phase::exchanging, .heard_at = now_};
  if (is_hello) {
    introduce(from, {Kind::welcome});
    return;
  }
  for (const auto& [id, member] : table_.all()) {
    if (!has_joined_ && member.state.status == Status::remembered) {
      send(from, {Kind::want, 0, id});  // the peer may know that it has left, which digests do not cover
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
  has_joined_ = must_choose_ = true;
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
    plan_roll_call(true);
  }
  const Member* const member = table_.find(peer);
  if (member == nullptr || !is_living(member->state.status) || rival_ || own().state.status == Status::left) {
    return;
  }
  // Not all pairs can link, so a failure proves nothing. It is only a reason to ask, unless another member just has.
  Retry& retry = retries_[peer];
  const bool must_ask = !was_neighbour && (retry.failures == 0 || member->since < (retry.failed_at + now_) / 2);
  retry = {retry.failures + 1, now_, now_ + backoff_delay(std::int64_t{2} * retry.failures, kFirstRetry, kMaxRetry)};
  if (must_ask) {
    accuse(peer, Status::doubted);
  }
}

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

// Greets the first members after `start` that can be reached. Returns whether the very first ones are neighbours.
bool Membership::want_successors(const Id& start, int count) {
  bool is_complete = true;
  int candidates = 0;
  table_.walk(start, [&](const Id& id, const Member& member) {
    if (id == id_ || !member.record->listens || !is_living(member.state.status)) {
      return true;
    }
    const bool is_trusted = member.state.status <= Status::doubted;
    const auto retry = retries_.find(id);
    if (is_trusted && !is_in_contact(id) && (retry == retries_.end() || now_ >= retry->second.due)) {
      greet(id);
    }
    if (const auto found = contacts_.find(id); found != contacts_.end()) {
      found->second.is_wanted = true;
      count -= is_trusted && (is_neighbour(id) || now_ < found->second.heard_at + kSlowGreeting) ? 1 : 0;
    }
    is_complete &= is_trusted && is_neighbour(id);
    return ++candidates < kMaxCandidates && count > 0;
  });
  return is_complete;
}

// A pair parts only if both have their successors. The offer rides on probes, so it costs no packet.
void Membership::offer_to_part(const Id& peer, const Contact& contact) {
  if (has_successors_ && contacts_.size() > kUsualNeighbours && contact.phase == Phase::neighbour &&
      !contact.is_wanted && status_of(peer) == Status::alive) {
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
