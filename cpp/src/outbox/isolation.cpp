#include "peercore/outbox/isolation.hpp"

#include <utility>

namespace peercore::outbox {
namespace {

// Whether a period is still running. It ends if the clock is set back.
bool is_within(Seconds length, std::optional<Seconds> since, Seconds now) noexcept {
  return since && *since <= now && now - *since < length;
}

}  // namespace

Decision Isolation::decide(Lease& lease, Seconds now, std::optional<Seconds> last_start) noexcept {
  if (lease.alone) {
    if (!is_within(kRecoveryGap, last_suspect_at_, now)) {
      halt_began_ = now;
      isolated_count_ = 0;
    }
    last_suspect_at_ = now;
    lease.alone = lease.repeat_suspect || isolated_count_ < max_isolated_;
  }
  if (!lease.alone && isolated_ == nullptr) {
    return Decision::send;
  }
  if (is_within(kMaxAlone, halt_began_, now)) {
    // Sends that have run for a long time are unlikely to crash the process, or to end soon.
    if (is_within(kMaxAlone, last_start, now)) {
      return Decision::halt;
    }
  } else if (!lease.repeat_suspect) {
    lease.alone = false;
  }
  return lease.alone && is_turn_taken(now) ? Decision::skip : Decision::send;
}

Lease* Isolation::started(Lease& suspect, Seconds now) noexcept {
  Lease* cleared = nullptr;
  if (isolated_ != nullptr && !is_turn_taken(now)) {
    cleared = std::exchange(isolated_, nullptr);
    cleared->alone = false;
  }
  if (suspect.alone) {
    isolated_ = &suspect;
    isolated_at_ = now;
    isolated_count_ += suspect.repeat_suspect ? 0 : 1;
  }
  return cleared;
}

void Isolation::finished(const Lease& lease) noexcept {
  if (&lease == isolated_) {
    isolated_ = nullptr;
  }
}

bool Isolation::is_turn_taken(Seconds now) const noexcept {
  return isolated_ != nullptr && isolated_->repeat_suspect && is_within(kMaxAlone, isolated_at_, now);
}

}  // namespace peercore::outbox
