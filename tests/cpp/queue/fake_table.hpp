#pragma once

#include <algorithm>
#include <cstdint>
#include <map>
#include <optional>
#include <string>
#include <string_view>
#include <tuple>
#include <utility>
#include <vector>

#include "peercore/queue/store.hpp"

namespace peercore::queue::testing {

/// A row of the table, with the columns that lists do not show.
struct Row : Message {
  std::optional<std::string> delivered_at;
  std::optional<std::string> failed_at;
  std::optional<std::string> error;
};

/// What a FakeStore holds, for tests to look at and to change. Counts the store's calls, and fails the one it is told
/// to.
class FakeTable {
 public:
  std::vector<Row> rows;       ///< by ascending id
  std::vector<Row> scheduled;  ///< by due time; only the methods for scheduled messages see them
  std::map<std::string, std::pair<std::string, std::string>> peers;
  std::map<std::int64_t, Lease> leases;
  std::vector<std::pair<std::string, Attempt>> tried;

  std::size_t calls = 0;
  std::optional<std::size_t> failing_call;  ///< this call, and every later one, is an error of the disk
  std::size_t counted = 0;                  ///< calls of `usage` and `total_usage`
  std::string expired_since;                ///< from when on expired messages were looked for last

  [[nodiscard]] Row& row(std::string_view message_id) {
    return *std::find_if(rows.begin(), rows.end(), [&](const Row& row) { return row.message_id == message_id; });
  }
  [[nodiscard]] bool has(std::string_view message_id) const {
    return std::any_of(rows.begin(), rows.end(), [&](const Row& row) { return row.message_id == message_id; });
  }

 protected:
  bool fails() {
    const std::size_t call = calls++;
    return failing_call && call >= *failing_call;
  }

  static RawValue text(const std::string& bytes) { return {RawValue::Kind::text, 0, 0.0, bytes}; }

  static std::string name_of(Status status) {
    static const char* const kNames[] = {"pending", "delivered", "failed", "other"};
    return kNames[static_cast<std::size_t>(status)];
  }

  static MessageState state_of(const Row& row, bool with_bytes) {
    return {row.row,         row.status,      row.recipient_id,
            row.retry_count, row.max_retries, with_bytes ? row.payload.size() : 0};
  }

  [[nodiscard]] bool offline(std::string_view peer) const {
    const auto found = peers.find(std::string(peer));
    return found != peers.end() && found->second.first == "offline";
  }

  [[nodiscard]] bool is_leased(std::int64_t number, std::string_view now) const {
    const auto found = leases.find(number);
    return !now.empty() && found != leases.end() && found->second.until > now;
  }

  [[nodiscard]] bool selects(const Selection& selection, const Row& row) const {
    return row.status == Status::pending &&
           (selection.not_expired_at.empty() || !row.expires_at || *row.expires_at > selection.not_expired_at) &&
           (selection.due_at.empty() || !row.next_retry_at || *row.next_retry_at <= selection.due_at) &&
           !is_leased(row.row, selection.not_leased_at);
  }

  [[nodiscard]] std::vector<Message> ordered(const Selection& selection) const {
    std::vector<Message> found;
    for (const Row& row : rows) {
      if (row.recipient_id == selection.recipient && selects(selection, row)) {
        found.push_back(row);
      }
    }
    in_order(found);
    return found;
  }

  static void in_order(std::vector<Message>& messages) {
    std::stable_sort(messages.begin(), messages.end(), [](const Message& left, const Message& right) {
      return std::tie(left.priority, left.created_at) < std::tie(right.priority, right.created_at);
    });
  }

  static bool matches(const Filter& filter, const Row& row) {
    const auto& ids = filter.message_ids;
    return (!filter.status || filter.status == name_of(row.status)) &&
           (!filter.recipient || filter.recipient == row.recipient_id) &&
           (filter.created_before.empty() || (row.created_at && *row.created_at < filter.created_before)) &&
           (ids.empty() || std::find(ids.begin(), ids.end(), row.message_id) != ids.end());
  }

  template <class Change>
  Result<void> change(std::int64_t number, Change&& apply) {
    if (fails()) {
      return Errc::store_io;
    }
    for (Row& row : rows) {
      if (row.row == number) {
        apply(row);
      }
    }
    return {};
  }

  template <class Condition>
  Result<SliceResult> erase_if(RowSlice slice, Condition&& condition) {
    if (fails()) {
      return Errc::store_io;
    }
    SliceResult erased;
    std::erase_if(rows, [&](const Row& row) {
      if (row.row <= slice.after_row || static_cast<std::size_t>(erased.total) >= slice.limit || !condition(row)) {
        return false;
      }
      ++erased.total;
      erased.pending += row.status == Status::pending ? 1 : 0;
      erased.delivered += row.status != Status::pending && row.delivered_at ? 1 : 0;
      erased.last_row = row.row;
      return true;
    });
    return erased;
  }

  Result<Usage> count_usage(std::optional<std::string_view> recipient, bool with_bytes) {
    if (fails()) {
      return Errc::store_io;
    }
    ++counted;
    Usage usage;
    for (const Row& row : rows) {
      if (row.status == Status::pending && (!recipient || row.recipient_id == *recipient)) {
        ++usage.rows;
        usage.bytes += with_bytes ? row.payload.size() : 0;
      }
    }
    return usage;
  }

  std::int64_t last_row_ = 0;
};

}  // namespace peercore::queue::testing
