#pragma once

#include <algorithm>
#include <array>
#include <cstddef>
#include <cstdint>
#include <utility>
#include <vector>

#include "peercore/link/message.hpp"

namespace peercore::node {

/// The owner's opaque token for an awaited message or request.
using Ticket = std::uintptr_t;

/// The messages to one peer whose acknowledgement is awaited. Not thread-safe.
class Deliveries {
 public:
  void add(link::Place place, Ticket ticket) { of(place.lane).waiting.push_back({place.end, ticket}); }

  /// Forgets the ticket that was added for this place.
  void remove(link::Place place) noexcept {
    std::vector<Item>& waiting = of(place.lane).waiting;
    const auto found =
        std::partition_point(waiting.begin(), waiting.end(), [&](const Item& each) { return each.end < place.end; });
    if (found != waiting.end() && found->end == place.end) {
      found->ticket = 0;
    }
    while (waiting.size() > of(place.lane).first && waiting.back().ticket == 0) {
      waiting.pop_back();
    }
  }

  /// Calls `done(ticket)` for each acknowledged message, in sending order. `done` may add more.
  template <class Done>
  void acknowledge(link::Place up_to, Done done) {
    Queue& queue = of(up_to.lane);
    while (queue.first < queue.waiting.size() && queue.waiting[queue.first].end <= up_to.end) {
      if (const Ticket ticket = queue.waiting[queue.first++].ticket; ticket != 0) {
        done(ticket);
      }
    }
    if (2 * queue.first >= queue.waiting.size()) {
      queue.waiting.erase(queue.waiting.begin(), queue.waiting.begin() + static_cast<std::ptrdiff_t>(queue.first));
      queue.first = 0;
    }
  }

  /// A message that is not acknowledged.
  struct Remaining {
    Ticket ticket;
    link::Lane lane;
    std::uint64_t end;
  };

  /// Removes and returns the remaining messages.
  [[nodiscard]] std::vector<Remaining> take_all() {
    std::vector<Remaining> all;
    for (std::size_t lane = 0; lane < link::kLanes; ++lane) {
      const Queue taken = std::exchange(queues_[lane], {});
      for (std::size_t i = taken.first; i < taken.waiting.size(); ++i) {
        if (const Item& item = taken.waiting[i]; item.ticket != 0) {
          all.push_back({item.ticket, static_cast<link::Lane>(lane), item.end});
        }
      }
    }
    return all;
  }

 private:
  struct Item {
    std::uint64_t end;
    Ticket ticket;  ///< 0: removed
  };
  struct Queue {
    std::vector<Item> waiting;
    std::size_t first = 0;  ///< those before it are done
  };
  [[nodiscard]] Queue& of(link::Lane lane) noexcept { return queues_[static_cast<std::size_t>(lane)]; }

  std::array<Queue, link::kLanes> queues_;
};

}  // namespace peercore::node
