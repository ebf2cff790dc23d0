#include "storage/crash_images.hpp"

#include <algorithm>
#include <utility>

namespace peercore::storage::testing {
namespace {

using Kind = Operation::Kind;

constexpr std::size_t kDiskSector = 512;
constexpr std::size_t kCachePage = 4096;

// The first `size` bytes of a write, or a truncation.
void apply(std::string& bytes, const Operation& operation, std::size_t size) {
  if (operation.kind == Kind::truncate) {
    bytes.resize(operation.offset);
    return;
  }
  bytes.resize(std::max(bytes.size(), operation.offset + size));
  bytes.replace(operation.offset, size, operation.bytes, 0, size);
}

// A disk writes whole sectors, a file system any number of bytes.
std::size_t part_of(std::size_t size, std::mt19937& random) {
  const std::size_t part = random() % (size + 1);
  return random() % 2 == 0 ? part : part / kDiskSector * kDiskSector;
}

// The pages of one long write can reach the disk in any order.
void apply_some_pages(std::string& bytes, const Operation& write, std::mt19937& random) {
  for (std::size_t start = 0; start < write.bytes.size(); start += kCachePage) {
    if (random() % 4 != 0) {
      const Operation page{Kind::write, write.file, {}, write.offset + start, write.bytes.substr(start, kCachePage)};
      apply(bytes, page, page.bytes.size());
    }
  }
}

}  // namespace

void CrashImages::advance() {
  const Operation& operation = log_[cut_];
  switch (operation.kind) {
    case Kind::create:
    case Kind::remove:
      folder_.pending.push_back(cut_);
      break;
    case Kind::write:
    case Kind::truncate:
      files_[operation.file].pending.push_back(cut_);
      break;
    case Kind::sync: {
      File& file = files_[operation.file];
      for (const std::size_t number : std::exchange(file.pending, {})) {
        apply(file.durable, log_[number], log_[number].bytes.size());
      }
      break;
    }
    case Kind::sync_folder:
      for (const std::size_t number : std::exchange(folder_.pending, {})) {
        apply_folder(folder_.durable, log_[number]);
      }
      break;
  }
  ++cut_;
}

void CrashImages::apply_folder(std::map<std::string, std::uint64_t>& entries, const Operation& operation) const {
  if (operation.kind == Kind::create) {
    entries[operation.path] = operation.file;
  } else {
    entries.erase(operation.path);
  }
}

void CrashImages::apply_pending(std::string& bytes, const std::vector<std::size_t>& pending, Unsynced unsynced,
                                std::mt19937& random) const {
  for (const std::size_t number : pending) {
    const Operation& operation = log_[number];
    std::size_t size = operation.bytes.size();
    if (unsynced == Unsynced::torn && number + 1 == cut_) {
      size = part_of(size, random);
    } else if (unsynced == Unsynced::mixed) {
      const auto fate = random() % 4;
      if (fate == 0) {
        continue;
      }
      if (fate == 1 && size > kCachePage) {
        apply_some_pages(bytes, operation, random);
        continue;
      }
      size = fate == 1 ? part_of(size, random) : size;
    }
    apply(bytes, operation, size);
  }
}

Image CrashImages::image(Unsynced unsynced, std::mt19937& random) const {
  auto entries = folder_.durable;
  const std::size_t all = folder_.pending.size();
  const std::size_t mixed = unsynced == Unsynced::mixed ? random() % (all + 1) : all;
  const std::size_t kept = unsynced == Unsynced::lost ? 0 : mixed;
  for (std::size_t i = 0; i < kept; ++i) {
    apply_folder(entries, log_[folder_.pending[i]]);
  }
  Image image;
  for (const auto& [path, number] : entries) {
    std::string& bytes = image[path];
    const auto file = files_.find(number);
    if (file == files_.end()) {
      continue;
    }
    bytes = file->second.durable;
    if (unsynced != Unsynced::lost) {
      apply_pending(bytes, file->second.pending, unsynced, random);
    }
  }
  return image;
}

}  // namespace peercore::storage::testing
