#include "storage/recording_vfs.hpp"

#include <sqlite3.h>

#include <atomic>
#include <cstring>
#include <mutex>
#include <new>
#include <utility>

namespace peercore::storage::testing {
namespace {

constexpr int kSectorBytes = 4096;

// One for all disks: locks are held for moments, and tests have a handful of connections.
std::mutex lock_mutex_;

// SQLite hands out the memory; `base` comes first because it sees nothing else of it.
struct File {
  sqlite3_file base;
  MemoryDisk* disk;
  std::shared_ptr<Inode> inode;
  std::string remove_at_close;
  int level;
  unsigned slots_read;
  unsigned slots_written;
  bool shares_memory;
  bool syncs_folder = false;  // with its next sync
};

File& file_of(sqlite3_file* handle) noexcept { return *reinterpret_cast<File*>(handle); }
MemoryDisk& disk_of(sqlite3_vfs* vfs) noexcept { return *static_cast<MemoryDisk*>(vfs->pAppData); }
sqlite3_vfs* system_vfs() noexcept { return sqlite3_vfs_find(nullptr); }

// ---- reading and writing

int read(sqlite3_file* handle, void* to, int size, sqlite3_int64 offset) {
  const File& file = file_of(handle);
  return file.disk->read(*file.inode, static_cast<char*>(to), static_cast<std::size_t>(size),
                         static_cast<std::size_t>(offset));
}

int write(sqlite3_file* handle, const void* from, int size, sqlite3_int64 offset) {
  const File& file = file_of(handle);
  return file.disk->write(*file.inode, static_cast<const char*>(from), static_cast<std::size_t>(size),
                          static_cast<std::size_t>(offset));
}

int truncate(sqlite3_file* handle, sqlite3_int64 size) {
  const File& file = file_of(handle);
  return file.disk->truncate(*file.inode, static_cast<std::size_t>(size));
}

int sync(sqlite3_file* handle, int /*flags*/) {
  File& file = file_of(handle);
  const int status = file.disk->sync(*file.inode, file.syncs_folder);
  if (status == SQLITE_OK) {
    file.syncs_folder = false;
  }
  return status;
}

int file_size(sqlite3_file* handle, sqlite3_int64* size) {
  const File& file = file_of(handle);
  *size = static_cast<sqlite3_int64>(file.disk->size(*file.inode));
  return SQLITE_OK;
}

int file_control(sqlite3_file* handle, int what, void* argument) {
  if (what != SQLITE_FCNTL_HAS_MOVED) {
    return SQLITE_NOTFOUND;
  }
  const File& file = file_of(handle);
  *static_cast<int*>(argument) = file.disk->has_moved(*file.inode) ? 1 : 0;
  return SQLITE_OK;
}

int sector_size(sqlite3_file* /*handle*/) { return kSectorBytes; }
// As SQLite's own file system says by default: a torn write leaves its neighbours alone.
int characteristics(sqlite3_file* /*handle*/) { return SQLITE_IOCAP_POWERSAFE_OVERWRITE; }

// ---- locks, as described in SQLite's "File Locking And Concurrency"

int take(FileLocks& locks, File& file, int wanted) {
  if (wanted == SQLITE_LOCK_SHARED) {
    if (locks.pending != nullptr || locks.exclusive != nullptr) {
      return SQLITE_BUSY;
    }
    ++locks.readers;
  } else if (wanted == SQLITE_LOCK_RESERVED) {
    if (locks.reserved != nullptr) {
      return SQLITE_BUSY;
    }
    locks.reserved = &file;
  } else {
    if (locks.pending != nullptr && locks.pending != &file) {
      return SQLITE_BUSY;
    }
    locks.pending = &file;
    file.level = SQLITE_LOCK_PENDING;
    if (locks.readers > 1) {
      return SQLITE_BUSY;
    }
    locks.exclusive = &file;
  }
  file.level = wanted;
  return SQLITE_OK;
}

int lock(sqlite3_file* handle, int wanted) {
  File& file = file_of(handle);
  if (file.level >= wanted) {
    return SQLITE_OK;
  }
  if (const int failed = file.disk->lock(); failed != SQLITE_OK) {
    return failed;
  }
  const std::lock_guard guard(lock_mutex_);
  return take(file.inode->locks, file, wanted);
}

int unlock(sqlite3_file* handle, int wanted) {
  File& file = file_of(handle);
  const std::lock_guard guard(lock_mutex_);
  if (file.level <= wanted) {
    return SQLITE_OK;
  }
  FileLocks& locks = file.inode->locks;
  for (const void** owner : {&locks.reserved, &locks.pending, &locks.exclusive}) {
    if (*owner == &file) {
      *owner = nullptr;
    }
  }
  if (wanted == SQLITE_LOCK_NONE) {
    --locks.readers;
  }
  file.level = wanted;
  return SQLITE_OK;
}

int check_reserved(sqlite3_file* handle, int* reserved) {
  const File& file = file_of(handle);
  const std::lock_guard guard(lock_mutex_);
  *reserved = file.inode->locks.reserved != nullptr ? 1 : 0;
  return SQLITE_OK;
}

// ---- shared memory of the write-ahead log; it is gone when nobody uses it any more

int map_shared(sqlite3_file* handle, int region, int size, int extend, void volatile** memory) {
  File& file = file_of(handle);
  const std::lock_guard guard(lock_mutex_);
  FileLocks& locks = file.inode->locks;
  locks.shared_memory_users += file.shares_memory ? 0 : 1;
  file.shares_memory = true;
  const auto wanted = static_cast<std::size_t>(region);
  while (extend != 0 && locks.shared_memory.size() <= wanted) {
    locks.shared_memory.push_back(std::make_unique<std::string>(static_cast<std::size_t>(size), '\0'));
  }
  *memory = wanted < locks.shared_memory.size() ? locks.shared_memory[wanted]->data() : nullptr;
  return SQLITE_OK;
}

void release_slot(FileLocks& locks, File& file, std::size_t slot) {
  const unsigned bit = 1U << slot;
  if ((file.slots_read & bit) != 0) {
    --locks.slot_readers[slot];
  }
  if ((file.slots_written & bit) != 0) {
    locks.slot_writer[slot] = nullptr;
  }
  file.slots_read &= ~bit;
  file.slots_written &= ~bit;
}

int take_slot(FileLocks& locks, File& file, std::size_t slot, bool shared) {
  const unsigned bit = 1U << slot;
  if (shared) {
    if (locks.slot_writer[slot] != nullptr) {
      return SQLITE_BUSY;
    }
    locks.slot_readers[slot] += (file.slots_read & bit) != 0 ? 0 : 1;
    file.slots_read |= bit;
    return SQLITE_OK;
  }
  const std::size_t own = (file.slots_read & bit) != 0 ? 1 : 0;
  if (locks.slot_readers[slot] > own || (locks.slot_writer[slot] != nullptr && locks.slot_writer[slot] != &file)) {
    return SQLITE_BUSY;
  }
  locks.slot_writer[slot] = &file;
  file.slots_written |= bit;
  return SQLITE_OK;
}

int lock_shared(sqlite3_file* handle, int offset, int count, int flags) {
  File& file = file_of(handle);
  const bool locking = (flags & SQLITE_SHM_LOCK) != 0;
  if (locking) {
    if (const int failed = file.disk->lock(); failed != SQLITE_OK) {
      return failed;
    }
  }
  const std::lock_guard guard(lock_mutex_);
  FileLocks& locks = file.inode->locks;
  const auto first = static_cast<std::size_t>(offset);
  for (std::size_t slot = first; slot < first + static_cast<std::size_t>(count); ++slot) {
    if (!locking) {
      release_slot(locks, file, slot);
      continue;
    }
    if (const int failed = take_slot(locks, file, slot, (flags & SQLITE_SHM_SHARED) != 0); failed != SQLITE_OK) {
      while (slot-- > first) {
        release_slot(locks, file, slot);
      }
      return failed;
    }
  }
  return SQLITE_OK;
}

void barrier(sqlite3_file* /*handle*/) { const std::lock_guard guard(lock_mutex_); }

int unmap_shared(sqlite3_file* handle, int /*remove*/) {
  File& file = file_of(handle);
  const std::lock_guard guard(lock_mutex_);
  FileLocks& locks = file.inode->locks;
  for (std::size_t slot = 0; slot < FileLocks::kSlots; ++slot) {
    release_slot(locks, file, slot);
  }
  if (std::exchange(file.shares_memory, false) && --locks.shared_memory_users == 0) {
    locks.shared_memory.clear();
  }
  return SQLITE_OK;
}

// ---- opening and closing

int close(sqlite3_file* handle) {
  unmap_shared(handle, 0);
  unlock(handle, SQLITE_LOCK_NONE);
  File& file = file_of(handle);
  if (!file.remove_at_close.empty()) {
    file.disk->remove(file.remove_at_close, false);
  }
  file.~File();
  return SQLITE_OK;
}

const sqlite3_io_methods kMethods{2,
                                  close,
                                  read,
                                  write,
                                  truncate,
                                  sync,
                                  file_size,
                                  lock,
                                  unlock,
                                  check_reserved,
                                  file_control,
                                  sector_size,
                                  characteristics,
                                  map_shared,
                                  lock_shared,
                                  barrier,
                                  unmap_shared,
                                  nullptr,
                                  nullptr};

int open(sqlite3_vfs* vfs, const char* name, sqlite3_file* handle, int flags, int* opened_as) {
  handle->pMethods = nullptr;
  MemoryDisk& disk = disk_of(vfs);
  std::shared_ptr<Inode> inode;
  if (name == nullptr) {
    inode = disk.open_nameless();
  } else if (const int failed = disk.open(name, (flags & SQLITE_OPEN_CREATE) != 0, inode); failed != SQLITE_OK) {
    return failed;
  }
  const bool temporary = name != nullptr && (flags & SQLITE_OPEN_DELETEONCLOSE) != 0;
  new (handle) File{{&kMethods}, &disk, std::move(inode), temporary ? name : "", SQLITE_LOCK_NONE, 0, 0, false};
  // As in SQLite's unix VFS, whether or not the file is new. A database relies on the sync for its journal.
  const bool is_journal = (flags & (SQLITE_OPEN_MAIN_JOURNAL | SQLITE_OPEN_WAL)) != 0;
  file_of(handle).syncs_folder = is_journal && (flags & SQLITE_OPEN_CREATE) != 0;
  if (opened_as != nullptr) {
    constexpr int kWriting = SQLITE_OPEN_READWRITE | SQLITE_OPEN_CREATE;
    *opened_as = disk.read_only() ? (flags & ~kWriting) | SQLITE_OPEN_READONLY : flags;
  }
  return SQLITE_OK;
}

int remove(sqlite3_vfs* vfs, const char* name, int sync_folder) { return disk_of(vfs).remove(name, sync_folder != 0); }

int access(sqlite3_vfs* vfs, const char* name, int flags, int* answer) {
  const MemoryDisk& disk = disk_of(vfs);
  *answer = disk.exists(name) && (flags != SQLITE_ACCESS_READWRITE || !disk.read_only()) ? 1 : 0;
  return SQLITE_OK;
}

int full_path(sqlite3_vfs* /*vfs*/, const char* name, int size, char* path) {
  sqlite3_snprintf(size, path, "%s", name);
  return SQLITE_OK;
}

int randomness(sqlite3_vfs* /*vfs*/, int size, char* bytes) {
  return system_vfs()->xRandomness(system_vfs(), size, bytes);
}
int sleep(sqlite3_vfs* /*vfs*/, int microseconds) { return system_vfs()->xSleep(system_vfs(), microseconds); }
int current_time(sqlite3_vfs* /*vfs*/, double* days) { return system_vfs()->xCurrentTime(system_vfs(), days); }
int last_error(sqlite3_vfs* /*vfs*/, int /*size*/, char* /*text*/) { return 0; }
int current_time_ms(sqlite3_vfs* /*vfs*/, sqlite3_int64* ms) {
  return system_vfs()->xCurrentTimeInt64(system_vfs(), ms);
}

}  // namespace

RecordingVfs::RecordingVfs(MemoryDisk& disk) : vfs_(std::make_unique<sqlite3_vfs>()) {
  constexpr int kLongestPath = 512;
  static std::atomic<int> last{0};
  name_ = "recording-" + std::to_string(++last);
  vfs_->iVersion = 2;
  vfs_->szOsFile = sizeof(File);
  vfs_->mxPathname = kLongestPath;
  vfs_->zName = name_.c_str();
  vfs_->pAppData = &disk;
  vfs_->xOpen = open;
  vfs_->xDelete = remove;
  vfs_->xAccess = access;
  vfs_->xFullPathname = full_path;
  vfs_->xRandomness = randomness;
  vfs_->xSleep = sleep;
  vfs_->xCurrentTime = current_time;
  vfs_->xGetLastError = last_error;
  vfs_->xCurrentTimeInt64 = current_time_ms;
  sqlite3_vfs_register(vfs_.get(), 0);
}

RecordingVfs::~RecordingVfs() { sqlite3_vfs_unregister(vfs_.get()); }

}  // namespace peercore::storage::testing
