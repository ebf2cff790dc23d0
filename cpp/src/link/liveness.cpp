#include "peercore/link/liveness.hpp"

namespace peercore::link {

void Liveness::probe(Seconds now) noexcept {
  measure(now);
  if (!probed_at_) {
    probed_at_ = now;
  }
}

void Liveness::on_time(Seconds now) noexcept {
  if (!probed_at_ && now >= received_at_ + keep_alive_) {
    probe(now);
  }
}

std::uint64_t Liveness::ping(Seconds now) noexcept {
  ping_due_ = false;
  ping_at_ = now;
  return timed_ = next_number();
}

void Liveness::on_pong(std::uint64_t number, Seconds now) noexcept {
  if (ping_at_ && number >= timed_ && number <= number_) {
    round_trip_ = now - *ping_at_;
    ping_at_.reset();
  }
}

}  // namespace peercore::link
