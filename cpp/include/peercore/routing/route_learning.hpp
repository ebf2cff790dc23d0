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
  std::uint64_t sequence = 0;  ///< given out by the destination alone; the larger, the newer
  double metric = 0;           ///< milliseconds, weighted by loss; kUnreachable withdraws
};

/// What a node tells a neighbour.
struct Advertisement {
  std::vector<AdvertisedRoute> routes;
  /// Sequence number requests (destination, number), which are forwarded to the destination.
  std::vector<std::pair<std::string, std::uint64_t>> wanted;
};

/// A route that was learnt, has changed, or (kUnreachable) was given up.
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

/// Learns routes from neighbours and tells them its own: a loop-free distance-vector protocol.
///
/// It follows Babel (RFC 8966): an offer is taken only when it is nearer than anything this node has itself told others
/// since the destination's last sequence number (section 2.4), so no neighbour can be offering this node's own route
/// back. When that leaves no offer, a newer number is asked for, and the destination gives one out. What a neighbour
/// would send over this node is told it as unreachable (split horizon with poisoned reverse).
///
/// Differences from Babel: whole tables go over reliable requests, so there are no acknowledgements and no hellos; the
/// cost of a link is measured on the advertisements themselves.
/// Thread safety: none. Time: any monotonic clock. Not a defence against a neighbour that lies: it can draw messages to
/// itself as every distance vector lets it.
class RouteLearning {
 public:
  static constexpr std::size_t kMaxIdBytes = 512;
  /// JSON readers everywhere keep integers up to here.
  static constexpr std::uint64_t kLastSequence = (std::uint64_t{1} << 53U) - 1;

  explicit RouteLearning(std::string own_id, const LearningConfig& config = {})
      : own_id_(std::move(own_id)), config_(config) {}

  /// An advertisement was taken by the neighbour after that time; nothing: it was not. The third failure in a row gives
  /// the neighbour up until it is heard of again.
  void exchanged(std::string_view neighbour, std::optional<Seconds> round_trip, Seconds now);
  /// Applies a neighbour's advertisement. False when it is one neighbour too many, or its id is too long.
  bool receive(std::string_view neighbour, const Advertisement& said, Seconds now);
  /// What is to be told to a neighbour now.
  [[nodiscard]] Advertisement advertise(std::string_view neighbour, Seconds now);
  /// Expires advertisements that were not renewed.
  void tick(Seconds now);

  /// What has changed since the last call, in order.
  [[nodiscard]] std::vector<LearntRoute> changes() { return std::exchange(changes_, {}); }
  /// Whether a change should be advertised now rather than at the next interval. True once.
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
    double cost = 11;  // the link's metric: follows the two above in steps
    int failures = 0;
    Seconds heard{0.0};
  };
  struct Offer {
    std::uint64_t sequence = 0;
    double metric = 0;
    Seconds heard{0.0};
  };
  struct Destination {
    std::map<std::string, Offer, std::less<>> offers;  // by neighbour
    // The nearest that this node has told others since `told_sequence`.
    std::uint64_t told_sequence = 0;
    double told_metric = kUnreachable;
    std::string next_hop;  // empty: none
    double metric = kUnreachable;
    std::uint64_t wanted = 0;  // a sequence number that is asked for; 0: none
    Seconds wanted_until{0.0};
    Seconds heard{0.0};

    [[nodiscard]] bool is_feasible(const Offer& offer) const noexcept {
      return offer.sequence > told_sequence || (offer.sequence == told_sequence && offer.metric < told_metric);
    }
  };
  using Destinations = std::map<std::string, Destination, std::less<>>;

  [[nodiscard]] Neighbour* neighbour(std::string_view id, Seconds now);
  void update_cost(std::string_view id, Neighbour& neighbour, Seconds now);
  void take(std::string_view neighbour, const AdvertisedRoute& route, Seconds now);
  void ask(std::string_view destination, std::uint64_t sequence, Seconds now);
  void choose(const std::string& name, Destination& destination, Seconds now);
  void follow(const std::string& name, Destination& destination, std::string_view hop, double metric);
  void give_up(std::string_view neighbour, Seconds now);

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
