#include "peercore/routing/route_learning.hpp"

#include <algorithm>
#include <cmath>

#include "peercore/base/assert.hpp"

namespace peercore::routing {
namespace {

/// What every hop costs beside its time, so that of equally quick ways the shorter one is taken.
constexpr double kHopMs = 1.0;
/// Share by which a metric has to change to be noticed, or for another route to replace one that works.
constexpr double kNoticeable = 0.25;
/// Weight of the newest exchange in the averages of time and loss. A single one hardly ever makes a noticeable change.
constexpr double kNewest = 0.1;
constexpr int kFailuresToGiveUp = 3;
/// Ids of destinations that cannot be reached are remembered this many times `hold`, longer than any advertisement of
/// them is valid.
constexpr double kForgetAfter = 5.0;

[[nodiscard]] bool is_noticeable(double before, double after) noexcept {
  return std::isinf(before) != std::isinf(after) || std::abs(after - before) > kNoticeable * before;
}

}  // namespace

RouteLearning::Neighbour* RouteLearning::neighbour(std::string_view id, Seconds now) {
  auto found = neighbours_.find(id);
  if (found == neighbours_.end()) {
    if (id.empty() || id.size() > kMaxIdBytes || id == own_id_ || neighbours_.size() >= config_.max_neighbours) {
      return nullptr;
    }
    found = neighbours_.emplace(id, Neighbour{}).first;
    found->second.heard = now;
  }
  return &found->second;
}

void RouteLearning::exchanged(std::string_view id, std::optional<Seconds> round_trip, Seconds now) {
  // One that cannot be reached is no neighbour: it would be added and dropped in a cycle.
  Neighbour* const known = round_trip || neighbours_.contains(id) ? neighbour(id, now) : nullptr;
  if (known == nullptr) {
    return;
  }
  known->loss += kNewest * ((round_trip ? 0.0 : 1.0) - known->loss);
  if (round_trip) {
    const double ms = std::max(round_trip->count(), 0.0) * 1000;
    // A slow one may have waited for the link, or for the neighbour to start: a quicker one counts alone.
    const bool is_best = !known->measured || ms < known->round_trip_ms;
    known->round_trip_ms += (is_best ? 1 : kNewest) * (ms - known->round_trip_ms);
    known->measured = true;
    known->failures = 0;
  } else if (++known->failures >= kFailuresToGiveUp) {
    give_up(id, now);
    return;
  }
  update_cost(id, *known, now);
}

void RouteLearning::update_cost(std::string_view id, Neighbour& known, Seconds now) {
  const double cost = known.round_trip_ms / std::max(1 - known.loss, 0.05) + kHopMs;
  if (!is_noticeable(known.cost, cost)) {
    return;
  }
  known.cost = cost;
  for (auto& [name, destination] : destinations_) {
    if (destination.offers.contains(id)) {
      choose(name, destination, now);
    }
  }
}

void RouteLearning::give_up(std::string_view id, Seconds now) {
  for (auto& [name, destination] : destinations_) {
    if (const auto offer = destination.offers.find(id); offer != destination.offers.end()) {
      destination.offers.erase(offer);
      choose(name, destination, now);
    }
  }
  if (const auto found = neighbours_.find(id); found != neighbours_.end()) {
    neighbours_.erase(found);
  }
}

bool RouteLearning::receive(std::string_view id, const Advertisement& said, Seconds now) {
  const bool is_new = !neighbours_.contains(id);
  Neighbour* const known = neighbour(id, now);
  if (known == nullptr) {
    return false;
  }
  urgent_ = urgent_ || is_new;  // it may not have heard of this node's routes
  known->heard = now;
  for (const AdvertisedRoute& route : said.routes) {
    take(id, route, now);
  }
  for (const auto& [destination, sequence] : said.wanted) {
    ask(destination, sequence, now);
  }
  return true;
}

void RouteLearning::take(std::string_view id, const AdvertisedRoute& route, Seconds now) {
  if (route.destination == own_id_) {
    return;
  }
  if (route.destination.empty() || route.destination.size() > kMaxIdBytes || route.sequence > kLastSequence ||
      !(route.metric >= 0)) {
    ++refused_;
    return;
  }
  auto found = destinations_.find(route.destination);
  if (found == destinations_.end()) {
    if (std::isinf(route.metric)) {
      return;
    }
    if (destinations_.size() >= config_.max_destinations) {
      ++refused_;
      return;
    }
    found = destinations_.emplace(route.destination, Destination{}).first;
  }
  Destination& destination = found->second;
  destination.heard = now;
  if (std::isinf(route.metric)) {
    if (const auto offer = destination.offers.find(id); offer != destination.offers.end()) {
      destination.offers.erase(offer);
    }
  } else {
    destination.offers.insert_or_assign(std::string(id), Offer{route.sequence, route.metric, now});
  }
  choose(found->first, destination, now);
}

void RouteLearning::ask(std::string_view name, std::uint64_t sequence, Seconds now) {
  if (sequence > kLastSequence) {
    ++refused_;
    return;
  }
  if (name == own_id_) {
    if (sequence > own_sequence_) {
      own_sequence_ = sequence;
      urgent_ = true;
    }
    return;
  }
  const auto found = destinations_.find(name);
  if (found == destinations_.end()) {
    return;
  }
  Destination& destination = found->second;
  const auto offer = destination.offers.find(destination.next_hop);
  if (offer != destination.offers.end() && offer->second.sequence >= sequence) {
    urgent_ = true;  // this node has it already
  } else if (sequence > destination.wanted || destination.wanted_until <= now) {
    destination.wanted = sequence;
    destination.wanted_until = now + config_.hold / 3;
    urgent_ = true;
  }
}

void RouteLearning::choose(const std::string& name, Destination& destination, Seconds now) {
  std::string_view best;
  double metric = kUnreachable;
  double current = kUnreachable;
  double doubtful = kUnreachable;  // the nearest of those that may lead back here
  for (const auto& [hop, offer] : destination.offers) {
    const auto known = neighbours_.find(hop);
    const double offered = known != neighbours_.end() ? offer.metric + known->second.cost : kUnreachable;
    if (!destination.is_feasible(offer)) {
      doubtful = std::min(doubtful, offered);
      continue;
    }
    if (offered < metric) {
      best = hop;
      metric = offered;
    }
    if (hop == destination.next_hop) {
      current = offered;
    }
  }
  if (!std::isinf(current) && !is_noticeable(metric, current)) {
    best = destination.next_hop;
    metric = current;
  }
  follow(name, destination, best, metric);

  const auto chosen = destination.offers.find(destination.next_hop);
  if (destination.wanted != 0 && chosen != destination.offers.end() && chosen->second.sequence >= destination.wanted) {
    destination.wanted = 0;
    urgent_ = true;  // the requester is waiting for it
  }
  if (doubtful < metric && is_noticeable(doubtful, metric) &&
      (destination.wanted <= destination.told_sequence || destination.wanted_until <= now)) {
    // Only the destination can issue a newer sequence number.
    destination.wanted = destination.told_sequence + 1;
    destination.wanted_until = now + config_.hold / 3;
    urgent_ = true;
  }
}

void RouteLearning::follow(const std::string& name, Destination& destination, std::string_view hop, double metric) {
  PEERCORE_ASSERT(hop.empty() == std::isinf(metric));
  // Metrics follow what is measured with each advertisement: if their changes were urgent, one would bring the next.
  urgent_ = urgent_ || std::isinf(destination.metric) != std::isinf(metric);
  if (hop != destination.next_hop) {
    if (!destination.next_hop.empty()) {
      changes_.push_back({name, destination.next_hop, kUnreachable});
    }
    if (!hop.empty()) {
      changes_.push_back({name, std::string(hop), metric});
    }
    destination.next_hop = std::string(hop);
  } else if (is_noticeable(destination.metric, metric)) {
    changes_.push_back({name, destination.next_hop, metric});
  }
  destination.metric = metric;
}

Advertisement RouteLearning::advertise(std::string_view to, Seconds now) {
  Advertisement said;
  said.routes.reserve(destinations_.size() + 1);
  said.routes.push_back({own_id_, own_sequence_, 0});
  for (auto& [name, destination] : destinations_) {
    if (destination.wanted != 0 && destination.wanted_until > now) {
      said.wanted.emplace_back(name, destination.wanted);
    }
    if (name == to) {
      continue;
    }
    const auto chosen = destination.offers.find(destination.next_hop);
    if (chosen == destination.offers.end() || destination.next_hop == to) {
      said.routes.push_back({name, destination.told_sequence, kUnreachable});
      continue;
    }
    const std::uint64_t sequence = chosen->second.sequence;
    PEERCORE_ASSERT(sequence >= destination.told_sequence);  // an older route could form a loop
    said.routes.push_back({name, sequence, destination.metric});
    if (sequence > destination.told_sequence) {
      destination.told_sequence = sequence;
      destination.told_metric = destination.metric;
    } else {
      destination.told_metric = std::min(destination.told_metric, destination.metric);
    }
  }
  return said;
}

void RouteLearning::tick(Seconds now) {
  for (auto known = neighbours_.begin(); known != neighbours_.end();) {
    const std::string id = known->first;
    const bool silent = now - known->second.heard > config_.hold;
    ++known;
    if (silent) {
      give_up(id, now);
    }
  }
  for (auto place = destinations_.begin(); place != destinations_.end();) {
    Destination& destination = place->second;
    if (std::erase_if(destination.offers, [&](const auto& offer) { return now - offer.second.heard > config_.hold; }) >
        0) {
      choose(place->first, destination, now);
    }
    const bool forgotten = destination.offers.empty() && now - destination.heard > kForgetAfter * config_.hold;
    place = forgotten ? destinations_.erase(place) : std::next(place);
  }
}

}  // namespace peercore::routing
