#include "peercore/node/handshakes.hpp"

namespace peercore::node {

std::optional<std::uint64_t> Handshakes::begin(std::uint64_t number, const std::string& source) {
  sources_.emplace(number, source);
  if (!source.empty()) {
    std::set<std::uint64_t>& same = by_source_[source];
    same.insert(number);
    if (same.size() > max_per_source_) {
      return *same.begin();
    }
  }
  return sources_.size() > max_ ? std::optional(sources_.begin()->first) : std::nullopt;
}

void Handshakes::end(std::uint64_t number) {
  const auto found = sources_.find(number);
  if (found == sources_.end()) {
    return;
  }
  if (const auto same = by_source_.find(found->second); same != by_source_.end()) {
    same->second.erase(number);
    if (same->second.empty()) {
      by_source_.erase(same);
    }
  }
  sources_.erase(found);
}

}  // namespace peercore::node
