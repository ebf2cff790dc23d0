// The part of Node that runs lookups and the stores that follow them, refreshes buckets, and hands values over.
//
// An operation goes through `begin`, `advance` (repeatedly), `conclude`, perhaps `store`, and `finish`, which destroys
// it. `ask` only queues a request, and `on_progress` later gets its response or its timeouts.
//
// An unanswered request passes three stages, in this order (see `Calls::kStageTimes`):
// - slow: it is still awaited, but a lookup asks another node as well.
// - late: it is no longer awaited, except by a lookup that nobody has answered. A response is still used.
// - failed: it is forgotten.
//
// A hand-over gives a new contact the values for which it is among the closest nodes. `hand_over` and `on_hand_over`
// are the sending side, and `take_over` is the receiving side.

#include <algorithm>

#include "peercore/dht/node.hpp"

namespace peercore::dht {
namespace {

using State = Lookup::State;

constexpr Seconds kMaxLookupTime{30};
// How many of a key's closest nodes hand its value over. One is not enough, because it may be offline.
constexpr std::size_t kHandOverRank = 3;
constexpr std::size_t kHandOverWindow = 8;  // unanswered requests of one hand-over
constexpr std::size_t kKeysAtOnce = 256;    // keys that a hand-over examines before it yields
// The operation number for the requests with which `take_over` forwards a value. They belong to no operation.
constexpr std::uint64_t kPassingOn = ~std::uint64_t{0};
constexpr std::size_t kMaxWaitingToPassOn = 16384;

// Whether the action combines the signed values of all the closest nodes.
bool merges(Action action) { return action == Action::collect || action == Action::publish; }

State state_of(Call::Stage stage, Action action) {
  switch (stage) {
    case Call::Stage::slow:
      return action == Action::join ? State::late : State::slow;  // nothing is lost if a join misses a node
    case Call::Stage::late:
      return State::late;
    default:
      return State::failed;
  }
}

}  // namespace

void Node::begin(Command&& command) {
  const std::uint64_t number = ++last_operation_;
  Operation& operation =
      operations_.try_emplace(number, number, std::move(command), now_.monotonic + kMaxLookupTime).first->second;
  const auto& [ticket, action, key, value] = operation.command;
  // The local copy answers a get only on one of the closest nodes. Any other node may have missed later stores.
  if (action == Action::get && table_.is_among_closest(id_, key, kReplicas)) {
    if (std::string own = values_.get(key, now_.monotonic); !own.empty()) {
      finish(operation, {ticket, true, std::move(own)});
      return;
    }
  }
  if (merges(action)) {
    operation.merged = std::make_unique<ValueStore>(config_.limits);
    operation.merged->put_signed(key, value, {}, now_);
    operation.merged->put_signed(key, values_.get(key, now_.monotonic), {}, now_);
  }
  ++counters_.lookups;
  for (const Contact& contact : table_.closest(key, 2 * kReplicas)) {
    operation.lookup.add(contact, 1);
  }
  advance(operation);
}

void Node::advance(Operation& operation) {
  const Command& command = operation.command;
  const Method method = command.action == Action::get || operation.merged ? Method::find_value : Method::find_node;
  while (Lookup::Candidate* next = operation.lookup.next()) {
    ask({next->contact, method, command.key, {}, operation.number});
    // `silent_` has the endpoints that were recently late and have not been heard since. They are not awaited.
    if (silent_.find(next->contact.endpoint) != nullptr) {
      next->state = State::late;
    }
  }
  if (operation.lookup.done() || now_.monotonic >= operation.deadline) {
    conclude(operation);
  }
}

// `response` is null if the call has reached another stage, or cannot be answered.
void Node::on_progress(const Call& call, const Response* response) {
  const auto found = operations_.find(call.operation);
  if (found == operations_.end()) {
    on_hand_over(call, response);
    return;
  }
  Operation& operation = found->second;
  if (call.method == Method::store) {
    operation.stored = operation.stored || (response != nullptr && response->stored);
    operation.refused = operation.refused || (response != nullptr && !response->stored);
    // Each store is counted off exactly once: at its response or on becoming late, whichever comes first.
    const bool was_awaited = response != nullptr ? call.stage < Call::Stage::late : call.stage == Call::Stage::late;
    if (was_awaited && --operation.stores == 0) {
      const bool is_refused = operation.refused && !operation.stored;
      finish(operation, {operation.command.ticket, operation.stored, is_refused ? "" : operation.command.value});
    }
  } else if (operation.storing) {
    return;  // the request belongs to the lookup, which is over
  } else if (response != nullptr) {
    on_found(operation, call, *response);
  } else {
    State& state = operation.lookup.find(call.to)->state;
    // The states are ordered, so a candidate that began as late does not go back to slow.
    state = std::max(state, state_of(call.stage, operation.command.action));
    advance(operation);
  }
}

void Node::on_found(Operation& operation, const Call& call, const Response& response) {
  Lookup::Candidate& candidate = *operation.lookup.find(call.to);
  const std::uint16_t hops = candidate.hops;
  if (response.kind == Response::Kind::value) {
    if (operation.merged) {
      operation.merged->put_signed(call.key, response.value, call.to.endpoint, now_);
      operation.found.emplace_back(call.to, response.value);
    } else if (!response.value.empty()) {
      finish(operation, {operation.command.ticket, true, std::string(response.value), hops});
      return;
    }
    // A value comes without contacts, and a closer node may have a better one.
    candidate.state = State::asked;
    ask({call.to, Method::find_node, call.key, {}, operation.number});
    return;
  }
  candidate.state = State::answered;
  for (const Contact& contact : response.contacts) {
    const Endpoint& at = contact.endpoint;
    if (contact.id != id_ && (at.is_v4() ? config_.ipv4 : config_.ipv6) &&
        (!at.is_loopback() || call.to.endpoint.is_loopback())) {
      operation.lookup.add(contact, static_cast<std::uint16_t>(hops + 1));
    }
  }
  advance(operation);
}

// Ends the lookup, and either stores the value or reports the result.
void Node::conclude(Operation& operation) {
  auto& [ticket, action, key, value] = operation.command;
  if (action == Action::join) {
    --joins_;
    end_joining();
    if (joins_ == 0) {
      outcomes_.push_back({Outcome::kJoined, true, {}});
      refresh();
    }
  } else if (operation.merged) {
    value = operation.merged->get(key, now_.monotonic);
  } else if (action == Action::get || action == Action::republish) {
    value = values_.get(key, now_.monotonic);
  }
  if (!value.empty() && (action == Action::set || action == Action::publish || action == Action::republish)) {
    store(operation);
  } else {
    finish(operation, {ticket, !value.empty(), value});
  }
}

void Node::store(Operation& operation) {
  const auto& [ticket, action, key, value] = operation.command;
  std::vector<Lookup::Candidate> closest = operation.lookup.closest();
  const bool is_holder = closest.size() < kReplicas || closer(id_, closest.back().contact.id, key);
  if (action == Action::republish && !is_holder) {
    closest.clear();  // this node's copy may be out of date, and is left to expire
  } else if (action != Action::republish &&
             (is_holder || action == Action::publish || !values_.get(key, now_.monotonic).empty())) {
    values_.put(key, value, {}, now_);
  }
  operation.storing = true;
  for (const Lookup::Candidate& each : closest) {
    if (std::find(operation.found.begin(), operation.found.end(), std::pair(each.contact, value)) !=
        operation.found.end()) {
      operation.stored = true;
    } else {
      ++operation.stores;
      ask({each.contact, Method::store, key, value, operation.number});
    }
  }
  if (operation.stores == 0) {
    finish(operation, {ticket, operation.stored, value});
  }
}

void Node::finish(Operation& operation, Outcome outcome) {
  if (outcome.ticket != 0) {  // 0 marks the node's own operations (join, refresh, republish), which nobody awaits
    outcomes_.push_back(std::move(outcome));
  }
  const std::uint64_t number = operation.number;
  operations_.erase(number);
}

// Looks up a random id in each bucket that a lookup of the own id does not cover.
void Node::refresh() {
  next_refresh_ = now_.monotonic + kRefreshInterval;
  const std::vector<Contact> neighbours = table_.closest(id_, kReplicas);
  const std::size_t depth = neighbours.size() < kReplicas ? 0 : shared_prefix(id_, neighbours.back().id) + 1;
  for (std::size_t bucket = 0; bucket < depth; ++bucket) {
    Id target = tokens_.next();
    // Make the first `bucket` bits equal to those of the own id, and the next bit different.
    for (std::size_t i = 0; i <= bucket; ++i) {
      if ((bit(target, i) != bit(id_, i)) != (i == bucket)) {
        target[i / 8] ^= static_cast<std::uint8_t>(0x80U >> (i % 8));
      }
    }
    commands_.push_back({0, Action::refresh, target, {}});
  }
}

// Whether this node should hand the key over, which it does if fewer than kHandOverRank contacts are closer to the key.
// Contacts that are still receiving a hand-over do not count, because they may lack the value.
bool Node::is_responsible(const Id& key) const {
  std::size_t ahead = 0;
  for (const Contact& contact : table_.closest(key, kReplicas)) {
    const auto is_for_it = [&](const auto& transfer) { return transfer.second.to == contact; };
    if (closer(contact.id, id_, key) && std::none_of(hand_overs_.begin(), hand_overs_.end(), is_for_it) &&
        ++ahead == kHandOverRank) {
      return false;
    }
  }
  return true;
}

// Continues a hand-over with the next keys. It first asks whether the contact has each value, because a contact that is
// new to this node may have been in the network for long, and have a newer one.
void Node::hand_over(std::uint64_t number) {
  HandOver& transfer = hand_overs_.at(number);
  for (std::size_t examined = 0; transfer.calls < kHandOverWindow && !transfer.exhausted; ++examined) {
    if (examined == kKeysAtOnce) {
      // Yield to other work. This request is sent only so that its response resumes the scan.
      ++transfer.calls;
      ask({transfer.to, Method::find_node, id_, {}, number});
      return;
    }
    transfer.last_key = values_.next_key(transfer.last_key);
    const std::optional<Id>& key = transfer.last_key;
    transfer.exhausted = !key;
    if (key && table_.is_among_closest(transfer.to.id, *key, kReplicas) && is_responsible(*key)) {
      ++transfer.calls;
      ask({transfer.to, Method::find_value, *key, {}, number});
    }
  }
  if (transfer.calls == 0) {
    hand_overs_.erase(number);
  }
}

// Receives a value from a hand-over, which never replaces a stored one. Returns whether this node now has a value.
//
// When many nodes join at once, this one may know closer ones that the sender does not. So the value moves on until it
// reaches the closest, which give it to the rest.
bool Node::take_over(const Endpoint& from, const Request& request) {
  const Id& key = request.key;
  if (!values_.get(key, now_.monotonic).empty()) {
    return true;
  }
  if (!values_.put(key, request.value, from, now_)) {
    return false;
  }
  // A verified sender has proved its address by echoing a token. A forged address must not cause more traffic.
  if (verified_.find(from) != nullptr && calls_.waiting() < kMaxWaitingToPassOn) {
    const bool is_near = table_.is_among_closest(id_, key, kHandOverRank);
    for (const Contact& contact : table_.closest(key, is_near ? kReplicas : kHandOverRank)) {
      ask({contact, Method::find_value, key, {}, kPassingOn});
    }
  }
  return true;
}

// Handles the progress of a request from `hand_over` or `take_over`. Requests of finished operations are ignored.
void Node::on_hand_over(const Call& call, const Response* response) {
  const auto transfer = hand_overs_.find(call.operation);
  const bool is_transfer = transfer != hand_overs_.end();
  if (!is_transfer && call.operation != kPassingOn) {
    return;
  }
  const bool lacks_it =
      call.method == Method::find_value && response != nullptr && response->kind == Response::Kind::contacts;
  if (std::string value = lacks_it ? values_.get(call.key, now_.monotonic) : ""; !value.empty()) {
    // The flag marks the request's token, so that the receiver uses `take_over` instead of an ordinary store.
    ask({call.to, Method::store, call.key, std::move(value), call.operation}, /*hands_over=*/true);
  } else if (is_transfer && response != nullptr) {
    --transfer->second.calls;
    hand_over(call.operation);
  } else if (is_transfer && call.stage != Call::Stage::slow) {
    hand_overs_.erase(transfer);  // the contact has stopped answering
  }
}

}  // namespace peercore::dht
