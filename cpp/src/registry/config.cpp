#include "peercore/registry/config.hpp"

#include <limits>
#include <string>
#include <tuple>
#include <utility>

#include "peercore/base/key_table.hpp"

namespace peercore::registry {
namespace {

Result<void> validate_times(const Config& config) {
  const std::pair<const char*, std::int64_t> times[] = {{"expire_after", config.expire_after_us},
                                                        {"max_drift", config.max_drift_us.value_or(0)},
                                                        {"tombstone_ttl", config.tombstone_ttl_us}};
  for (const auto& [name, us] : times) {
    if (us < 0) {
      return Error{Errc::invalid_config, std::string(name) + " must not be negative"};
    }
  }
  return {};
}

Result<void> validate_sizes(const Limits& limits) {
  constexpr std::size_t kMaxEntries = KeyTable<char>::kMaxSize;
  constexpr std::size_t kMaxItems = std::size_t{1} << 24U;
  const std::tuple<const char*, std::size_t, std::size_t> sizes[] = {
      {"max_entries", limits.max_entries, kMaxEntries},
      {"max_bytes", limits.max_bytes, std::numeric_limits<std::size_t>::max()},
      {"max_text_bytes", limits.max_text_bytes, kMaxItems},
      {"max_capabilities", limits.max_capabilities, kMaxItems},
      {"max_capability_bytes", limits.max_capability_bytes, kMaxItems},
      {"max_clock_nodes", limits.max_clock_nodes, kMaxItems},
      {"max_message_entries", limits.max_message_entries, kMaxEntries},
      {"max_known_nodes", limits.max_known_nodes, kMaxEntries}};
  for (const auto& [name, value, max] : sizes) {
    if (value == 0 || value > max) {
      return Error{Errc::invalid_config, std::string(name) + " must be between 1 and " + std::to_string(max)};
    }
  }
  return {};
}

// An entry's lists are blocks of bytes whose lengths are 32-bit numbers.
Result<void> validate_blocks(const Limits& limits) {
  constexpr std::uint64_t kMaxBlockBytes = std::uint64_t{1} << 31U;
  constexpr std::uint64_t kItemHeader = 12;  // the larger one, of a clock's item
  if (limits.max_capabilities * (limits.max_capability_bytes + kItemHeader) > kMaxBlockBytes) {
    return Error{Errc::invalid_config, "max_capabilities of max_capability_bytes each must fit into 2 GB"};
  }
  if (limits.max_clock_nodes * (limits.max_text_bytes + kItemHeader) > kMaxBlockBytes) {
    return Error{Errc::invalid_config, "max_clock_nodes of max_text_bytes each must fit into 2 GB"};
  }
  return {};
}

}  // namespace

Result<void> Config::validate() const {
  PEERCORE_RETURN_IF_ERROR(validate_times(*this));
  PEERCORE_RETURN_IF_ERROR(validate_sizes(limits));
  return validate_blocks(limits);
}

}  // namespace peercore::registry
