#include "peercore/dht/calls.hpp"

#include <algorithm>
#include <limits>

#include "peercore/base/assert.hpp"

namespace peercore::dht {
namespace {

std::uint64_t index_of(const Token& token) noexcept {
  std::uint64_t index = 0;
  std::memcpy(&index, token.data(), sizeof index);
  return index;
}

}  // namespace

const Call* Calls::next_to_send(Seconds now) {
  if (now >= burst_ends_) {
    ++burst_;
    unanswered_ = 0;
    burst_ends_ = now + kBurstTime;
  }
  if (waiting_.empty() || unanswered_ >= kWindow) {
    return nullptr;
  }
  const std::uint64_t index = index_of(waiting_.front().token);
  Call& call = sent_[index] = std::move(waiting_.front());
  waiting_.pop_front();
  call.burst = burst_;
  ++unanswered_;
  stages_[0].emplace_back(now + kStageTimes[0], index);
  return &call;
}

const Call* Calls::find(const Token& token) const {
  const auto found = sent_.find(index_of(token));
  return found != sent_.end() && found->second.token == token ? &found->second : nullptr;
}

Call Calls::take(const Call& call) {
  Call taken = std::move(sent_.extract(index_of(call.token)).mapped());
  PEERCORE_ASSERT(taken.stage != Call::Stage::failed && (taken.burst != burst_ || unanswered_ > 0));
  unanswered_ -= taken.burst == burst_ ? 1 : 0;
  auto& stage = stages_[static_cast<std::size_t>(taken.stage)];
  while (!stage.empty() && !sent_.contains(stage.front().second)) {
    stage.pop_front();
  }
  return taken;
}

std::optional<Call> Calls::next_overdue(Seconds now) {
  for (std::size_t i = 0; i < stages_.size(); ++i) {
    while (!stages_[i].empty() && stages_[i].front().first <= now) {
      const auto found = sent_.find(stages_[i].front().second);
      stages_[i].pop_front();
      if (found == sent_.end()) {
        continue;
      }
      found->second.stage = static_cast<Call::Stage>(i + 1);
      if (found->second.stage == Call::Stage::failed) {
        return std::move(sent_.extract(found).mapped());
      }
      stages_[i + 1].emplace_back(now + kStageTimes[i + 1], found->first);
      return found->second;
    }
  }
  return std::nullopt;
}

Seconds Calls::deadline() const noexcept {
  Seconds earliest = waiting_.empty() ? Seconds(std::numeric_limits<double>::infinity()) : burst_ends_;
  for (const auto& stage : stages_) {
    earliest = stage.empty() ? earliest : std::min(earliest, stage.front().first);
  }
  return earliest;
}

}  // namespace peercore::dht
