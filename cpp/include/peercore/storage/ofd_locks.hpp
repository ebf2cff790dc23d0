#pragma once

#include <sys/types.h>

#include <functional>
#include <optional>
#include <string>
#include <utility>

#include "peercore/base/result.hpp"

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

/// OFD locks on one file that back up SQLite's POSIX locks, and survive when the application closes a descriptor.
///
/// The objects for one file share a descriptor, whose closing drops no POSIX lock of the process. A forked child does
/// not inherit it, and may only call `hand_back` and the destructor. Each object is for one thread at a time.
class OfdLocks {
 public:
  struct Range {
    off_t start;
    off_t length;
    bool is_write;  ///< a write lock replaces the process's POSIX lock on the range, since the two would conflict
  };

  OfdLocks() = default;
  OfdLocks(OfdLocks&& other) noexcept { *this = std::move(other); }
  OfdLocks& operator=(OfdLocks&& other) noexcept;
  ~OfdLocks();

  /// Call it once. Fails only if descriptors have run out. The other methods do nothing if the file is not writable,
  /// if the system has no OFD locks, or if SQLite already uses them for this file.
  [[nodiscard]] Result<void> open(const std::string& path);

  /// Takes a long-lived lock, once. The objects for one file must name the same range, and the lock lasts until the
  /// last of them releases it. Fails if a conflicting lock stays for a second.
  [[nodiscard]] Result<void> hold(Range range);
  /// Releases the read lock of `hold`, and restores the POSIX lock first so that the range is never unlocked. Call it
  /// only while the SQLite connection is open, because SQLite is what releases that POSIX lock.
  void hand_back() noexcept;

  /// Turns SQLite's write lock on one byte into a read lock, and backs that up until `unpin`. That still keeps others
  /// from getting a write lock. False if the process has dropped SQLite's lock. It may be repeated.
  [[nodiscard]] bool pin(off_t byte) noexcept;
  void unpin() noexcept;

 private:
  [[nodiscard]] bool is_open() const noexcept;

  std::string path_;
  std::pair<dev_t, ino_t> file_{};
  int fd_ = -1;  ///< borrowed from the process's table of files
  pid_t process_ = 0;
  std::optional<Range> held_;
  std::optional<off_t> pinned_;
};

}  // namespace peercore::storage
