#include "peercore/storage/wal_buffer.hpp"

#include <sqlite3.h>

#include <array>
#include <cstddef>
#include <cstring>
#include <utility>

namespace peercore::storage {

// The WAL's table of methods. Deriving from it lets each method find its buffer from the file.
class WalBuffer::Hook : public sqlite3_io_methods {
 public:
  void attach(sqlite3_file& wal) noexcept {
    original_ = wal.pMethods;
    sqlite3_io_methods::operator=(*original_);
    xWrite = write;
    xRead = after_flush<&sqlite3_io_methods::xRead>;
    xSync = after_flush<&sqlite3_io_methods::xSync>;
    xTruncate = after_flush<&sqlite3_io_methods::xTruncate>;
    xFileSize = after_flush<&sqlite3_io_methods::xFileSize>;
    wal.pMethods = this;
  }

  void reset(bool is_buffering) noexcept {
    is_buffering_ = is_buffering;
    size_ = 0;
  }

 private:
  static constexpr int kCapacity = 64 << 10U;  // the largest page, and so the largest write that every VFS supports
  static constexpr int kHeaderBytes = 32;

  static Hook& of(sqlite3_file* file) noexcept { return const_cast<Hook&>(static_cast<const Hook&>(*file->pMethods)); }

  static int write(sqlite3_file* file, const void* bytes, int size, sqlite3_int64 offset) {
    Hook& self = of(file);
    if (offset != self.end_ || size > kCapacity - self.size_) {
      if (const int status = self.flush(file); status != SQLITE_OK) {
        return status;
      }
    }
    if (!self.is_buffering_ || size > kCapacity) {
      return self.original_->xWrite(file, bytes, size, offset);
    }
    std::memcpy(self.bytes_.data() + self.size_, bytes, static_cast<std::size_t>(size));
    self.size_ += size;
    self.end_ = offset + size;
    return SQLITE_OK;
  }

  // Buffering ends here, because SQLite may pad a commit after its sync, and nothing would flush that. It goes on
  // after the header of a log that begins anew, which SQLite syncs before it writes the commit's frames.
  template <auto Method, class... Arguments>
  static int after_flush(sqlite3_file* file, Arguments... arguments) {
    Hook& self = of(file);
    self.is_buffering_ = self.size_ == kHeaderBytes && self.end_ == kHeaderBytes;
    const int status = self.flush(file);
    return status == SQLITE_OK ? (self.original_->*Method)(file, arguments...) : status;
  }

  int flush(sqlite3_file* file) {
    const int size = std::exchange(size_, 0);
    return size == 0 ? SQLITE_OK : original_->xWrite(file, bytes_.data(), size, end_ - size);
  }

  const sqlite3_io_methods* original_ = nullptr;
  bool is_buffering_ = false;
  int size_ = 0;           // always 0 unless `is_buffering_`
  sqlite3_int64 end_ = 0;  // the offset in the file at which the buffered bytes end
  std::array<std::byte, kCapacity> bytes_;
};

// Not zeroed, so that a connection that never commits to a WAL does not touch the buffer's memory.
WalBuffer::WalBuffer() : hook_(new Hook) {}
WalBuffer::~WalBuffer() = default;

void WalBuffer::attach(sqlite3_file& wal) noexcept { hook_->attach(wal); }
void WalBuffer::begin_commit() noexcept { hook_->reset(/*is_buffering=*/true); }
void WalBuffer::end_commit() noexcept { hook_->reset(/*is_buffering=*/false); }

}  // namespace peercore::storage
