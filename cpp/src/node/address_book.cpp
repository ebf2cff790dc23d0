#include "peercore/node/address_book.hpp"

#include <algorithm>
#include <array>
#include <tuple>
#include <utility>

#include "peercore/base/backoff.hpp"

namespace peercore::node {
namespace {

constexpr int kBrokerRank = 6;
constexpr std::array<std::pair<std::string_view, int>, 12> kRanks{{{"memory", 0},
                                                                   {"pipe", 1},
                                                                   {"unix", 1},
                                                                   {"tcp", 2},
                                                                   {"tls", 2},
                                                                   {"quic", 3},
                                                                   {"ws", 4},
                                                                   {"wss", 4},
                                                                   {"turn", 5},
                                                                   {"relay", 7},
                                                                   {"relay+ws", 8},
                                                                   {"relay+wss", 8}}};

// With a margin, so that jitter does not move a link back and forth.
bool is_clearly_faster(Seconds one, Seconds other) noexcept { return one < other * 0.8 - Seconds{0.002}; }

}  // namespace

int rank_of(std::string_view scheme) noexcept {
  const auto* const found =
      std::find_if(kRanks.begin(), kRanks.end(), [&](const auto& each) { return each.first == scheme; });
  return found != kRanks.end() ? found->second : kBrokerRank;
}

bool AddressBook::set(Origin origin, const std::vector<Endpoint>& endpoints) {
  const auto dropped = [&](const Address& address) {
    return address.origin == origin && (origin == Origin::added || !address.linked_at) &&
           std::find(endpoints.begin(), endpoints.end(), address.endpoint) == endpoints.end();
  };
  bool changed = std::erase_if(addresses_, dropped) > 0;
  for (const Endpoint& endpoint : endpoints) {
    const auto known = std::find_if(addresses_.begin(), addresses_.end(),
                                    [&](const Address& address) { return address.endpoint == endpoint; });
    if (known == addresses_.end()) {
      addresses_.push_back({endpoint, origin});
      changed = true;
    } else if (origin <= known->origin) {
      known->origin = origin;
      std::rotate(known, known + 1, addresses_.end());
    }
  }
  return changed;
}

bool AddressBook::has_added() const noexcept {
  return std::any_of(addresses_.begin(), addresses_.end(),
                     [](const Address& address) { return address.origin == Origin::added; });
}

bool AddressBook::has_untried() const noexcept {
  return std::any_of(addresses_.begin(), addresses_.end(), [](const Address& address) { return address.failure == 0; });
}

bool AddressBook::has_failed(const Endpoint& endpoint) const noexcept {
  const Address* const address = find(endpoint);
  return address != nullptr && address->failure != 0;
}

// Added addresses come in any order. Learned ones come in the order of their sources, which is kept, but for relays.
std::optional<Endpoint> AddressBook::next() const {
  const auto order = [](const Address& address) {
    const bool added = address.origin == Origin::added;
    return std::tuple(address.failure, address.origin,
                      added ? rank_of(address.endpoint.scheme()) : (address.endpoint.relay ? 1 : 0),
                      added ? address.round_trip.value_or(Seconds::max()) : Seconds{0});
  };
  const auto best = std::min_element(addresses_.begin(), addresses_.end(),
                                     [&](const Address& a, const Address& b) { return order(a) < order(b); });
  return best != addresses_.end() ? std::optional(best->endpoint) : std::nullopt;
}

void AddressBook::on_linked(const Endpoint& endpoint, Seconds now) {
  if (!contains(endpoint)) {
    const auto is_added = [](const Address& address) { return address.origin == Origin::added; };
    if (std::count_if(addresses_.begin(), addresses_.end(), is_added) == 1) {
      std::erase_if(addresses_, is_added);
    }
    addresses_.push_back({endpoint});
  }
  for (Address& address : addresses_) {
    address.probe_at = std::exchange(address.failure, 0) == 0 ? now : address.probe_at;
    address.linked_at = address.endpoint == endpoint ? std::optional(now) : std::nullopt;
  }
}

void AddressBook::on_failed(const Endpoint& endpoint, Seconds now) {
  if (Address* const address = find(endpoint)) {
    if (const auto since = std::exchange(address->linked_at, std::nullopt); since && now >= *since + kStable) {
      address->failures_in_a_row = 0;
    }
    address->failure = ++failures_;
    address->round_trip.reset();
    address->probe_at = now + backoff_delay(address->failures_in_a_row++, kFirstProbe, kMaxProbe);
  }
}

void AddressBook::on_probed(const Endpoint& endpoint, Seconds round_trip) {
  if (Address* const address = find(endpoint)) {
    address->failure = 0;
    address->round_trip = address->round_trip ? std::min(round_trip, address->last_sample) : round_trip;
    address->last_sample = round_trip;
  }
}

bool AddressBook::has_alternative(const Route& route) const {
  // Whoever has found one address may find another.
  return addresses_.size() > 1 || std::any_of(addresses_.begin(), addresses_.end(), [&](const Address& address) {
           return address.origin == Origin::found || address.endpoint.scheme() != route.scheme;
         });
}

std::vector<Endpoint> AddressBook::all() const {
  std::vector<Endpoint> endpoints;
  endpoints.reserve(addresses_.size());
  for (const Address& address : addresses_) {
    endpoints.push_back(address.endpoint);
  }
  return endpoints;
}

std::vector<Endpoint> AddressBook::take_due_probes(const Route& route, Seconds now) {
  std::vector<Endpoint> due;
  bool compares = false;
  for (Address& address : addresses_) {
    if (const Prospect hope = prospect(address, route); hope != Prospect::none && now >= address.probe_at) {
      address.probe_at = now + kMaxProbe;
      due.push_back(address.endpoint);
      compares = compares || hope == Prospect::if_faster;
    }
  }
  if (compares && route.endpoint) {
    due.push_back(*route.endpoint);
  }
  return due;
}

std::optional<Endpoint> AddressBook::better_than(const Route& route) const {
  const Address* const current = route.endpoint ? find(*route.endpoint) : nullptr;
  std::optional<Endpoint> best;
  std::tuple<int, Origin, Seconds> best_order;
  for (const Address& address : addresses_) {
    if (!address.round_trip) {
      continue;
    }
    const Prospect hope = prospect(address, route);
    const bool faster =
        current != nullptr && current->round_trip && is_clearly_faster(*address.round_trip, *current->round_trip);
    const std::tuple order(rank_of(address.endpoint.scheme()), address.origin, *address.round_trip);
    if ((hope == Prospect::better || (hope == Prospect::if_faster && faster)) && (!best || order < best_order)) {
      best = address.endpoint;
      best_order = order;
    }
  }
  return best;
}

// A link over an added address never moves to a learned one while it works.
AddressBook::Prospect AddressBook::prospect(const Address& address, const Route& route) const {
  const Address* const current = route.endpoint ? find(*route.endpoint) : nullptr;
  const bool added = address.origin == Origin::added;
  const bool on_added = current != nullptr && current->origin == Origin::added;
  const int gain = rank_of(route.scheme) - rank_of(address.endpoint.scheme());
  if (&address == current || gain < 0 || (on_added && !added)) {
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

const AddressBook::Address* AddressBook::find(const Endpoint& endpoint) const noexcept {
  const auto found = std::find_if(addresses_.begin(), addresses_.end(),
                                  [&](const Address& address) { return address.endpoint == endpoint; });
  return found != addresses_.end() ? &*found : nullptr;
}

AddressBook::Address* AddressBook::find(const Endpoint& endpoint) noexcept {
  return const_cast<Address*>(std::as_const(*this).find(endpoint));
}

}  // namespace peercore::node
