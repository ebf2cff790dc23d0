#pragma once

#include <functional>

// Makes it safe for a second copy of SQLite in this process to open our database files.
//
// SQLite uses POSIX locks, which belong to the process. Two copies therefore do not see each other's locks: one takes
// the other's live journal for the remains of a crash, and rolls it back. Closing any descriptor of a file also
// releases the locks of both. Linux's open file description (OFD) locks belong to a descriptor instead, and conflict
// with POSIX locks even within a process. With them, the second copy sees us as it sees any other process.

namespace peercore::storage {

/// Whether `connect`, which opens a connection on the calling thread, uses the copy of SQLite that we are linked with.
/// Not thread-safe.
[[nodiscard]] bool uses_our_sqlite(const std::function<void()>& connect);

/// Makes every Database use OFD locks. Call it before the first one is opened. Other files that the same SQLite
/// library opens keep their POSIX locks. Returns false, and changes nothing, if the system has no OFD locks.
[[nodiscard]] bool enable_ofd_locks();

/// While it exists, the file that SQLite opens on this thread is known to be that of a Database.
class OpeningDatabase {
 public:
  OpeningDatabase() noexcept;
  OpeningDatabase(const OpeningDatabase&) = delete;
  OpeningDatabase& operator=(const OpeningDatabase&) = delete;
  ~OpeningDatabase();
};

}  // namespace peercore::storage
