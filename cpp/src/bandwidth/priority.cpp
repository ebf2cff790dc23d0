#include "peercore/bandwidth/priority.hpp"

#include <algorithm>
#include <bit>

namespace peercore::bandwidth {

double PriorityScheduler::start_of(std::size_t index) const noexcept {
  return std::max(finish_[index], virtual_time_ - (index == 0 ? kCriticalBurst : 0));
}

Priority PriorityScheduler::next(Priorities ready) const noexcept {
  auto best = static_cast<std::size_t>(std::countr_zero(ready));
  for (std::size_t index = best + 1; (ready >> index) != 0; ++index) {
    if (((ready >> index) & 1U) != 0 && start_of(index) < start_of(best)) {
      best = index;
    }
  }
  return static_cast<Priority>(best);
}

void PriorityScheduler::charge(Priority priority, std::size_t bytes) noexcept {
  const auto index = static_cast<std::size_t>(priority);
  const double start = start_of(index);
  virtual_time_ = std::max(virtual_time_, start);
  finish_[index] = start + static_cast<double>(bytes << index);
}

}  // namespace peercore::bandwidth
