#pragma once

#include <array>
#include <cstddef>
#include <cstdint>
#include <map>
#include <memory>
#include <mutex>
#include <optional>
#include <string>
#include <vector>

namespace peercore::storage::testing {

/// Files of a disk, by path.
using Image = std::map<std::string, std::string>;

/// What a disk was asked to do. `file` names the file itself: a path may be given to another one after it is removed.
struct Operation {
  enum class Kind : std::uint8_t {
    create,
    remove,
    write,
    truncate,     ///< `offset` is the new length
    sync,         ///< what was done to this file is kept from here on
    sync_folder,  ///< what was created and removed is kept from here on
  };
  Kind kind = Kind::write;
  std::uint64_t file = 0;
  std::string path;
  std::size_t offset = 0;
  std::string bytes;
};

enum class Io : std::uint8_t { open, read, write, sync, truncate, remove, lock };
inline constexpr std::size_t kIoKinds = 7;
inline constexpr std::array<Io, kIoKinds> kAllIo{Io::open,     Io::read,   Io::write, Io::sync,
                                                 Io::truncate, Io::remove, Io::lock};

/// Makes the disk fail: `status`, an SQLite result code, for I/O of these kinds from the `after`th on (0: the next).
struct Fault {
  std::vector<Io> kinds;
  std::size_t after = 0;
  std::size_t times = 1;
  int status = 0;
};

struct Inode;

/// A disk in memory that writes down what it is asked to do and fails when told to. Thread-safe.
class MemoryDisk {
 public:
  MemoryDisk();
  /// A disk that holds these files, as after a restart.
  explicit MemoryDisk(const Image& image);
  MemoryDisk(const MemoryDisk&) = delete;
  MemoryDisk& operator=(const MemoryDisk&) = delete;
  ~MemoryDisk();

  // -- what the file system does; each is an I/O that may fail, and returns an SQLite result code
  int open(const std::string& path, bool create, std::shared_ptr<Inode>& file);
  /// A file without a name, for temporary tables and the like. Nothing about it is written down.
  std::shared_ptr<Inode> open_nameless();
  int read(const Inode& file, char* to, std::size_t size, std::size_t offset);
  int write(Inode& file, const char* from, std::size_t size, std::size_t offset);
  int truncate(Inode& file, std::size_t size);
  int sync(Inode& file, bool sync_folder);
  int remove(const std::string& path, bool sync_folder);
  /// Asked before a lock is taken.
  int lock();
  [[nodiscard]] bool exists(const std::string& path) const;
  /// Whether the file's path names another file, or none.
  [[nodiscard]] bool has_moved(const Inode& file) const;
  [[nodiscard]] std::size_t size(const Inode& file) const;

  // -- what tests do
  void fail(Fault fault);
  void heal();
  /// How many more I/Os a fault struck since `fail`.
  [[nodiscard]] std::size_t failures() const;
  /// Opens for writing give a handle for reading.
  void set_read_only(bool read_only);
  [[nodiscard]] bool read_only() const;

  [[nodiscard]] Image image() const;
  [[nodiscard]] std::vector<Operation> log() const;
  [[nodiscard]] std::size_t log_size() const;
  /// Number of operations of a kind so far.
  [[nodiscard]] std::size_t count(Operation::Kind kind) const;

 private:
  int fault(Io kind);
  void note(Operation operation);

  mutable std::mutex mutex_;
  std::map<std::string, std::shared_ptr<Inode>> files_;
  std::uint64_t last_file_ = 0;
  std::vector<Operation> log_;
  std::optional<Fault> fault_;
  std::size_t failures_ = 0;
  bool read_only_ = false;
};

/// Locks of a file and the memory its connections share, as SQLite wants them (recording_vfs.cpp).
struct FileLocks {
  std::size_t readers = 0;
  const void* reserved = nullptr;
  const void* pending = nullptr;
  const void* exclusive = nullptr;

  static constexpr std::size_t kSlots = 8;
  std::array<std::size_t, kSlots> slot_readers{};
  std::array<const void*, kSlots> slot_writer{};
  std::size_t shared_memory_users = 0;
  std::vector<std::unique_ptr<std::string>> shared_memory;
};

struct Inode {
  std::uint64_t id = 0;  ///< 0: nameless
  std::string path;
  std::string bytes;
  FileLocks locks;
};

}  // namespace peercore::storage::testing
