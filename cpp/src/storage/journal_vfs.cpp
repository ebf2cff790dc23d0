// SQLite's unix VFS syncs the directory during the first sync of a journal that was opened with SQLITE_OPEN_CREATE,
// whether or not the file existed. Leaving out that flag is all it takes to skip the sync.

#include "peercore/storage/journal_vfs.hpp"

#include <sqlite3.h>

#include <atomic>
#include <cerrno>
#include <cstddef>
#include <cstdint>
#include <string_view>
#include <utility>
#include <vector>

// The module must load on an older SQLite in order to report that it is too old.
#pragma weak sqlite3_create_filename
#pragma weak sqlite3_free_filename

namespace peercore::storage {

// A second handle of a journal, beside SQLite's. SQLite takes no lock on a journal, so closing it drops none.
class JournalVfs::JournalHandle {
 public:
  explicit JournalHandle(sqlite3_vfs& vfs) : vfs_(vfs), memory_(static_cast<std::size_t>(vfs.szOsFile)) {}
  JournalHandle(const JournalHandle&) = delete;
  JournalHandle& operator=(const JournalHandle&) = delete;
  ~JournalHandle() { close(); }

  // The handle stays closed if this fails.
  void open(const char* path) noexcept {
    close();
    name_ = sqlite3_create_filename(path, "", "", 0, nullptr);
    // As a database, because the unix VFS notices only for those that the file has moved.
    constexpr int kFlags = SQLITE_OPEN_MAIN_DB | SQLITE_OPEN_READWRITE;
    if (name_ != nullptr && vfs_.xOpen(&vfs_, name_, file(), kFlags, nullptr) != SQLITE_OK) {
      close();
    }
  }

  void close() noexcept {
    if (is_open()) {
      file()->pMethods->xClose(file());
      file()->pMethods = nullptr;
    }
    sqlite3_free_filename(std::exchange(name_, nullptr));
  }

  // Whether the path still names the open file. False if the VFS cannot tell.
  bool is_current() noexcept {
    int moved = 1;
    return is_open() && file()->pMethods->xFileControl(file(), SQLITE_FCNTL_HAS_MOVED, &moved) == SQLITE_OK &&
           moved == 0;
  }

  void try_truncate() noexcept {
    if (is_open()) {
      file()->pMethods->xTruncate(file(), 0);
    }
  }

 private:
  sqlite3_file* file() noexcept { return reinterpret_cast<sqlite3_file*>(memory_.data()); }
  bool is_open() noexcept { return file()->pMethods != nullptr; }

  sqlite3_vfs& vfs_;
  std::vector<std::byte> memory_;
  // Whether this points to const depends on SQLite's version.
  decltype(sqlite3_create_filename("", "", "", 0, nullptr)) name_ = nullptr;
};

class JournalVfs::Shim {
 public:
  Shim(sqlite3_vfs& base, const char* name, WalBuffer& wal_buffer)
      : base_(base), wal_buffer_(wal_buffer), synced_(base) {
    vfs_.iVersion = 1;
    vfs_.szOsFile = base.szOsFile;
    vfs_.mxPathname = base.mxPathname;
    vfs_.zName = name;
    vfs_.pAppData = this;
    vfs_.xOpen = open;
    vfs_.xDelete = remove;
    vfs_.xAccess = pass_on<&sqlite3_vfs::xAccess>;
    vfs_.xFullPathname = pass_on<&sqlite3_vfs::xFullPathname>;
    vfs_.xRandomness = pass_on<&sqlite3_vfs::xRandomness>;
    vfs_.xSleep = pass_on<&sqlite3_vfs::xSleep>;
    vfs_.xCurrentTime = pass_on<&sqlite3_vfs::xCurrentTime>;
    vfs_.xGetLastError = pass_on<&sqlite3_vfs::xGetLastError>;
    sqlite3_vfs_register(&vfs_, /*makeDflt=*/0);
  }
  Shim(const Shim&) = delete;
  Shim& operator=(const Shim&) = delete;
  ~Shim() { sqlite3_vfs_unregister(&vfs_); }

 private:
  // Replaces the methods of a journal until its first sync. A connection has only one journal open at a time.
  struct SyncHook : sqlite3_io_methods {
    const sqlite3_io_methods* original;
    const char* path;  // SQLite keeps it valid while the file is open
    JournalHandle* synced;
  };

  static Shim& of(sqlite3_vfs* vfs) noexcept { return *static_cast<Shim*>(vfs->pAppData); }

  template <auto Method, class... Arguments>
  static int pass_on(sqlite3_vfs* vfs, Arguments... arguments) {
    sqlite3_vfs& base = of(vfs).base_;
    return (base.*Method)(&base, arguments...);
  }

  static int open(sqlite3_vfs* vfs, const char* path, sqlite3_file* file, int flags, int* opened_as) {
    Shim& self = of(vfs);
    if ((flags & SQLITE_OPEN_MAIN_JOURNAL) != 0 && (flags & SQLITE_OPEN_CREATE) != 0) {
      return self.open_journal(path, file, flags, opened_as);
    }
    const int status = self.base_.xOpen(&self.base_, path, file, flags, opened_as);
    if (status == SQLITE_OK && (flags & SQLITE_OPEN_WAL) != 0) {
      self.wal_buffer_.attach(*file);
      self.synced_.close();  // the database has no rollback journal any more
    }
    return status;
  }

  // The connection has the write lock, so no other one can replace the journal until the transaction ends.
  int open_journal(const char* path, sqlite3_file* file, int flags, int* opened_as) {
    if (synced_.is_current()) {
      return base_.xOpen(&base_, path, file, flags & ~SQLITE_OPEN_CREATE, opened_as);
    }
    synced_.close();  // first, because on a full disk the new journal needs the blocks of the deleted one
    const int status = base_.xOpen(&base_, path, file, flags, opened_as);
    if (status == SQLITE_OK) {
      hook_ = {*file->pMethods, file->pMethods, path, &synced_};
      hook_.xSync = first_sync;
      file->pMethods = &hook_;
    }
    return status;
  }

  static int first_sync(sqlite3_file* file, int flags) {
    const auto& hook = *static_cast<const SyncHook*>(file->pMethods);
    file->pMethods = hook.original;
    // SQLite ignores a failure to open or sync the directory, so only errno shows that the next commit must try again.
    errno = 0;
    const int status = file->pMethods->xSync(file, flags);
    if (status == SQLITE_OK && errno == 0) {
      hook.synced->open(hook.path);
    }
    return status;
  }

  // Other writers may hold the journal open, so deleting it would not free its blocks for the next one on a full disk.
  // Truncating it first is safe, because SQLite treats an empty journal like a missing one.
  static int remove(sqlite3_vfs* vfs, const char* path, int sync_directory) {
    Shim& self = of(vfs);
    if (std::string_view(path).ends_with("-journal")) {
      self.synced_.open(path);
      self.synced_.try_truncate();
      self.synced_.close();
    }
    return self.base_.xDelete(&self.base_, path, sync_directory);
  }

  sqlite3_vfs& base_;
  WalBuffer& wal_buffer_;
  sqlite3_vfs vfs_{};
  SyncHook hook_{};
  JournalHandle synced_;  // between calls, open only on a journal whose directory entry is on disk
};

JournalVfs::JournalVfs(const std::string& base) : name_(base) {
  static std::atomic<std::uint64_t> last_number{0};
  if (sqlite3_vfs* found = sqlite3_vfs_find(base.empty() ? nullptr : base.c_str())) {
    name_ = "peercore-journal-" + std::to_string(++last_number);
    shim_ = std::make_unique<Shim>(*found, name_.c_str(), wal_buffer_);
  }
}

JournalVfs::~JournalVfs() = default;

}  // namespace peercore::storage
