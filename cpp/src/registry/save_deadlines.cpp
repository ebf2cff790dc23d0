#include "peercore/registry/save_deadlines.hpp"

#include <algorithm>

namespace peercore::registry {
namespace {

constexpr std::int64_t kMaxSaveWaitUs = 15'000'000;
constexpr std::int64_t kDefaultTimeoutUs = 60'000'000;
// Time for the timer and the write, and for another worker to take over from one that has exited.
constexpr std::int64_t kSaveMarginUs = 5'000'000;
constexpr std::int64_t kDeadlineResolutionUs = 100'000;

}  // namespace

std::int64_t SaveDeadlines::max_wait_us(std::int64_t gap_us, bool is_first) noexcept {
  if (gap_us < 0) {  // the clock was set back, so the stored heartbeat lies in the future
    return 0;
  }
  const std::int64_t until_timeout_us = kDefaultTimeoutUs - kSaveMarginUs - gap_us;
  return std::clamp<std::int64_t>(std::min(is_first ? kMaxSaveWaitUs : gap_us / 2, until_timeout_us), 0,
                                  kMaxSaveWaitUs);
}

void SaveDeadlines::add(Number number, std::int64_t due_us, std::int64_t now_us) {
  if (!deadlines_.empty()) {
    number = std::max(number, deadlines_.back().number);
  }
  // The save of this heartbeat includes the earlier ones, so their deadlines matter only if they are sooner.
  while (!deadlines_.empty() && deadlines_.back().due_us >= due_us) {
    deadlines_.pop_back();
  }
  if (!deadlines_.empty() && due_us - deadlines_.back().due_us < kDeadlineResolutionUs) {
    deadlines_.back().number = number;
  } else {
    deadlines_.push_back({number, due_us});
  }
  // Deadlines pile up while saves fail. One that has passed says as much as all of them.
  while (deadlines_.size() > 1 && deadlines_[1].due_us <= now_us) {
    deadlines_.pop_front();
  }
}

bool SaveDeadlines::add_if_overdue(Number number, std::int64_t now_us) noexcept {
  if (deadlines_.empty() || deadlines_.back().due_us > now_us) {
    return false;
  }
  deadlines_.back().number = std::max(number, deadlines_.back().number);
  return true;
}

void SaveDeadlines::drop_saved(Number saved) noexcept {
  while (!deadlines_.empty() && deadlines_.front().number <= saved) {
    deadlines_.pop_front();
  }
}

std::optional<std::int64_t> SaveDeadlines::earliest() const noexcept {
  return deadlines_.empty() ? std::nullopt : std::optional(deadlines_.front().due_us);
}

}  // namespace peercore::registry
