#pragma once

#include <cstddef>
#include <cstdint>
#include <optional>
#include <string>
#include <string_view>
#include <unordered_map>

#include "peercore/base/limits.hpp"
#include "peercore/base/result.hpp"

namespace peercore::queue {

/// What happens to a message for which there is no room.
enum class OnFull : std::uint8_t {
  error,        ///< refused with Errc::queue_full
  drop_oldest,  ///< the oldest pending messages in the way are deleted
  block,        ///< refused here; the driver keeps it and tries again when room was made
};

/// Bounds on pending and scheduled messages. Delivered and failed ones do not count: cleanup removes those by age.
struct Quota {
  std::size_t max_payload_bytes = Limits{}.max_queue_payload_bytes;
  std::size_t max_rows_per_recipient = Limits{}.max_queue_rows_per_recipient;
  std::size_t max_rows = Limits{}.max_queue_rows;
  /// Bytes of payload text. Unlimited by default, because counting them visits every pending row.
  std::size_t max_bytes_per_recipient = Limits::kUnlimited;
  std::size_t max_bytes = Limits::kUnlimited;
  OnFull on_full = OnFull::error;

  [[nodiscard]] bool counts_rows() const noexcept {
    return max_rows_per_recipient != Limits::kUnlimited || max_rows != Limits::kUnlimited;
  }
  [[nodiscard]] bool counts_bytes() const noexcept {
    return max_bytes_per_recipient != Limits::kUnlimited || max_bytes != Limits::kUnlimited;
  }
  [[nodiscard]] Result<void> validate() const;
};

/// Pending and scheduled messages, and the bytes of their payloads.
struct Usage {
  std::size_t rows = 0;
  std::size_t bytes = 0;
};

/// What is known of the usage of a file, so that most messages are admitted without counting rows. Not thread-safe.
///
/// The first bound is the span of row ids: a file cannot hold more rows than that, so while it is below the smallest
/// row limit nothing is counted at all. Beyond it counts are kept per recipient and moved along with every change; they
/// are forgotten when another process has written (`forget`), or when something was rolled back.
class UsageTable {
 public:
  /// Recipients whose counts are kept at once; beyond it all are forgotten and counted again as needed.
  static constexpr std::size_t kMaxRecipients = 100'000;

  [[nodiscard]] std::optional<std::size_t> row_bound() const noexcept { return row_bound_; }
  void set_row_bound(std::size_t rows) noexcept { row_bound_ = rows; }

  [[nodiscard]] const std::optional<Usage>& total() const noexcept { return total_; }
  void set_total(Usage usage) noexcept { total_ = usage; }

  [[nodiscard]] std::optional<Usage> of(std::string_view recipient) const;
  void set(std::string_view recipient, Usage usage);

  void added(std::string_view recipient, std::size_t bytes);
  void removed(std::string_view recipient, std::size_t bytes);
  void forget() noexcept;
  void forget_row_bound() noexcept { row_bound_.reset(); }

 private:
  struct Hash {
    using is_transparent = void;  // NOLINT(readability-identifier-naming): the standard's name
    std::size_t operator()(std::string_view text) const noexcept { return std::hash<std::string_view>{}(text); }
  };
  std::optional<std::size_t> row_bound_;
  std::optional<Usage> total_;
  std::unordered_map<std::string, Usage, Hash, std::equal_to<>> recipients_;
};

}  // namespace peercore::queue
