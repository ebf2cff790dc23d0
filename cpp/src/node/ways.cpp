#include "peercore/node/ways.hpp"

#include <algorithm>
#include <array>
#include <tuple>
#include <utility>

#include "peercore/base/backoff.hpp"

namespace peercore::node {
namespace {

constexpr int kBrokerRank = 6;
constexpr std::array<std::pair<std::string_view, int>, 10> kRanks{{{"memory", 0},
                                                                   {"pipe", 1},
                                                                   {"unix", 1},
                                                                   {"tcp", 2},
                                                                   {"tls", 2},
                                                                   {"quic", 3},
                                                                   {"ws", 4},
                                                                   {"wss", 4},
                                                                   {"turn", 5},
                                                                   {"relay", 7}}};

// With a margin, so that jitter does not move a link back and forth.
bool is_clearly_faster(Seconds one, Seconds other) noexcept { return one < other * 0.8 - Seconds{0.002}; }

}  // namespace

int rank_of(std::string_view scheme) noexcept {
  const auto* const found =
      std::find_if(kRanks.begin(), kRanks.end(), [&](const auto& each) { return each.first == scheme; });
  return found != kRanks.end() ? found->second : kBrokerRank;
}

bool Ways::set(Origin origin, const std::vector<Endpoint>& endpoints) {
  const auto dropped = [&](const Way& way) {
    return way.origin == origin && (origin == Origin::added || !way.linked_at) &&
           std::find(endpoints.begin(), endpoints.end(), way.endpoint) == endpoints.end();
  };
  bool changed = std::erase_if(ways_, dropped) > 0;
  for (const Endpoint& endpoint : endpoints) {
    const auto known =
        std::find_if(ways_.begin(), ways_.end(), [&](const Way& way) { return way.endpoint == endpoint; });
    if (known == ways_.end()) {
      ways_.push_back({endpoint, origin});
      changed = true;
    } else if (origin <= known->origin) {
      known->origin = origin;
      std::rotate(known, known + 1, ways_.end());
    }
  }
  return changed;
}

bool Ways::has_added() const noexcept {
  return std::any_of(ways_.begin(), ways_.end(), [](const Way& way) { return way.origin == Origin::added; });
}

bool Ways::has_untried() const noexcept {
  return std::any_of(ways_.begin(), ways_.end(), [](const Way& way) { return way.failure == 0; });
}

bool Ways::has_failed(const Endpoint& endpoint) const noexcept {
  const Way* const way = find(endpoint);
  return way != nullptr && way->failure != 0;
}

// Added addresses come in any order. Learned ones come in the order of their sources, which is kept, but for relays.
std::optional<Endpoint> Ways::next() const {
  const auto order = [](const Way& way) {
    const bool added = way.origin == Origin::added;
    return std::tuple(way.failure, way.origin, added ? rank_of(way.endpoint.scheme()) : (way.endpoint.relay ? 1 : 0),
                      added ? way.round_trip.value_or(Seconds::max()) : Seconds{0});
  };
  const auto best =
      std::min_element(ways_.begin(), ways_.end(), [&](const Way& a, const Way& b) { return order(a) < order(b); });
  return best != ways_.end() ? std::optional(best->endpoint) : std::nullopt;
}

void Ways::on_linked(const Endpoint& endpoint, Seconds now) {
  if (!contains(endpoint)) {
    const auto is_added = [](const Way& way) { return way.origin == Origin::added; };
    if (std::count_if(ways_.begin(), ways_.end(), is_added) == 1) {
      std::erase_if(ways_, is_added);
    }
    ways_.push_back({endpoint});
  }
  for (Way& way : ways_) {
    way.probe_at = std::exchange(way.failure, 0) == 0 ? now : way.probe_at;
    way.linked_at = way.endpoint == endpoint ? std::optional(now) : std::nullopt;
  }
}

void Ways::on_failed(const Endpoint& endpoint, Seconds now) {
  if (Way* const way = find(endpoint)) {
    if (const auto since = std::exchange(way->linked_at, std::nullopt); since && now >= *since + kStable) {
      way->strikes = 0;
    }
    way->failure = ++failures_;
    way->round_trip.reset();
    way->probe_at = now + backoff_delay(way->strikes++, kFirstProbe, kMaxProbe);
  }
}

void Ways::on_probed(const Endpoint& endpoint, Seconds round_trip) {
  if (Way* const way = find(endpoint)) {
    way->failure = 0;
    way->round_trip = way->round_trip ? std::min(round_trip, way->last_sample) : round_trip;
    way->last_sample = round_trip;
  }
}

bool Ways::has_alternative(const Route& route) const {
  // Whoever has found one address may find another.
  return ways_.size() > 1 || std::any_of(ways_.begin(), ways_.end(), [&](const Way& way) {
           return way.origin == Origin::found || way.endpoint.scheme() != route.scheme;
         });
}

std::vector<Endpoint> Ways::all() const {
  std::vector<Endpoint> endpoints;
  endpoints.reserve(ways_.size());
  for (const Way& way : ways_) {
    endpoints.push_back(way.endpoint);
  }
  return endpoints;
}

std::vector<Endpoint> Ways::take_due_probes(const Route& route, Seconds now) {
  std::vector<Endpoint> due;
  bool compares = false;
  for (Way& way : ways_) {
    if (const Prospect hope = prospect(way, route); hope != Prospect::none && now >= way.probe_at) {
      way.probe_at = now + kMaxProbe;
      due.push_back(way.endpoint);
      compares = compares || hope == Prospect::if_faster;
    }
  }
  if (compares && route.endpoint) {
    due.push_back(*route.endpoint);
  }
  return due;
}

std::optional<Endpoint> Ways::better_than(const Route& route) const {
  const Way* const current = route.endpoint ? find(*route.endpoint) : nullptr;
  std::optional<Endpoint> best;
  std::tuple<int, Origin, Seconds> best_order;
  for (const Way& way : ways_) {
    if (!way.round_trip) {
      continue;
    }
    const Prospect hope = prospect(way, route);
    const bool faster =
        current != nullptr && current->round_trip && is_clearly_faster(*way.round_trip, *current->round_trip);
    const std::tuple order(rank_of(way.endpoint.scheme()), way.origin, *way.round_trip);
    if ((hope == Prospect::better || (hope == Prospect::if_faster && faster)) && (!best || order < best_order)) {
      best = way.endpoint;
      best_order = order;
    }
  }
  return best;
}

// A link over an added address never moves to a learned one while it works.
Ways::Prospect Ways::prospect(const Way& way, const Route& route) const {
  const Way* const current = route.endpoint ? find(*route.endpoint) : nullptr;
  const bool added = way.origin == Origin::added;
  const bool on_added = current != nullptr && current->origin == Origin::added;
  const int gain = rank_of(route.scheme) - rank_of(way.endpoint.scheme());
  if (&way == current || gain < 0 || (on_added && !added)) {
    return Prospect::none;
  }
  if (gain > 0) {
    return Prospect::better;
  }
  if (current == nullptr || !added) {
    return Prospect::none;
  }
  return on_added ? Prospect::if_faster : Prospect::better;
}

const Ways::Way* Ways::find(const Endpoint& endpoint) const noexcept {
  const auto found = std::find_if(ways_.begin(), ways_.end(), [&](const Way& way) { return way.endpoint == endpoint; });
  return found != ways_.end() ? &*found : nullptr;
}

Ways::Way* Ways::find(const Endpoint& endpoint) noexcept {
  return const_cast<Way*>(std::as_const(*this).find(endpoint));
}

}  // namespace peercore::node
