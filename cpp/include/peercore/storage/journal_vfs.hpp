#pragma once

#include <memory>
#include <string>

#include "peercore/storage/wal_buffer.hpp"

namespace peercore::storage {

/// An SQLite VFS that syncs the directory once for each rollback journal, instead of once for each commit.
///
/// A journal is of no use after a power loss unless its directory entry is on disk. SQLite therefore syncs the
/// directory in every transaction, even if the journal persists. This VFS skips that while the path names the file for
/// which it has seen the sync succeed. Other connections, such as v1.2's, delete the journal and create a new one. To
/// tell the two apart, it holds the synced file open, which keeps its inode number from being reused.
///
/// It serves one connection, and must outlive it. Not thread-safe.
class JournalVfs {
 public:
  /// Wraps the VFS named `base`, or the default one if that is empty.
  explicit JournalVfs(const std::string& base);
  JournalVfs(const JournalVfs&) = delete;
  JournalVfs& operator=(const JournalVfs&) = delete;
  ~JournalVfs();

  /// The name to open the connection with. If SQLite does not know `base`, this is `base`, so that opening reports it.
  [[nodiscard]] const std::string& name() const noexcept { return name_; }
  /// The buffer that this VFS attaches to a write-ahead log.
  [[nodiscard]] WalBuffer& wal_buffer() noexcept { return wal_buffer_; }

 private:
  class JournalHandle;
  class Shim;
  std::string name_;
  WalBuffer wal_buffer_;
  std::unique_ptr<Shim> shim_;
};

}  // namespace peercore::storage
