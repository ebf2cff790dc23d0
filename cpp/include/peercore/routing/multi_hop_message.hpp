#pragma once

#include <cstdint>
#include <limits>
#include <memory>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "peercore/base/clock.hpp"
#include "peercore/base/short_text.hpp"

namespace peercore::routing {

/// One reading of both clocks: intervals are measured on `steady`, files and peers see `wall_us` (Unix epoch).
struct Moment {
  Seconds steady{0.0};
  std::int64_t wall_us = 0;
};

/// An id as the tables of messages take it. Peers choose ids, so the hash has to be a keyed one.
struct HashedId {
  std::string_view text;
  std::uint32_t hash = 0;
};

/// v1.2's MessageStatus.
enum class HopStatus : std::uint8_t {
  pending,     ///< Waits for its next hop. An attempt makes it `forwarding`.
  forwarding,  ///< Waits for the hop's response, or for a confirmation. A retry makes it `pending` again.
  delivered,   ///< Final, as are the next two.
  failed,      ///< Refused, or out of attempts.
  expired,
};

/// What only native peers send along. v1.2 nodes ignore it and do not pass it on.
struct HopExtension {
  /// The way back for a confirmation, next hop first: used by nodes that have no route to its destination.
  std::vector<std::string> via;
  /// The original sender's, over id, destination, payload and deadline; opaque here.
  std::string signature;
};

/// A message on its way over several hops.
///
/// Its texts are views. One that comes in points into what was read, so that nothing is copied of one that is dropped;
/// one in a node's queue points into the queue's own copy (`HeldMessages`).
struct HopMessage {
  static constexpr std::int32_t kNoRetryLimit = std::numeric_limits<std::int32_t>::max();

  std::string_view id;
  std::string_view original_sender;
  std::string_view final_destination;
  std::string_view payload;  ///< JSON text
  /// Nodes it has passed before this one; this one is added when it is shown or sent.
  std::span<const std::string_view> path;
  std::int64_t ttl_s = 0;
  std::int64_t created_us = 0;
  std::int64_t expires_us = 0;
  std::int64_t last_attempt_us = 0;  ///< 0: none yet
  std::int32_t hop_count = 0;
  std::int32_t max_hops = 0;
  std::int32_t retry_count = 0;  ///< how often it was sent
  std::int32_t max_retries = 0;  ///< maximum number of sends
  HopStatus status = HopStatus::pending;
  std::unique_ptr<HopExtension> extension;  ///< null: nothing

  [[nodiscard]] bool has_passed(std::string_view node) const noexcept {
    for (const std::string_view each : path) {
      if (same_text(each, node)) {
        return true;
      }
    }
    return false;
  }
};

/// Ids of messages whose sender waits for a confirmation end in `~n`, n counting its resends. The id is all
/// that v1.2 relays pass on unchanged, so this is how a destination behind them knows to deduplicate and confirm.
struct ConfirmedId {
  std::string_view base;   ///< what the application knows it by
  bool confirmed = false;  ///< the sender waits for a confirmation
};
[[nodiscard]] ConfirmedId split_id(std::string_view id) noexcept;

/// Appends what goes to the next hop: v1.2's wire message, with `expires_at` and the extension inside `forward`.
/// `own_id`: this node, the last of the path. `id`: what stands as `message_id`.
void append_wire(const HopMessage& message, std::string_view own_id, std::string_view id, std::string& out);

/// Appends an entry of the storage file.
void append_stored(const HopMessage& message, std::string_view own_id, std::string_view id, std::string& out);

/// Appends a JSON string. `text` is UTF-8 and stays so.
void append_quoted(std::string_view text, std::string& out);

[[nodiscard]] std::string_view name_of(HopStatus status) noexcept;

}  // namespace peercore::routing
