#include "peercore/storage/database_guard.hpp"

namespace peercore::storage {
namespace {

// The bytes that SQLite locks are part of its file format.
//
// In the database. Every connection passes through a read lock on the pending byte before it reads.
constexpr OfdLocks::Range kPendingByte{.start = 0x4000'0000, .length = 1, .is_write = true};
// Any lock on the reserved byte keeps writers out, and tells readers that the journal is in use and not from a crash.
constexpr off_t kReservedByte = kPendingByte.start + 1;
// A closing connection deletes the WAL if it gets a write lock on the shared range.
constexpr OfdLocks::Range kSharedRange{.start = kPendingByte.start + 2, .length = 510, .is_write = false};

// In the WAL index. Any lock on the first of these bytes keeps writers out.
constexpr off_t kWalWriterByte = 120;
// An opening connection truncates the index, which others may have mapped, if it finds this byte unlocked.
constexpr OfdLocks::Range kWalIndexInUse{.start = 128, .length = 1, .is_write = false};

}  // namespace

Result<DatabaseGuard> DatabaseGuard::for_rollback_journal(const std::string& path) {
  DatabaseGuard guard;
  PEERCORE_RETURN_IF_ERROR(guard.database_.open(path));
  return guard;
}

Result<DatabaseGuard> DatabaseGuard::for_shared_wal(const std::string& path) {
  DatabaseGuard guard;
  guard.mode_ = Mode::shared_wal;
  PEERCORE_RETURN_IF_ERROR(guard.database_.open(path));
  PEERCORE_RETURN_IF_ERROR(guard.database_.hold(kSharedRange));
  PEERCORE_RETURN_IF_ERROR(guard.wal_index_.open(path + "-shm"));
  PEERCORE_RETURN_IF_ERROR(guard.wal_index_.hold(kWalIndexInUse));
  return guard;
}

Result<DatabaseGuard> DatabaseGuard::for_exclusive_wal(const std::string& path) {
  DatabaseGuard guard;
  guard.mode_ = Mode::exclusive_wal;
  PEERCORE_RETURN_IF_ERROR(guard.database_.open(path));
  PEERCORE_RETURN_IF_ERROR(guard.database_.hold(kPendingByte));
  return guard;
}

bool DatabaseGuard::begin_write() noexcept {
  switch (mode_) {
    case Mode::rollback_journal:
      return database_.pin(kReservedByte);
    case Mode::shared_wal:
      return wal_index_.pin(kWalWriterByte);
    case Mode::exclusive_wal:
      break;
  }
  return true;
}

void DatabaseGuard::end_write() noexcept {
  database_.unpin();
  wal_index_.unpin();
}

// An exclusive connection asks for no further lock, so the pending byte stays locked until it has closed.
void DatabaseGuard::before_close() noexcept {
  if (mode_ == Mode::shared_wal) {
    database_.hand_back();
    wal_index_.hand_back();
  }
}

}  // namespace peercore::storage
