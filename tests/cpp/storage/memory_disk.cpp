#include "storage/memory_disk.hpp"

#include <sqlite3.h>

#include <algorithm>
#include <utility>

namespace peercore::storage::testing {
namespace {

using Kind = Operation::Kind;

void put(std::string& bytes, const char* from, std::size_t size, std::size_t offset) {
  bytes.resize(std::max(bytes.size(), offset + size));
  bytes.replace(offset, size, from, size);
}

}  // namespace

MemoryDisk::MemoryDisk() = default;
MemoryDisk::~MemoryDisk() = default;

MemoryDisk::MemoryDisk(const Image& image) {
  for (const auto& [path, bytes] : image) {
    auto file = std::make_shared<Inode>();
    file->id = ++last_file_;
    file->path = path;
    file->bytes = bytes;
    files_.emplace(path, std::move(file));
  }
}

// ---- the file system

int MemoryDisk::open(const std::string& path, bool create, std::shared_ptr<Inode>& file) {
  const std::lock_guard lock(mutex_);
  if (const int failed = fault(Io::open); failed != SQLITE_OK) {
    return failed;
  }
  if (const auto found = files_.find(path); found != files_.end()) {
    file = found->second;
    return SQLITE_OK;
  }
  if (!create || read_only_) {
    return SQLITE_CANTOPEN;
  }
  file = std::make_shared<Inode>();
  file->id = ++last_file_;
  file->path = path;
  files_.emplace(path, file);
  note({Kind::create, file->id, path, 0, {}});
  return SQLITE_OK;
}

std::shared_ptr<Inode> MemoryDisk::open_nameless() { return std::make_shared<Inode>(); }

int MemoryDisk::read(const Inode& file, char* to, std::size_t size, std::size_t offset) {
  const std::lock_guard lock(mutex_);
  if (const int failed = fault(Io::read); failed != SQLITE_OK) {
    return failed;
  }
  const std::size_t there = file.bytes.size() > offset ? std::min(size, file.bytes.size() - offset) : 0;
  std::fill_n(to, size, '\0');  // what is beyond the end reads as zeros
  file.bytes.copy(to, there, std::min(offset, file.bytes.size()));
  return there == size ? SQLITE_OK : SQLITE_IOERR_SHORT_READ;
}

int MemoryDisk::write(Inode& file, const char* from, std::size_t size, std::size_t offset) {
  const std::lock_guard lock(mutex_);
  const int failed = fault(Io::write);
  // A write that fails may have come half way.
  const std::size_t written = failed == SQLITE_OK ? size : size / 2;
  put(file.bytes, from, written, offset);
  note({Kind::write, file.id, file.path, offset, std::string(from, written)});
  return failed;
}

int MemoryDisk::truncate(Inode& file, std::size_t size) {
  const std::lock_guard lock(mutex_);
  if (const int failed = fault(Io::truncate); failed != SQLITE_OK) {
    return failed;
  }
  file.bytes.resize(size);
  note({Kind::truncate, file.id, file.path, size, {}});
  return SQLITE_OK;
}

int MemoryDisk::sync(Inode& file, bool sync_folder) {
  const std::lock_guard lock(mutex_);
  if (const int failed = fault(Io::sync); failed != SQLITE_OK) {
    return failed;
  }
  note({Kind::sync, file.id, file.path, 0, {}});
  if (sync_folder) {
    note({Kind::sync_folder, 0, {}, 0, {}});
  }
  return SQLITE_OK;
}

int MemoryDisk::remove(const std::string& path, bool sync_folder) {
  const std::lock_guard lock(mutex_);
  if (const int failed = fault(Io::remove); failed != SQLITE_OK) {
    return failed;
  }
  const auto found = files_.find(path);
  if (found == files_.end()) {
    return SQLITE_IOERR_DELETE_NOENT;
  }
  note({Kind::remove, found->second->id, path, 0, {}});
  files_.erase(found);
  if (sync_folder) {
    note({Kind::sync_folder, 0, {}, 0, {}});
  }
  return SQLITE_OK;
}

int MemoryDisk::lock() {
  const std::lock_guard lock(mutex_);
  return fault(Io::lock);
}

bool MemoryDisk::exists(const std::string& path) const {
  const std::lock_guard lock(mutex_);
  return files_.contains(path);
}

bool MemoryDisk::has_moved(const Inode& file) const {
  const std::lock_guard lock(mutex_);
  const auto found = files_.find(file.path);
  return found == files_.end() || found->second.get() != &file;
}

std::size_t MemoryDisk::size(const Inode& file) const {
  const std::lock_guard lock(mutex_);
  return file.bytes.size();
}

// ---- faults

void MemoryDisk::fail(Fault fault) {
  const std::lock_guard lock(mutex_);
  fault_ = std::move(fault);
  failures_ = 0;
}

void MemoryDisk::heal() {
  const std::lock_guard lock(mutex_);
  fault_.reset();
}

std::size_t MemoryDisk::failures() const {
  const std::lock_guard lock(mutex_);
  return failures_;
}

int MemoryDisk::fault(Io kind) {
  if (!fault_ || std::find(fault_->kinds.begin(), fault_->kinds.end(), kind) == fault_->kinds.end()) {
    return SQLITE_OK;
  }
  if (fault_->after > 0) {
    --fault_->after;
    return SQLITE_OK;
  }
  if (failures_ >= fault_->times) {
    return SQLITE_OK;
  }
  ++failures_;
  return fault_->status;
}

void MemoryDisk::set_read_only(bool read_only) {
  const std::lock_guard lock(mutex_);
  read_only_ = read_only;
}

bool MemoryDisk::read_only() const {
  const std::lock_guard lock(mutex_);
  return read_only_;
}

// ---- what there is

void MemoryDisk::note(Operation operation) {
  if (operation.file != 0 || operation.kind == Kind::sync_folder) {
    log_.push_back(std::move(operation));
  }
}

Image MemoryDisk::image() const {
  const std::lock_guard lock(mutex_);
  Image image;
  for (const auto& [path, file] : files_) {
    image.emplace(path, file->bytes);
  }
  return image;
}

std::vector<Operation> MemoryDisk::log() const {
  const std::lock_guard lock(mutex_);
  return log_;
}

std::size_t MemoryDisk::log_size() const {
  const std::lock_guard lock(mutex_);
  return log_.size();
}

std::size_t MemoryDisk::count(Operation::Kind kind) const {
  const std::lock_guard lock(mutex_);
  const auto same = [kind](const Operation& operation) { return operation.kind == kind; };
  return static_cast<std::size_t>(std::count_if(log_.begin(), log_.end(), same));
}

}  // namespace peercore::storage::testing
