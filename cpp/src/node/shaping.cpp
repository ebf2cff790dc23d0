#include "peercore/node/shaping.hpp"

#include <algorithm>

#include "peercore/node/peer.hpp"

namespace peercore::node {

void Shaping::set_limit(const std::string& peer_id, double rate) {
  if (rate == bandwidth::kUnlimited) {
    peer_limits_.erase(peer_id);
  } else {
    peer_limits_[peer_id] = rate;
  }
}

void Shaping::apply_limit(Peer& peer) const {
  const auto found = peer_limits_.find(peer.id);
  peer.session->pacer().set_rate(found != peer_limits_.end() ? found->second : bandwidth::kUnlimited, scheduler_.now());
}

Seconds Shaping::charge(std::size_t bytes) noexcept {
  const Seconds now = scheduler_.now();
  limit_.pacer().charge(bytes, now);
  return std::max(limit_.pacer().next_time(), now) - now;
}

void Shaping::add_deadline(Peer& peer, const link::Place& place, Ticket ticket, Seconds within) {
  by_ticket_[ticket] = deadlines_.emplace(scheduler_.now() + within, Deadline{&peer, place, ticket});
  wake();
}

void Shaping::forget_deadline(Ticket ticket) noexcept {
  if (const auto found = by_ticket_.empty() ? by_ticket_.end() : by_ticket_.find(ticket); found != by_ticket_.end()) {
    deadlines_.erase(found->second);
    by_ticket_.erase(found);
  }
}

void Shaping::expire() {
  while (!deadlines_.empty() && deadlines_.begin()->first <= scheduler_.now()) {
    const Deadline due = deadlines_.begin()->second;
    forget_deadline(due.ticket);
    if (due.peer->session->cancel(due.place)) {
      due.peer->deliveries.remove(due.place);
      observer_.on_expired(*due.peer, due.ticket);
    }
  }
}

void Shaping::wake() {
  const Seconds next = std::min(limit_.next_time(), deadlines_.empty() ? Seconds::max() : deadlines_.begin()->first);
  if (next < timer_at_) {
    scheduler_.cancel(timer_);
    timer_ = scheduler_.schedule(next, *this);
    timer_at_ = next;
  }
}

void Shaping::on_timer(net::Timer /*timer*/, std::uint64_t /*tag*/) {
  timer_at_ = Seconds::min();  // the links that are served do not set it again
  expire();
  limit_.serve(scheduler_.now());
  timer_at_ = Seconds::max();
  wake();
}

}  // namespace peercore::node
