#pragma once

#include <cstddef>
#include <cstdint>
#include <map>
#include <optional>
#include <set>
#include <string>
#include <unordered_map>

namespace peercore::node {

/// Bounds pending handshakes. Evicts the oldest of a source that is over its limit, else the oldest of all; an honest
/// handshake takes milliseconds and is rarely the oldest. Not thread-safe. O(log n).
class Handshakes {
 public:
  Handshakes(std::size_t max, std::size_t max_per_source) noexcept : max_(max), max_per_source_(max_per_source) {}

  /// Adds a connection, with increasing `number`. Returns one to evict, which counts until `end`. An empty source has
  /// no per-source limit.
  [[nodiscard]] std::optional<std::uint64_t> begin(std::uint64_t number, const std::string& source);
  /// Ignores an unknown number.
  void end(std::uint64_t number);

  [[nodiscard]] std::size_t size() const noexcept { return sources_.size(); }

 private:
  std::size_t max_;
  std::size_t max_per_source_;
  std::map<std::uint64_t, std::string> sources_;
  std::unordered_map<std::string, std::set<std::uint64_t>> by_source_;
};

}  // namespace peercore::node
