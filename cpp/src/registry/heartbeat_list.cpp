#include "peercore/registry/heartbeat_list.hpp"

#include "peercore/base/big_endian.hpp"
#include "peercore/crypto/base64.hpp"

namespace peercore::registry {
namespace {

constexpr std::size_t kItemBytes = kListedHeartbeatChars / 4 * 3;
// Where each field begins in an item.
constexpr std::size_t kAtHeartbeat = 8;
constexpr std::size_t kAtOffset = 16;
constexpr std::size_t kAtVersion = 20;
constexpr std::size_t kAtFlags = 28;

constexpr std::uint64_t kNeedsEntry = 1;
constexpr std::int32_t kSecondsPerDay = 86'400;

// Whether the time has a text form in which other nodes can read it. Its moment is checked when it is merged.
bool has_valid_offset(ZonedTime time) noexcept {
  return time.offset_s > -kSecondsPerDay && time.offset_s < kSecondsPerDay;
}

}  // namespace

std::string encode_heartbeats(const std::vector<ListedHeartbeat>& list) {
  std::string bytes(list.size() * kItemBytes, '\0');
  char* at = bytes.data();
  for (const ListedHeartbeat& item : list) {
    at = put_number<8>(at, item.static_fingerprint);
    at = put_number<8>(at, static_cast<std::uint64_t>(item.last_heartbeat.us));
    at = put_number<4>(at, static_cast<std::uint32_t>(item.last_heartbeat.offset_s));
    at = put_number<8>(at, static_cast<std::uint64_t>(item.version));
    at = put_number<2>(at, item.needs_entry ? kNeedsEntry : 0);
  }
  return crypto::base64_encode(bytes);
}

std::optional<std::vector<ListedHeartbeat>> decode_heartbeats(std::string_view text) {
  const std::optional<std::string> bytes = crypto::base64_decode(text);
  if (!bytes || bytes->size() % kItemBytes != 0) {
    return std::nullopt;
  }
  std::vector<ListedHeartbeat> list(bytes->size() / kItemBytes);
  const char* at = bytes->data();
  for (ListedHeartbeat& item : list) {
    item.static_fingerprint = get_number<8>(at);
    item.last_heartbeat.us = static_cast<std::int64_t>(get_number<8>(at + kAtHeartbeat));
    item.last_heartbeat.offset_s = static_cast<std::int32_t>(get_number<4>(at + kAtOffset));
    item.version = static_cast<std::int64_t>(get_number<8>(at + kAtVersion));
    item.needs_entry = (get_number<2>(at + kAtFlags) & kNeedsEntry) != 0;  // other bits are for later releases
    if (!has_valid_offset(item.last_heartbeat)) {
      return std::nullopt;
    }
    at += kItemBytes;
  }
  return list;
}

}  // namespace peercore::registry
