#pragma once

#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "peercore/routing/forwarding.hpp"

namespace peercore::routing {

inline Moment at(double seconds) {
  return {Seconds{seconds}, 1'700'000'000'000'000 + static_cast<std::int64_t>(seconds * 1e6)};
}

/// A node named "b" between "a" and "d", whose next hop to "d" is "c".
struct Node : Forwarding {
  explicit Node(ForwardingConfig config = {}) : Forwarding("b", config) { way("d", "c"); }

  void way(std::string_view destination, std::string hop, double metric = 1, double when = 0) {
    Route route;
    route.next_hop = std::move(hop);
    route.metric = metric;
    add_route(destination, std::move(route), at(when));
  }

  std::string send(double when, bool confirm = false, std::string_view to = "d", std::int64_t ttl_s = 3600) {
    return std::string(submit(to, "{}", ttl_s, confirm, at(when)).id);
  }

  std::vector<std::string> taken(std::string_view hop, double when, std::size_t most = 64) {
    std::vector<std::string> ids;
    for (const Taken& each : take(hop, most, 1 << 20, at(when))) {
      ids.push_back(each.id);
    }
    return ids;
  }
};

/// What "a" sends to "d" over "b". It points into the arguments.
inline HopMessage from_a(std::string_view id = "0000000000000001", std::string_view to = "d") {
  static constexpr std::string_view kPath[] = {"a"};
  HopMessage message;
  message.id = id;
  message.original_sender = "a";
  message.final_destination = to;
  message.payload = "{}";
  message.path = kPath;
  message.ttl_s = 3600;
  message.max_hops = 10;
  return message;
}

}  // namespace peercore::routing
