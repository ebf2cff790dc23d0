#pragma once

#include <cstddef>
#include <cstdint>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "peercore/base/clock.hpp"
#include "peercore/node/endpoint.hpp"

namespace peercore::node {

/// Lower is preferred: memory; pipes and Unix sockets; TCP and TLS; QUIC; WebSockets; TURN; brokers and plug-ins;
/// relays; relays over WebSockets, through which no hole can be punched.
[[nodiscard]] int rank_of(std::string_view scheme) noexcept;

/// What a link runs over.
struct Route {
  std::string scheme;
  std::optional<Endpoint> endpoint;  ///< unset if the link was accepted, or its stream was handed to the node
};

/// A peer's addresses and what is known of each. Decides which to dial, which to probe, and when to move a link.
///
/// No I/O and no clock. Not thread-safe.
class AddressBook {
 public:
  /// Who named an address, in the order of dialling.
  enum class Origin : std::uint8_t { added, found, hint };

  /// The back-off of probes, and their timeout: an address that works again is in use after about 20 s at the latest.
  static constexpr Seconds kFirstProbe{1.0};
  static constexpr Seconds kMaxProbe{8.0};
  static constexpr Seconds kProbeTimeout{10.0};
  /// An address that has carried a link for this long begins its back-off anew.
  static constexpr Seconds kStable{30.0};

  /// Replaces the addresses of one origin, and returns whether anything changed. The learned address that carried the
  /// last link stays, so that false hints cannot displace it.
  bool set(Origin origin, const std::vector<Endpoint>& endpoints);

  [[nodiscard]] std::size_t size() const noexcept { return addresses_.size(); }
  [[nodiscard]] bool contains(const Endpoint& endpoint) const noexcept { return find(endpoint) != nullptr; }
  [[nodiscard]] bool has_added() const noexcept;
  /// Whether some address has not failed since the last link.
  [[nodiscard]] bool has_untried() const noexcept;
  [[nodiscard]] bool has_failed(const Endpoint& endpoint) const noexcept;
  /// The best address that has not failed; else the one that failed longest ago.
  [[nodiscard]] std::optional<Endpoint> next() const;

  /// A link has opened over a dialled address. An unknown one is added, in place of a single added one.
  void on_linked(const Endpoint& endpoint, Seconds now);
  /// A dial or a probe has failed, or a link was lost or has gone silent.
  void on_failed(const Endpoint& endpoint, Seconds now);
  void on_probed(const Endpoint& endpoint, Seconds round_trip);

  /// Whether a link over `route` could go elsewhere, so that its silence is worth noticing early.
  [[nodiscard]] bool has_alternative(const Route& route) const;
  [[nodiscard]] std::vector<Endpoint> all() const;
  /// The addresses to probe now, because they may be better than `route`; and `route` itself, to compare round trips.
  [[nodiscard]] std::vector<Endpoint> take_due_probes(const Route& route, Seconds now);
  /// The best address that has responded to its last probe and is better than `route`.
  [[nodiscard]] std::optional<Endpoint> better_than(const Route& route) const;

 private:
  struct Address {
    Endpoint endpoint;
    Origin origin = Origin::added;
    std::uint64_t failure = 0;       ///< the number of its last failure; 0: none since the last link
    unsigned failures_in_a_row = 0;  ///< for the back-off
    Seconds probe_at{0};
    std::optional<Seconds> linked_at{};   ///< set for the address of the last link, until it fails
    std::optional<Seconds> round_trip{};  ///< the lower of the last two probes'; unset after a failure
    Seconds last_sample{0};
  };
  enum class Prospect : std::uint8_t { none, if_faster, better };

  [[nodiscard]] const Address* find(const Endpoint& endpoint) const noexcept;
  [[nodiscard]] Address* find(const Endpoint& endpoint) noexcept;
  [[nodiscard]] Prospect prospect(const Address& address, const Route& route) const;

  std::vector<Address> addresses_;  ///< within an origin, in the order given
  std::uint64_t failures_ = 0;
};

}  // namespace peercore::node
