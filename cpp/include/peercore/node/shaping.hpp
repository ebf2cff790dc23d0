#pragma once

#include <cstdint>
#include <map>
#include <string>
#include <unordered_map>

#include "peercore/bandwidth/shared_limit.hpp"
#include "peercore/link/message.hpp"
#include "peercore/net/scheduler.hpp"
#include "peercore/node/deliveries.hpp"

namespace peercore::node {

class Peer;

/// Runs a node's rate limits and its messages' deadlines on the scheduler. Not thread-safe.
class Shaping final : private net::TimerHeap::Handler {
 public:
  class Observer {
   public:
    /// The message has been removed from the peer's send queue and deliveries.
    virtual void on_expired(Peer& peer, Ticket ticket) = 0;

   protected:
    Observer() = default;
    Observer(const Observer&) = default;
    Observer& operator=(const Observer&) = default;
    ~Observer() = default;
  };

  /// All three outlive this.
  Shaping(net::Scheduler& scheduler, bandwidth::SharedLimit& limit, Observer& observer) noexcept
      : scheduler_(scheduler), limit_(limit), observer_(observer) {}
  Shaping(const Shaping&) = delete;
  Shaping& operator=(const Shaping&) = delete;
  ~Shaping() { scheduler_.cancel(timer_); }

  /// Records a peer's limit, also before the peer is known. `bandwidth::kUnlimited` lifts it.
  void set_limit(const std::string& peer_id, double rate);
  /// Gives the peer's session its recorded limit.
  void apply_limit(Peer& peer) const;
  /// Counts bytes that are sent without a link towards the node's limit. Returns how long to wait before sending more.
  [[nodiscard]] Seconds charge(std::size_t bytes) noexcept;

  /// The message at `place`, which has the ticket, expires unless it has begun to leave within that time.
  void add_deadline(Peer& peer, const link::Place& place, Ticket ticket, Seconds within);
  /// Call when a ticket has ended otherwise.
  void forget_deadline(Ticket ticket) noexcept;
  /// Call before writing, since the timer may be late.
  void expire();
  /// Call after writing: a link may be waiting for its turn now.
  void wake();

 private:
  struct Deadline {
    Peer* peer;
    link::Place place;
    Ticket ticket;
  };
  using Deadlines = std::multimap<Seconds, Deadline>;

  void on_timer(net::Timer timer, std::uint64_t tag) override;

  net::Scheduler& scheduler_;
  bandwidth::SharedLimit& limit_;
  Observer& observer_;
  std::unordered_map<std::string, double> peer_limits_;
  Deadlines deadlines_;
  std::unordered_map<Ticket, Deadlines::iterator> by_ticket_;
  net::Timer timer_;
  Seconds timer_at_ = Seconds::max();
};

}  // namespace peercore::node
