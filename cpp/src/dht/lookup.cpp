#include "peercore/dht/lookup.hpp"

#include <algorithm>

#include "peercore/dht/message.hpp"

namespace peercore::dht {

// An id may occur at several endpoints and the reverse, so that a lie about a contact does not hide the truth.
std::vector<Lookup::Candidate>::iterator Lookup::position(const Contact& contact) {
  auto at = std::partition_point(candidates_.begin(), candidates_.end(),
                                 [&](const Candidate& each) { return closer(each.contact.id, contact.id, target_); });
  while (at != candidates_.end() && at->contact.id == contact.id && at->contact.endpoint != contact.endpoint) {
    ++at;
  }
  return at;
}

void Lookup::add(const Contact& contact, std::uint16_t hops) {
  if (const auto at = position(contact); at == candidates_.end() || at->contact != contact) {
    candidates_.insert(at, {contact, State::unasked, hops});
  }
}

Lookup::Candidate* Lookup::find(const Contact& contact) {
  const auto at = position(contact);
  return at != candidates_.end() && at->contact == contact ? &*at : nullptr;
}

Lookup::Candidate* Lookup::next() {
  const auto is_asked = [](const Candidate& each) { return each.state == State::asked; };
  if (candidates_.empty() || asked_.size() >= kMaxRequests) {
    return nullptr;
  }
  const bool converging = candidates_.front().state <= State::asked;
  const auto in_flight = static_cast<std::size_t>(std::count_if(candidates_.begin(), candidates_.end(), is_asked));
  if (in_flight >= (converging ? kParallel : kReplicas)) {
    return nullptr;
  }
  std::size_t promising = 0;
  for (Candidate& each : candidates_) {
    if (each.state == State::unasked) {
      if (std::find(asked_.begin(), asked_.end(), each.contact.endpoint) == asked_.end()) {
        asked_.push_back(each.contact.endpoint);
        each.state = State::asked;
        return &each;
      }
      each.state = State::failed;  // one endpoint fills one of the k places
    } else if ((is_asked(each) || each.state == State::answered) && ++promising == kReplicas) {
      break;
    }
  }
  return nullptr;
}

bool Lookup::done() const noexcept {
  std::size_t answered = 0;
  bool any_late = false;
  for (const Candidate& each : candidates_) {
    if (each.state == State::asked || each.state == State::slow ||
        (each.state == State::unasked && asked_.size() < kMaxRequests)) {
      return false;
    }
    any_late = any_late || each.state == State::late;
    if (each.state == State::answered && ++answered == kReplicas) {
      break;
    }
  }
  return answered > 0 || !any_late;
}

std::vector<Lookup::Candidate> Lookup::closest() const {
  std::vector<Candidate> found;
  for (const Candidate& each : candidates_) {
    if (each.state == State::answered && found.size() < kReplicas) {
      found.push_back(each);
    }
  }
  return found;
}

}  // namespace peercore::dht
