#pragma once

#include <cstddef>
#include <cstdint>
#include <functional>
#include <limits>
#include <map>
#include <optional>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "peercore/base/clock.hpp"

namespace peercore::routing {

/// Metric of a destination that cannot be reached.
inline constexpr double kUnreachable = std::numeric_limits<double>::infinity();

/// One entry of an advertisement: the advertiser's distance to a destination.
struct AdvertisedRoute {
  std::string destination;
  std::uint64_t sequence = 0;  ///< only the destination issues these; a larger one is newer
  double metric = 0;           ///< milliseconds, weighted by loss; kUnreachable withdraws
};

/// The routing table that a node sends to a neighbour.
struct Advertisement {
  std::vector<AdvertisedRoute> routes;
  /// Sequence number requests (destination, number), which are forwarded to the destination.
  std::vector<std::pair<std::string, std::uint64_t>> wanted;
};

/// A route that was learnt, has changed, or (kUnreachable) was withdrawn.
struct LearntRoute {
  std::string destination;
  std::string next_hop;
  double metric = 0;
};

struct LearningConfig {
  Seconds hold{35.0};  ///< how long an advertisement is valid: 3.5 intervals
  std::size_t max_destinations = 10'000;
  std::size_t max_neighbours = 256;
};

/// Learns routes from neighbours and advertises its own: a loop-free distance-vector protocol.
///
/// It follows Babel (RFC 8966, section 2.4). A neighbour's offer is feasible if it has a newer sequence number than
/// this node has advertised, or the same number and a smaller metric. Such an offer cannot lead back through this node.
/// If a much better offer is not feasible, this node requests a newer number from the destination. A route is
/// advertised to its own next hop as unreachable (split horizon with poisoned reverse).
///
/// Differences from Babel: whole tables go over reliable requests, so there are no acknowledgements and no hellos; the
/// cost of a link is measured on the advertisements themselves.
/// Not thread-safe. Times come from any monotonic clock. As in every distance-vector protocol, a neighbour can attract
/// messages by advertising false metrics.
class RouteLearning {
 public:
  static constexpr std::size_t kMaxIdBytes = 512;
  /// The largest integer that every JSON reader keeps exactly.
  static constexpr std::uint64_t kLastSequence = (std::uint64_t{1} << 53U) - 1;

  explicit RouteLearning(std::string own_id, const LearningConfig& config = {})
      : own_id_(std::move(own_id)), config_(config) {}

  /// Records the round trip of an advertisement sent to the neighbour, or a failure if there is none. The third
  /// failure in a row removes the neighbour and its routes.
  void exchanged(std::string_view neighbour, std::optional<Seconds> round_trip, Seconds now);
  /// Applies a neighbour's advertisement. Returns false if its id is invalid, or it would exceed `max_neighbours`.
  bool receive(std::string_view neighbour, const Advertisement& advertisement, Seconds now);
  /// Returns the advertisement for a neighbour, and records its metrics as advertised.
  [[nodiscard]] Advertisement advertise(std::string_view neighbour, Seconds now);
  /// Expires advertisements that were not renewed.
  void tick(Seconds now);

  /// The routes that have changed since the last call, in order.
  [[nodiscard]] std::vector<LearntRoute> changes() { return std::exchange(changes_, {}); }
  /// Whether a change should be advertised now rather than at the next interval. The call resets it.
  [[nodiscard]] bool urgent() noexcept { return std::exchange(urgent_, false); }

  [[nodiscard]] std::size_t destinations() const noexcept { return destinations_.size(); }
  [[nodiscard]] std::size_t neighbours() const noexcept { return neighbours_.size(); }
  /// Rejected entries: too many destinations, or an invalid metric or sequence number.
  [[nodiscard]] std::uint64_t refused() const noexcept { return refused_; }

 private:
  struct Neighbour {
    double round_trip_ms = 10;  // a guess, until one is measured
    bool measured = false;
    double loss = 0;
    double cost = 11;  // the link's metric: follows noticeable changes of round trip and loss
    int failures = 0;
    Seconds last_seen{0.0};
  };
  struct Offer {
    std::uint64_t sequence = 0;
    double metric = 0;
    Seconds last_seen{0.0};
  };
  struct Destination {
    std::map<std::string, Offer, std::less<>> offers;  // by neighbour
    // Babel's feasibility distance: the newest sequence number advertised, and the smallest metric sent with it.
    std::uint64_t advertised_sequence = 0;
    double advertised_metric = kUnreachable;
    std::string next_hop;  // empty: none
    double metric = kUnreachable;
    std::uint64_t requested_sequence = 0;  // 0: no request is pending
    Seconds request_expires{0.0};
    Seconds last_seen{0.0};

    [[nodiscard]] bool is_feasible(const Offer& offer) const noexcept {
      return offer.sequence > advertised_sequence ||
             (offer.sequence == advertised_sequence && offer.metric < advertised_metric);
    }
  };
  using Destinations = std::map<std::string, Destination, std::less<>>;

  [[nodiscard]] Neighbour* find_or_add(std::string_view id, Seconds now);
  void update_cost(std::string_view id, Neighbour& neighbour, Seconds now);
  void on_route(std::string_view neighbour, const AdvertisedRoute& route, Seconds now);
  void on_sequence_request(std::string_view destination, std::uint64_t sequence, Seconds now);
  void select_route(const std::string& name, Destination& destination, Seconds now);
  void install_route(const std::string& name, Destination& destination, std::string_view hop, double metric);
  void remove_neighbour(std::string_view neighbour, Seconds now);

  std::string own_id_;
  LearningConfig config_;
  std::uint64_t own_sequence_ = 1;
  std::map<std::string, Neighbour, std::less<>> neighbours_;
  Destinations destinations_;
  std::vector<LearntRoute> changes_;
  std::uint64_t refused_ = 0;
  bool urgent_ = false;
};

}  // namespace peercore::routing
