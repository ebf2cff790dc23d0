#pragma once

#include <array>
#include <cstdint>
#include <string_view>

#include "peercore/base/result.hpp"
#include "peercore/storage/sqlite.hpp"

namespace peercore::storage {

/// Which of the lazily added parts a queue file has (docs/internals/formats/queue_schema.md). v1.2 works with and
/// without them.
struct SchemaExtras {
  bool failed_at = false;       ///< column messages.failed_at
  bool leases = false;          ///< table peercore_leases
  bool pending_index = false;   ///< index idx_peercore_pending
  bool scheduled = false;       ///< table peercore_scheduled
  bool attempts_index = false;  ///< index idx_peercore_attempts
  bool retries_index = false;   ///< index idx_peercore_retries
  bool padding = false;         ///< column messages.peercore_padding
};

/// The indices that a file gets only once it is large enough for them to pay.
enum class LazyIndex : std::uint8_t { pending, attempts, retries };
inline constexpr std::array kLazyIndices = {LazyIndex::pending, LazyIndex::attempts, LazyIndex::retries};

/// Errc::store_schema when the file's tables are not v1.2's, or a later version's. Reads only. A file without the
/// tables passes: it is new.
[[nodiscard]] Result<void> check_schema(Database& database);

/// Makes what is missing of v1.2's tables and indices. Needs an open transaction.
[[nodiscard]] Result<void> create_schema(Database& database);
[[nodiscard]] Result<bool> schema_is_complete(Database& database);

[[nodiscard]] Result<SchemaExtras> find_extras(Database& database);
[[nodiscard]] Result<void> add_failed_at(Database& database);
[[nodiscard]] Result<void> add_padding(Database& database);
[[nodiscard]] Result<void> add_leases(Database& database);
[[nodiscard]] Result<void> add_pending_index(Database& database);
[[nodiscard]] Result<void> add_attempts_index(Database& database);
[[nodiscard]] Result<void> add_retries_index(Database& database);
[[nodiscard]] Result<void> add_scheduled(Database& database);

}  // namespace peercore::storage
