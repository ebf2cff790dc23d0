#pragma once

#include <cstddef>
#include <cstdint>
#include <functional>
#include <memory>
#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "peercore/bandwidth/congestion.hpp"
#include "peercore/base/result.hpp"
#include "peercore/link/session.hpp"
#include "peercore/net/timer_heap.hpp"
#include "peercore/node/address_book.hpp"
#include "peercore/node/deliveries.hpp"
#include "peercore/node/endpoint.hpp"
#include "peercore/node/probe.hpp"

namespace peercore::node {

class Connection;
class Peer;

/// Called once with the outcome of linking to a peer.
using Linked = std::function<void(Result<Peer*>)>;

/// A node's record of a peer. Only the node modifies it. Not thread-safe.
///
///   State       Shown by                               Next
///   unlinked    none of the below                      dialling when a link is needed; opening if the peer dials
///   dialling    `dial`, or `redial_at` between dials   opening once authenticated; unlinked at `give_up_at`
///   opening     `connections`, but no `connection`     linked after the hellos
///   linked      `connection`                           draining if either side leaves; dialling or unlinked if lost
///   draining    `leaving`                              dialling or unlinked once that connection has closed
///
/// These are not one variable, because they overlap: a new link may be dialled while the old one works or drains.
class Peer {
 public:
  explicit Peer(std::string peer_id) : id(std::move(peer_id)) {}
  Peer(const Peer&) = delete;
  Peer& operator=(const Peer&) = delete;

  const std::string id;
  std::optional<Endpoint> endpoint;  ///< the one of `addresses` in use; unset for a peer that has only dialled in
  bool wanted = false;               ///< dialled by this node, so redialled when lost

  AddressBook addresses;
  Route route;  ///< of `connection`
  std::vector<std::unique_ptr<Probe>> probes;
  net::Timer check_at;
  Seconds pinged_at{0};                 ///< to detect silence
  Seconds busy_until{0};                ///< until when silence is looked for early
  std::uint64_t received_at_check = 0;  ///< `link::Traffic::received` at the last check
  unsigned searches = 0;                ///< since the last link
  bool sought = false;                  ///< known only by its id so far (`Node::seek`)

  std::unique_ptr<link::Session> session;
  Connection* connection = nullptr;  ///< carries the session
  Connection* leaving = nullptr;     ///< still draining the session
  std::size_t connections = 0;       ///< including opening and closing ones
  Deliveries deliveries;
  bandwidth::CongestionGauge congestion;
  std::size_t requests = 0;    ///< ours, outstanding
  std::size_t unanswered = 0;  ///< the peer's, not yet responded to
  bool full = false;           ///< a response did not fit into the send queue
  std::size_t expected = 0;    ///< responses awaited through `Node::expect`

  std::uint64_t dial = 0;  ///< the pending attempt; 0: none
  unsigned redials = 0;    ///< since the last link
  net::Timer redial_at;
  net::Timer give_up_at;
  std::uint64_t last_chance = 0;  ///< once `give_up_at` has passed: the newest connection that is still waited for
  std::optional<Seconds> displaced_since;  ///< the first of a series of `Node::on_displaced`
  Seconds displaced_at{0};                 ///< the latest
  Seconds seen_at{0};
  std::optional<Error> last_error;  ///< of the last dial; cleared by a link
  std::vector<Linked> linked;       ///< waiters for the next link

  double allowance = 0;   ///< tokens for `Config::max_message_rate`; negative while throttled
  Seconds counted_at{0};  ///< when `allowance` was updated
  net::Timer resume_at;   ///< scheduled while throttled

  bool pinned = false;              ///< the owner keeps a reference: never evict
  std::shared_ptr<void> user_data;  ///< the owner's data

  [[nodiscard]] bool needs_link() const noexcept {
    return session->waiting_bytes() > 0 || requests > 0 || !linked.empty();
  }
};

}  // namespace peercore::node
