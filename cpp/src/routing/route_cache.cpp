#include "peercore/routing/route_cache.hpp"

#include <algorithm>
#include <utility>

namespace peercore::routing {

bool RouteCache::add(std::string_view destination, Route route, Moment now) {
  route.updated_us = now.wall_us;
  route.good_at = now.steady;
  const auto found = routes_.find(destination);
  if (found == routes_.end()) {
    Routes routes;
    routes.push_back(std::move(route));
    routes_.emplace(destination, std::move(routes));
    return true;
  }
  Routes& routes = found->second;
  if (keep_first_) {
    const bool better = route.metric < routes.front().metric;
    if (better) {
      routes.front() = std::move(route);
    }
    return better;
  }
  const auto same =
      std::find_if(routes.begin(), routes.end(), [&](const Route& known) { return known.next_hop == route.next_hop; });
  if (route.learnt && same != routes.end() && !same->learnt) {
    return false;
  }
  std::erase_if(routes, [&](const Route& known) {
    return known.next_hop == route.next_hop || (aged(known, now) && route.metric >= known.metric);
  });
  const auto place = std::upper_bound(routes.begin(), routes.end(), route.metric,
                                      [](double metric, const Route& known) { return metric < known.metric; });
  if (static_cast<std::size_t>(place - routes.begin()) == kMaxRoutes) {
    return false;
  }
  routes.insert(place, std::move(route));
  if (routes.size() > kMaxRoutes) {
    routes.pop_back();
  }
  return true;
}

bool RouteCache::remove(std::string_view destination) {
  const auto found = routes_.find(destination);
  if (found == routes_.end()) {
    return false;
  }
  routes_.erase(found);
  return true;
}

bool RouteCache::withdraw(std::string_view destination, std::string_view next_hop) {
  const auto found = routes_.find(destination);
  if (found == routes_.end() || std::erase_if(found->second, [&](const Route& route) {
                                  return route.learnt && route.next_hop == next_hop;
                                }) == 0) {
    return false;
  }
  if (found->second.empty()) {
    routes_.erase(found);
  }
  return true;
}

void RouteCache::confirm(std::string_view destination, std::string_view next_hop, Moment now) noexcept {
  if (const auto found = routes_.find(destination); found != routes_.end()) {
    for (Route& route : found->second) {
      if (route.next_hop == next_hop) {
        route.good_at = now.steady;
      }
    }
  }
}

void RouteCache::age(Moment now) {
  for (auto& [destination, routes] : routes_) {
    if (std::any_of(routes.begin(), routes.end(), [&](const Route& route) { return !aged(route, now); })) {
      std::erase_if(routes, [&](const Route& route) { return aged(route, now); });
    }
  }
}

const Route* RouteCache::find(std::string_view destination) const noexcept {
  const auto found = routes_.find(destination);
  return found == routes_.end() ? nullptr : &found->second.front();
}

}  // namespace peercore::routing
