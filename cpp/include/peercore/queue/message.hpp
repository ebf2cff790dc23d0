#pragma once

#include <array>
#include <cstddef>
#include <cstdint>
#include <map>
#include <optional>
#include <string>
#include <string_view>
#include <utility>
#include <variant>
#include <vector>

#include "peercore/queue/timestamp.hpp"

namespace peercore::queue {

enum class Status : std::uint8_t {
  pending,    ///< Waits, or is leased. It becomes `delivered`, or `failed` with its last attempt.
  delivered,  ///< Kept until a cleanup.
  failed,     ///< A dead letter. `replay` makes it `pending`, and `mark_delivered` makes it `delivered`.
  other,      ///< Any text but v1.2's three. Such rows are counted in the total and left alone.
};

/// The status of a delayed message in filters, counts and raw rows, until it is due. Status keeps to v1.2's values, so
/// as a Message it is `pending`. In both forms, `next_retry_at` is the time at which it is due.
inline constexpr std::string_view kScheduled = "scheduled";

/// What `priority` and `max_retries` hold. v1.2 hands them to SQLite as given, so 1.5, infinity and "high" occur.
using Scalar = std::variant<std::int64_t, double, std::string>;

/// A message to be stored. Strings are UTF-8; the payload is JSON text.
struct NewMessage {
  std::string message_id;
  std::string sender_id;
  std::string recipient_id;
  std::string message_type;
  std::string payload;
  std::optional<Scalar> priority;
  std::optional<Scalar> max_retries;
  Instant expires_at;
  std::optional<Instant> due_at{};  ///< set for a delayed message, whose time to live is `expires_at - due_at`
};

/// A row as the lists return it. Times are the stored text, nothing where the column is NULL.
struct Message {
  std::int64_t row = 0;  ///< messages.id: the order of insertion
  std::string message_id;
  std::string sender_id;
  std::string recipient_id;
  std::string message_type;
  std::string payload;
  std::optional<Scalar> priority;
  std::optional<std::string> created_at;
  std::optional<std::string> expires_at;
  std::optional<std::string> next_retry_at;
  Status status = Status::pending;
  std::int64_t retry_count = 0;
  std::optional<Scalar> max_retries;
  bool readable = true;  ///< false: the payload is not JSON, or a column holds what it must not
};

/// What the rules need to know of a message before they change it.
struct MessageState {
  std::int64_t row = 0;
  Status status = Status::pending;
  std::string recipient_id;
  std::int64_t retry_count = 0;
  std::optional<Scalar> max_retries;
  std::size_t payload_bytes = 0;  ///< 0 unless the store was asked for it
};

[[nodiscard]] inline MessageState to_state(const Message& message) {
  return {message.row,         message.status,      message.recipient_id,
          message.retry_count, message.max_retries, message.payload.size()};
}

/// Counts from one snapshot of the file. `by_recipient` counts pending messages.
struct Stats {
  std::int64_t total = 0;
  std::int64_t pending = 0;
  std::int64_t delivered = 0;
  std::int64_t failed = 0;
  std::map<std::string, std::int64_t> by_recipient;
  std::int64_t scheduled = 0;  ///< not part of any other count
};

/// The messages that one slice of a cleanup or a purge has deleted.
struct SliceResult {
  std::int64_t total = 0;
  std::int64_t pending = 0;    ///< of the total
  std::int64_t delivered = 0;  ///< of the others, those with a time of delivery
  std::int64_t last_row = 0;   ///< the next slice begins after this one
  bool more = false;           ///< whether the slice has reached a limit, which it may have done without a change
};

/// Numbers of messages by status.
using Counts = std::vector<std::pair<std::string, std::int64_t>>;
/// What one slice of a count has found, and the row after which the next one begins, unless it was the last.
using CountedSlice = std::pair<Counts, std::optional<std::int64_t>>;

/// A column's value as SQLite stores it, for raw listings.
struct RawValue {
  enum class Kind : std::uint8_t { null, integer, real, text, blob } kind = Kind::null;
  std::int64_t integer = 0;
  double real = 0.0;
  std::string bytes;
};
/// What a raw row holds: the columns of `messages` and what this library keeps beside them.
inline constexpr std::array kRecordColumns = {
    "id",          "message_id",  "sender_id",     "recipient_id", "message_type",
    "payload",     "priority",    "created_at",    "expires_at",   "status",
    "retry_count", "max_retries", "next_retry_at", "delivered_at", "error_message",
    "failed_at",   "lease_owner", "lease_until"};
/// One row: values in the order of kRecordColumns.
using Record = std::vector<RawValue>;

/// One failed or successful attempt, from `delivery_attempts`.
struct Attempt {
  std::optional<std::string> attempted_at;
  std::optional<std::int64_t> success;
  std::optional<std::string> error;
};

}  // namespace peercore::queue
