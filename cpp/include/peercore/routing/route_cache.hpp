#pragma once

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <functional>
#include <map>
#include <string>
#include <string_view>
#include <vector>

#include "peercore/routing/multi_hop_message.hpp"

namespace peercore::routing {

/// One route to a destination.
struct Route {
  std::string next_hop;
  double metric = 1.0;            ///< the smaller, the better
  std::vector<std::string> path;  ///< as given; informational
  bool direct = false;            ///< the next hop is the destination itself
  bool learnt = false;            ///< from a neighbour's advertisement, which can withdraw it
  std::int64_t updated_us = 0;    ///< when it was added last
  Seconds good_at{0.0};           ///< when it was added, or a message last went over it
};

/// The routes to each destination, best first. Not thread-safe; time comes in as an argument.
///
/// v1.2 keeps one route and replaces it only by a strictly better one, so a stale route never goes. Here a next hop's
/// newest route replaces its older one, other next hops are kept as alternatives, and a route that was neither added
/// nor used for `max_age` yields to any other, whatever its metric. The only route to a destination never ages out, so
/// routes added once at start-up stay. A learnt route is valid until it is withdrawn.
class RouteCache {
 public:
  /// Maximum number of routes to one destination.
  static constexpr std::size_t kMaxRoutes = 4;

  /// `keep_first`: v1.2's rule, one route, replaced by a strictly better one only.
  explicit RouteCache(Seconds max_age = Seconds{3600.0}, bool keep_first = false)
      : max_age_(max_age), keep_first_(keep_first) {}

  /// False when nothing changed: it is worse than all that are kept.
  bool add(std::string_view destination, Route route, Moment now);
  bool remove(std::string_view destination);
  /// Drops the route over a next hop if it was learnt. Routes that the application added are its own.
  bool withdraw(std::string_view destination, std::string_view next_hop);
  /// A message has gone over this route.
  void confirm(std::string_view destination, std::string_view next_hop, Moment now) noexcept;
  /// Drops aged routes that have an alternative.
  void age(Moment now);

  /// The best route, or null. Valid until the next change.
  [[nodiscard]] const Route* find(std::string_view destination) const noexcept;
  /// The best of those that are usable, or null.
  template <class Usable>
  [[nodiscard]] const Route* choose(std::string_view destination, const Usable& usable) const {
    if (const auto found = routes_.find(destination); found != routes_.end()) {
      const auto route = std::find_if(found->second.begin(), found->second.end(), usable);
      return route == found->second.end() ? nullptr : &*route;
    }
    return nullptr;
  }
  [[nodiscard]] std::size_t size() const noexcept { return routes_.size(); }
  [[nodiscard]] const auto& all() const noexcept { return routes_; }

 private:
  using Routes = std::vector<Route>;

  [[nodiscard]] bool aged(const Route& route, Moment now) const noexcept {
    return !route.learnt && now.steady - route.good_at > max_age_;
  }

  std::map<std::string, Routes, std::less<>> routes_;  // none is empty
  Seconds max_age_;
  bool keep_first_;
};

}  // namespace peercore::routing
