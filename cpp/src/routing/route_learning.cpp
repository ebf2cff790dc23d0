#include "peercore/routing/route_learning.hpp"

#include <algorithm>
#include <cmath>

#include "peercore/base/assert.hpp"

namespace peercore::routing {
namespace {

/// A fixed cost for each hop, so that the shorter of two equally fast routes wins.
constexpr double kHopMs = 1.0;
/// Share by which a metric has to change to be noticed, or for another route to replace one that works.
constexpr double kNoticeable = 0.25;
/// Weight of the newest exchange in the averages of time and loss. A single one hardly ever makes a noticeable change.
constexpr double kSampleWeight = 0.1;
constexpr int kMaxFailures = 3;
/// Ids of destinations that cannot be reached are remembered this many times `hold`, longer than any advertisement of
/// them is valid.
constexpr double kForgetAfter = 5.0;

[[nodiscard]] bool is_noticeable(double before, double after) noexcept {
  return std::isinf(before) != std::isinf(after) || std::abs(after - before) > kNoticeable * before;
}

}  // namespace

RouteLearning::Neighbour* RouteLearning::find_or_add(std::string_view id, Seconds now) {
  auto found = neighbours_.find(id);
  if (found == neighbours_.end()) {
    if (id.empty() || id.size() > kMaxIdBytes || id == own_id_ || neighbours_.size() >= config_.max_neighbours) {
      return nullptr;
    }
    found = neighbours_.emplace(id, Neighbour{}).first;
    found->second.last_seen = now;
  }
  return &found->second;
}

void RouteLearning::exchanged(std::string_view id, std::optional<Seconds> round_trip, Seconds now) {
  // A failure adds no neighbour, or an unreachable node would be added and removed again and again.
  Neighbour* const known = round_trip || neighbours_.contains(id) ? find_or_add(id, now) : nullptr;
  if (known == nullptr) {
    return;
  }
  known->loss += kSampleWeight * ((round_trip ? 0.0 : 1.0) - known->loss);
  if (round_trip) {
    const double ms = std::max(round_trip->count(), 0.0) * 1000;
    // A slow sample may include the time to connect, so a faster sample replaces the average.
    const bool is_best = !known->measured || ms < known->round_trip_ms;
    known->round_trip_ms += (is_best ? 1 : kSampleWeight) * (ms - known->round_trip_ms);
    known->measured = true;
    known->failures = 0;
  } else if (++known->failures >= kMaxFailures) {
    remove_neighbour(id, now);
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
      select_route(name, destination, now);
    }
  }
}

void RouteLearning::remove_neighbour(std::string_view id, Seconds now) {
  for (auto& [name, destination] : destinations_) {
    if (const auto offer = destination.offers.find(id); offer != destination.offers.end()) {
      destination.offers.erase(offer);
      select_route(name, destination, now);
    }
  }
  if (const auto found = neighbours_.find(id); found != neighbours_.end()) {
    neighbours_.erase(found);
  }
}

bool RouteLearning::receive(std::string_view id, const Advertisement& advertisement, Seconds now) {
  const bool is_new = !neighbours_.contains(id);
  Neighbour* const known = find_or_add(id, now);
  if (known == nullptr) {
    return false;
  }
  urgent_ = urgent_ || is_new;  // a new neighbour may not know this node's routes
  known->last_seen = now;
  for (const AdvertisedRoute& route : advertisement.routes) {
    on_route(id, route, now);
  }
  for (const auto& [destination, sequence] : advertisement.wanted) {
    on_sequence_request(destination, sequence, now);
  }
  return true;
}

void RouteLearning::on_route(std::string_view id, const AdvertisedRoute& route, Seconds now) {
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
  destination.last_seen = now;
  if (std::isinf(route.metric)) {
    if (const auto offer = destination.offers.find(id); offer != destination.offers.end()) {
      destination.offers.erase(offer);
    }
  } else {
    destination.offers.insert_or_assign(std::string(id), Offer{route.sequence, route.metric, now});
  }
  select_route(found->first, destination, now);
}

void RouteLearning::on_sequence_request(std::string_view name, std::uint64_t sequence, Seconds now) {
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
    urgent_ = true;  // the selected route already satisfies the request
  } else if (sequence > destination.requested_sequence || destination.request_expires <= now) {
    destination.requested_sequence = sequence;
    destination.request_expires = now + config_.hold / 3;
    urgent_ = true;
  }
}

void RouteLearning::select_route(const std::string& name, Destination& destination, Seconds now) {
  std::string_view best;
  double metric = kUnreachable;
  double current = kUnreachable;
  double unfeasible = kUnreachable;  // the best metric of the offers that could form a loop
  for (const auto& [hop, offer] : destination.offers) {
    const auto known = neighbours_.find(hop);
    const double offered = known != neighbours_.end() ? offer.metric + known->second.cost : kUnreachable;
    if (!destination.is_feasible(offer)) {
      unfeasible = std::min(unfeasible, offered);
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
  install_route(name, destination, best, metric);

  const auto chosen = destination.offers.find(destination.next_hop);
  if (destination.requested_sequence != 0 && chosen != destination.offers.end() &&
      chosen->second.sequence >= destination.requested_sequence) {
    destination.requested_sequence = 0;
    urgent_ = true;  // the requester is waiting for it
  }
  if (unfeasible < metric && is_noticeable(unfeasible, metric) &&
      (destination.requested_sequence <= destination.advertised_sequence || destination.request_expires <= now)) {
    // Only the destination can issue a newer sequence number.
    destination.requested_sequence = destination.advertised_sequence + 1;
    destination.request_expires = now + config_.hold / 3;
    urgent_ = true;
  }
}

void RouteLearning::install_route(const std::string& name, Destination& destination, std::string_view hop,
                                  double metric) {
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
  Advertisement advertisement;
  advertisement.routes.reserve(destinations_.size() + 1);
  advertisement.routes.push_back({own_id_, own_sequence_, 0});
  for (auto& [name, destination] : destinations_) {
    if (destination.requested_sequence != 0 && destination.request_expires > now) {
      advertisement.wanted.emplace_back(name, destination.requested_sequence);
    }
    if (name == to) {
      continue;
    }
    const auto chosen = destination.offers.find(destination.next_hop);
    if (chosen == destination.offers.end() || destination.next_hop == to) {
      advertisement.routes.push_back({name, destination.advertised_sequence, kUnreachable});
      continue;
    }
    const std::uint64_t sequence = chosen->second.sequence;
    PEERCORE_ASSERT(sequence >= destination.advertised_sequence);  // an older route could form a loop
    advertisement.routes.push_back({name, sequence, destination.metric});
    if (sequence > destination.advertised_sequence) {
      destination.advertised_sequence = sequence;
      destination.advertised_metric = destination.metric;
    } else {
      destination.advertised_metric = std::min(destination.advertised_metric, destination.metric);
    }
  }
  return advertisement;
}

void RouteLearning::tick(Seconds now) {
  for (auto known = neighbours_.begin(); known != neighbours_.end();) {
    const std::string id = known->first;
    const bool silent = now - known->second.last_seen > config_.hold;
    ++known;
    if (silent) {
      remove_neighbour(id, now);
    }
  }
  for (auto entry = destinations_.begin(); entry != destinations_.end();) {
    Destination& destination = entry->second;
    if (std::erase_if(destination.offers,
                      [&](const auto& offer) { return now - offer.second.last_seen > config_.hold; }) > 0) {
      select_route(entry->first, destination, now);
    }
    const bool forgotten = destination.offers.empty() && now - destination.last_seen > kForgetAfter * config_.hold;
    entry = forgotten ? destinations_.erase(entry) : std::next(entry);
  }
}

}  // namespace peercore::routing
