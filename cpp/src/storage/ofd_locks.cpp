// A process may contain two copies of SQLite: ours and the application's. SQLite's POSIX locks belong to the process,
// so the copies do not see each other's locks and can corrupt a database that both have open.
//
// This file replaces `open`, `close` and `fcntl` in our copy, so that our databases use Linux's open file description
// (OFD) locks. These belong to one `open` of a file, and conflict with POSIX locks even within a process.
//
// `OfdLocks` is for the files on which SQLite keeps its POSIX locks. It shares the care for descriptors and forks.

#include "peercore/storage/ofd_locks.hpp"

#include <fcntl.h>
#include <pthread.h>
#include <sqlite3.h>
#include <sys/stat.h>
#include <unistd.h>

#include <algorithm>
#include <cerrno>
#include <chrono>
#include <cstdarg>
#include <map>
#include <new>
#include <optional>
#include <string>
#include <string_view>
#include <thread>
#include <utility>
#include <vector>

#include "peercore/base/mutex.hpp"
#include "peercore/storage/sqlite.hpp"

namespace peercore::storage {
namespace {

thread_local bool is_opening_database = false;
thread_local bool saw_connection = false;

using Inode = std::pair<dev_t, ino_t>;

std::optional<Inode> inode_if_regular(const struct stat& status) {
  return S_ISREG(status.st_mode) ? std::optional(Inode{status.st_dev, status.st_ino}) : std::nullopt;
}

std::optional<Inode> inode_of(int fd) {
  struct stat status{};
  return ::fstat(fd, &status) == 0 ? inode_if_regular(status) : std::nullopt;
}

std::optional<Inode> inode_of(const char* path) {
  struct stat status{};
  return ::stat(path, &status) == 0 ? inode_if_regular(status) : std::nullopt;
}

bool is_deleted(int fd) {
  struct stat status{};
  return ::fstat(fd, &status) == 0 && status.st_nlink == 0;
}

int access_mode_of(int fd) { return ::fcntl(fd, F_GETFL) & O_ACCMODE; }

struct flock whole_file(decltype(flock::l_type) type) {
  struct flock range{};
  range.l_type = type;
  range.l_whence = SEEK_SET;
  return range;
}

struct flock part_of_file(off_t start, off_t length, decltype(flock::l_type) type) {
  struct flock range = whole_file(type);
  range.l_start = start;
  range.l_len = length;
  return range;
}

// Only an OFD query reports the process's own POSIX locks.
bool shows_our_write_lock(int fd, off_t byte) {
  struct flock range = part_of_file(byte, 1, F_RDLCK);
  return ::fcntl(fd, F_OFD_GETLK, &range) == 0 && range.l_type == F_WRLCK && range.l_pid == ::getpid();
}

// Whether the process has dropped its POSIX write lock on a byte. False if the file system cannot tell, which shows
// when it does not report a new lock either. That probe is then the same lock as SQLite's, and must stay.
bool has_lost_write_lock(int fd, off_t byte) {
  if (shows_our_write_lock(fd, byte)) {
    return false;
  }
  struct flock range = part_of_file(byte, 1, F_WRLCK);
  if (::fcntl(fd, F_SETLK, &range) != 0) {
    return errno == EAGAIN || errno == EACCES;
  }
  if (!shows_our_write_lock(fd, byte)) {
    return false;
  }
  // SQLite would never release the probe if the file has been switched to WAL mode.
  range = part_of_file(byte, 1, F_UNLCK);
  ::fcntl(fd, F_SETLK, &range);
  return true;
}

// Our descriptors of one database file or WAL index. Not thread-safe.
//
// SQLite arbitrates between its own connections, and may release a lock through another descriptor than the one that
// took it. All locks are therefore taken on one extra descriptor. SQLite never gets that one: a memory mapping of it
// would keep the locks alive in a forked child.
//
// Closing a descriptor would release the application's POSIX locks. A descriptor that SQLite closes therefore stays
// open for reuse until nobody has a lock on the file.
class LockedFile {
 public:
  void add_idle(int fd) { descriptors_.push_back({.fd = fd, .in_use = false}); }

  // A second one is added only if the file was read-only at first, and has become writable.
  void add_lock_descriptor(int fd) { lock_fds_.push_back(fd); }

  [[nodiscard]] bool can_lock(int access_mode) const {
    return !lock_fds_.empty() && (access_mode == O_RDONLY || access_mode_of(lock_fds_.back()) == O_RDWR);
  }

  // Whether SQLite has one of the descriptors, and so takes OFD locks on the file.
  [[nodiscard]] bool in_use() const { return std::ranges::any_of(descriptors_, &Descriptor::in_use); }

  // Keeps the lock descriptor open for one more `OfdLocks`, and returns it.
  int add_user() {
    ++users_;
    return lock_fds_.back();
  }

  void remove_user() { --users_; }

  // Takes the long-lived lock for one more `OfdLocks`. Sets errno if it fails.
  bool add_holder(OfdLocks::Range range) {
    if (range.is_write) {
      set_posix_lock(part_of_file(range.start, range.length, F_UNLCK));
    }
    if (set_lock(part_of_file(range.start, range.length, range.is_write ? F_WRLCK : F_RDLCK)) != 0) {
      return false;
    }
    ++holders_;
    return true;
  }

  void remove_holder(OfdLocks::Range range, bool restores_posix_lock) {
    if (--holders_ > 0) {
      return;
    }
    if (restores_posix_lock) {
      set_posix_lock(part_of_file(range.start, range.length, F_RDLCK));
    }
    set_lock(part_of_file(range.start, range.length, F_UNLCK));
  }

  // Returns an idle descriptor for SQLite to use, or -1.
  int acquire(int access_mode) {
    for (Descriptor& each : descriptors_) {
      if (!each.in_use && access_mode_of(each.fd) == access_mode) {
        each.in_use = true;
        return each.fd;
      }
    }
    return -1;
  }

  // Takes a descriptor back. False if it did not come from `acquire`.
  bool release(int fd) {
    const auto found = std::ranges::find(descriptors_, fd, &Descriptor::fd);
    if (found == descriptors_.end()) {
      return false;
    }
    found->in_use = false;
    if (!in_use()) {
      set_lock(whole_file(F_UNLCK));  // SQLite relies on close() to unlock a WAL index
    }
    return true;
  }

  // Locks through the newest lock descriptor, and unlocks through both if there are two.
  //
  // The kernel treats the two as different owners. A read lock that remains on the first therefore makes our own write
  // lock on the second fail (SQLITE_BUSY) until SQLite unlocks that range.
  int set_lock(struct flock range) {
    range.l_pid = 0;  // OFD locks require it, and SQLite leaves it uninitialized
    if (range.l_type == F_UNLCK && lock_fds_.size() > 1) {
      ::fcntl(lock_fds_.front(), F_OFD_SETLK, &range);
    }
    return ::fcntl(lock_fds_.back(), F_OFD_SETLK, &range);
  }

  int get_lock(struct flock& range) const {
    range.l_pid = 0;
    return ::fcntl(lock_fds_.back(), F_OFD_GETLK, &range);
  }

  // Closes all descriptors and returns true, unless one is in use or the application might lose a POSIX lock. Getting a
  // write lock on the whole file proves that nobody else has a lock.
  //
  // A deleted file is closed even without that proof: its descriptors cannot be reused, and would keep its disk space
  // allocated. A read-only lock descriptor cannot take a write lock, so such a file stays open for reuse until it is
  // deleted or opened for writing.
  bool try_close() {
    if (in_use() || users_ > 0) {
      return false;
    }
    // Merely testing for locks would let another thread take one just before we close.
    const bool is_exclusive = !lock_fds_.empty() && set_lock(whole_file(F_WRLCK)) == 0;
    if (!is_exclusive && !is_deleted(lock_fds_.empty() ? descriptors_.front().fd : lock_fds_.front())) {
      return false;
    }
    close_unused();
    return true;
  }

  // Closes the descriptors that SQLite does not have, and the one with the locks last. Discard the object afterwards.
  void close_unused() const {
    for (const Descriptor& each : descriptors_) {
      if (!each.in_use) {
        ::close(each.fd);
      }
    }
    for (const int fd : lock_fds_) {
      ::close(fd);
    }
  }

 private:
  struct Descriptor {
    int fd;
    bool in_use;
  };

  void set_posix_lock(struct flock range) const { ::fcntl(lock_fds_.back(), F_SETLK, &range); }

  // At least one of the two has a descriptor.
  std::vector<Descriptor> descriptors_;
  std::vector<int> lock_fds_;
  int users_ = 0;    // the file's `OfdLocks` objects
  int holders_ = 0;  // those of them that hold the long-lived lock
};

// Replaces three system calls of SQLite, and passes them through for files that are not ours. Thread-safe.
// SQLite may hold its own mutexes when it calls, so nothing here calls SQLite.
class LockedFiles {
 public:
  static int open(const char* path, int flags, int mode) noexcept {
    try {
      if (!is_opening_database && !is_ours(path)) {
        return ::open(path, flags, mode);
      }
      const MutexLock lock(mutex_);
      close_idle_files();
      return open_ours(path, flags, mode);
    } catch (const std::bad_alloc&) {
      errno = ENOMEM;
      return -1;
    }
  }

  static int close(int fd) noexcept { return release(fd) ? 0 : ::close(fd); }

  static int fcntl(int fd, int command, ...) noexcept {
    // SQLite always passes a third argument. As in the C library, a pointer also carries an integer.
    va_list arguments;
    va_start(arguments, command);
    void* const argument = va_arg(arguments, void*);
    va_end(arguments);

    // The blocking F_SETLKW is not translated, and would take a POSIX lock. SQLite as built by default does not use it:
    // it retries F_SETLK from its busy handler.
    if (command == F_SETLK || command == F_GETLK) {
      const auto inode = inode_of(fd);
      const MutexLock lock(mutex_);
      if (LockedFile* file = find(inode); file != nullptr && file->in_use()) {
        auto& range = *static_cast<struct flock*>(argument);
        return command == F_SETLK ? file->set_lock(range) : file->get_lock(range);
      }
    }
    return ::fcntl(fd, command, argument);
  }

  // Returns the lock descriptor for an `OfdLocks`, and sets `inode`. Otherwise returns -1 and sets errno, to 0 if the
  // file needs no such locks.
  static int add_user(const char* path, Inode& inode) {
    const MutexLock lock(mutex_);
    close_idle_files();
    const auto found = inode_of(path);
    const LockedFile* known = find(found);
    if (!found || (known != nullptr && known->in_use())) {
      errno = 0;
      return -1;
    }
    inode = *found;
    // A process that may not write has no commits to protect, and `try_close` could never close its descriptor.
    if ((known == nullptr || !known->can_lock(O_RDWR)) && !open_lock_descriptor(path, inode, O_RDWR)) {
      return -1;
    }
    return files().at(inode).add_user();
  }

  static void remove_user(const Inode& inode) {
    const MutexLock lock(mutex_);
    find(inode)->remove_user();
    close_idle_files();
  }

  static bool add_holder(const Inode& inode, OfdLocks::Range range) {
    const MutexLock lock(mutex_);
    return find(inode)->add_holder(range);
  }

  static void remove_holder(const Inode& inode, OfdLocks::Range range, bool restores_posix_lock) {
    const MutexLock lock(mutex_);
    find(inode)->remove_holder(range, restores_posix_lock);
  }

  static void watch_forks() {
    [[maybe_unused]] static const int registered =
        pthread_atfork(before_fork, after_fork_in_parent, after_fork_in_child);
  }

  static void before_fork() PEERCORE_THREAD_ATTRIBUTE(acquire_capability(mutex_)) { mutex_.lock(); }
  static void after_fork_in_parent() PEERCORE_THREAD_ATTRIBUTE(release_capability(mutex_)) { mutex_.unlock(); }

  // A child shares the OFD locks of the descriptors that it inherits: it could release them, or keep them after its
  // parent has died. Closing its copies does not affect the parent, and the child has no POSIX locks to lose yet.
  static void after_fork_in_child() PEERCORE_THREAD_ATTRIBUTE(release_capability(mutex_)) {
    for (const auto& [inode, file] : files()) {
      file.close_unused();
    }
    files().clear();
    mutex_.unlock();
  }

 private:
  // Never destroyed, because a thread may still use SQLite while the process exits.
  static std::map<Inode, LockedFile>& files() PEERCORE_REQUIRES(mutex_) {
    static auto* const files = new std::map<Inode, LockedFile>;
    return *files;
  }

  static LockedFile* find(const std::optional<Inode>& inode) PEERCORE_REQUIRES(mutex_) {
    const auto found = inode ? files().find(*inode) : files().end();
    return found != files().end() ? &found->second : nullptr;
  }

  // Whether `path` is one of our databases or its WAL index. SQLite locks neither journals nor the WAL itself.
  static bool is_ours(std::string_view path) {
    constexpr std::string_view kWalIndexSuffix = "-shm";
    if (path.ends_with(kWalIndexSuffix)) {
      path.remove_suffix(kWalIndexSuffix.size());
    }
    const auto inode = inode_of(std::string(path).c_str());
    const MutexLock lock(mutex_);
    return find(inode) != nullptr;
  }

  static int open_ours(const char* path, int flags, int mode) PEERCORE_REQUIRES(mutex_) {
    const int access_mode = flags & O_ACCMODE;
    if (LockedFile* known = find(inode_of(path)); known != nullptr && known->can_lock(access_mode)) {
      if (const int reused = known->acquire(access_mode); reused >= 0) {
        return reused;
      }
    }
    const int fd = ::open(path, flags, mode);
    // SQLite rejects the numbers of the standard streams: it closes such a descriptor, and tries again.
    const auto inode = fd > STDERR_FILENO ? inode_of(fd) : std::nullopt;
    if (!inode) {
      return fd;
    }
    LockedFile& file = files()[*inode];
    file.add_idle(fd);
    if (!file.can_lock(access_mode) && !open_lock_descriptor(path, *inode, access_mode)) {
      return -1;
    }
    return file.acquire(access_mode);
  }

  // Sets errno if it fails.
  static bool open_lock_descriptor(const char* path, const Inode& expected, int access_mode) PEERCORE_REQUIRES(mutex_) {
    // Write locks need write access. Ask for it even for a reader, because a writer may follow.
    int fd = ::open(path, O_RDWR | O_CLOEXEC);
    if (fd < 0 && access_mode == O_RDONLY) {
      fd = ::open(path, O_RDONLY | O_CLOEXEC);
    }
    if (fd < 0) {
      return false;
    }
    if (inode_of(fd) != expected) {
      ::close(fd);
      errno = EINTR;  // the file was replaced just now, and this makes SQLite try again
      return false;
    }
    files()[expected].add_lock_descriptor(fd);
    return true;
  }

  static bool release(int fd) {
    const auto inode = inode_of(fd);
    const MutexLock lock(mutex_);
    LockedFile* file = find(inode);
    if (file == nullptr || !file->release(fd)) {
      return false;
    }
    close_idle_files();
    return true;
  }

  static void close_idle_files() PEERCORE_REQUIRES(mutex_) {
    for (auto each = files().begin(); each != files().end();) {
      each = each->second.try_close() ? files().erase(each) : std::next(each);
    }
  }

  static inline Mutex mutex_;
};

// Linux has had them since 3.15, but a sandbox that emulates Linux may not.
bool system_has_ofd_locks() {
  const int fd = ::open("/dev/null", O_RDONLY | O_CLOEXEC);
  if (fd < 0) {
    return true;  // a wrong yes causes errors, whereas a wrong no could lose data
  }
  struct flock range = whole_file(F_RDLCK);
  const bool is_known_command = ::fcntl(fd, F_OFD_GETLK, &range) == 0 || errno != EINVAL;
  ::close(fd);
  return is_known_command;
}

int note_connection(sqlite3* /*connection*/, char** /*error*/, const sqlite3_api_routines* /*api*/) {
  saw_connection = true;
  return SQLITE_OK;
}

}  // namespace

// Registers a hook that our copy of SQLite runs for each new connection, and checks whether `connect` triggers it.
// Comparing version numbers would not work, because two copies may have the same version. Nor would comparing symbol
// addresses, because a statically linked copy may hide its symbols.
bool uses_our_sqlite(const std::function<void()>& connect) {
  const auto on_connection = reinterpret_cast<void (*)()>(&note_connection);
  saw_connection = false;
  sqlite3_auto_extension(on_connection);
  try {
    connect();
  } catch (...) {
    sqlite3_cancel_auto_extension(on_connection);
    throw;
  }
  sqlite3_cancel_auto_extension(on_connection);
  return saw_connection;
}

bool enable_ofd_locks() {
  sqlite3_vfs* vfs = sqlite3_vfs_find("unix");
  if (vfs == nullptr || !system_has_ofd_locks()) {
    return false;
  }
  LockedFiles::watch_forks();
  const auto replace = [vfs](const char* name, auto* function) {
    return vfs->xSetSystemCall(vfs, name, reinterpret_cast<sqlite3_syscall_ptr>(function)) == SQLITE_OK;
  };
  // `open` is last, because the others have no effect without it.
  return replace("fcntl", &LockedFiles::fcntl) && replace("close", &LockedFiles::close) &&
         replace("open", &LockedFiles::open);
}

OpeningDatabase::OpeningDatabase() noexcept { is_opening_database = true; }
OpeningDatabase::~OpeningDatabase() { is_opening_database = false; }

// ---- OfdLocks

OfdLocks& OfdLocks::operator=(OfdLocks&& other) noexcept {
  std::swap(path_, other.path_);
  std::swap(file_, other.file_);
  std::swap(fd_, other.fd_);
  std::swap(process_, other.process_);
  std::swap(held_, other.held_);
  std::swap(pinned_, other.pinned_);
  return *this;
}

OfdLocks::~OfdLocks() {
  if (is_open()) {
    unpin();
    if (held_) {
      LockedFiles::remove_holder(file_, *held_, false);
    }
    LockedFiles::remove_user(file_);
  }
}

bool OfdLocks::is_open() const noexcept { return fd_ >= 0 && process_ == ::getpid(); }

Result<void> OfdLocks::open(const std::string& path) {
  if (!system_has_ofd_locks()) {
    return {};
  }
  LockedFiles::watch_forks();
  path_ = path;
  process_ = ::getpid();
  fd_ = LockedFiles::add_user(path.c_str(), file_);
  return fd_ < 0 && is_out_of_descriptors(errno) ? out_of_descriptors(errno, path) : Result<void>();
}

Result<void> OfdLocks::hold(Range range) {
  // A connection that tries to read holds a conflicting lock for a moment, even if it is then refused.
  constexpr int kMaxAttempts = 1000;
  constexpr std::chrono::milliseconds kRetryDelay{1};
  if (!is_open()) {
    return {};
  }
  for (int attempt = 0; attempt < kMaxAttempts; ++attempt) {
    if (LockedFiles::add_holder(file_, range)) {
      held_ = range;
      return {};
    }
    if (errno != EAGAIN) {
      return {};  // the file system has no OFD locks
    }
    std::this_thread::sleep_for(kRetryDelay);
  }
  return Error{Errc::store_busy, "database is locked: " + path_};
}

void OfdLocks::hand_back() noexcept {
  if (const auto range = std::exchange(held_, std::nullopt); range && is_open()) {
    LockedFiles::remove_holder(file_, *range, true);
  }
}

// This needs no mutex although the descriptor is shared: no other connection gets its write lock before `unpin`.
bool OfdLocks::pin(off_t byte) noexcept {
  if (fd_ < 0 || pinned_) {
    return true;
  }
  if (has_lost_write_lock(fd_, byte)) {
    return false;
  }
  struct flock range = part_of_file(byte, 1, F_RDLCK);
  if (::fcntl(fd_, F_SETLK, &range) != 0 || ::fcntl(fd_, F_OFD_SETLK, &range) != 0) {
    return errno != EAGAIN && errno != EACCES;
  }
  pinned_ = byte;
  return true;
}

void OfdLocks::unpin() noexcept {
  if (const auto byte = std::exchange(pinned_, std::nullopt)) {
    struct flock range = part_of_file(*byte, 1, F_UNLCK);
    ::fcntl(fd_, F_OFD_SETLK, &range);
  }
}

}  // namespace peercore::storage
