#include "peercore/registry/change_log.hpp"

#include <algorithm>
#include <array>
#include <atomic>
#include <chrono>
#include <cstring>
#include <limits>
#include <optional>
#include <unordered_map>
#include <utility>

#include "peercore/base/assert.hpp"

namespace peercore::registry {
namespace {

constexpr std::uint32_t kMagic = 0x47524350;  // "PCRG"
constexpr std::uint32_t kVersion = 1;
constexpr std::size_t kReserveBytes = 16U << 10U;
constexpr std::uint64_t kMaxChangeNumber = std::uint64_t{1} << 62U;  // a save's record holds one as a signed number
constexpr std::uint64_t kNeverRead = std::numeric_limits<std::uint64_t>::max();

// What precedes the id and the body of a record.
struct Prefix {
  std::uint64_t number;
  std::int64_t value;
  std::uint32_t body_bytes;
  std::uint16_t id_bytes;
  std::uint16_t kind;
};

// The state is the number of compactions and the bytes in use, so that one store commits an append or a compaction.
std::uint64_t generation_of(std::uint64_t state) noexcept { return state >> 32U; }
std::uint32_t byte_count_in(std::uint64_t state) noexcept { return static_cast<std::uint32_t>(state); }

std::size_t size_of(const ChangeLog::Record& record) noexcept {
  return sizeof(Prefix) + record.id.size() + record.body.size();
}

std::byte* write(const ChangeLog::Record& record, std::byte* at) noexcept {
  const Prefix prefix{record.number, record.value, static_cast<std::uint32_t>(record.body.size()),
                      static_cast<std::uint16_t>(record.id.size()), static_cast<std::uint16_t>(record.kind)};
  std::memcpy(at, &prefix, sizeof prefix);
  at = std::ranges::copy(std::as_bytes(std::span(record.id)), at + sizeof prefix).out;
  return std::ranges::copy(std::as_bytes(std::span(record.body)), at).out;
}

// Takes the first record from `bytes`. Nothing at their end, or where they are damaged.
std::optional<ChangeLog::Record> take(std::string_view& bytes) noexcept {
  Prefix prefix{};
  if (bytes.size() < sizeof prefix) {
    return std::nullopt;
  }
  std::memcpy(&prefix, bytes.data(), sizeof prefix);
  const std::string_view rest = bytes.substr(sizeof prefix);
  const std::size_t size = std::size_t{prefix.id_bytes} + prefix.body_bytes;
  if (size > rest.size() || prefix.kind > static_cast<std::uint16_t>(ChangeLog::Kind::save)) {
    return std::nullopt;
  }
  bytes = rest.substr(size);
  return ChangeLog::Record{static_cast<ChangeLog::Kind>(prefix.kind), rest.substr(0, prefix.id_bytes), prefix.value,
                           rest.substr(prefix.id_bytes, prefix.body_bytes), prefix.number};
}

}  // namespace

// A process may die between any two stores. The numbers therefore only grow, and gaps between them mean nothing.
struct ChangeLog::Header {
  std::atomic<std::uint32_t> magic;
  std::uint32_t version;
  std::int64_t owner;
  std::atomic<std::uint64_t> state;
  std::atomic<Number> last_change;  // of the last record that is no save
  std::atomic<Number> saved;
  Number last;
  Number dropped;           // records up to this one may be gone
  std::uint64_t compacted;  // bytes that the last compaction left
  std::array<std::uint64_t, 2> reserved;
};

class ChangeLog::Locked {
 public:
  // A holder that died has left nothing half done. One that is stopped is waited for only once.
  explicit Locked(ChangeLog& log) noexcept : log_(log) {
    const std::chrono::seconds timeout(log.lock_is_stuck_ ? 0 : 1);
    const SharedFile::Locked locked = log.file_->lock(timeout);
    log.lock_is_stuck_ = locked == SharedFile::Locked::timed_out || locked == SharedFile::Locked::failed;
  }
  Locked(const Locked&) = delete;
  Locked& operator=(const Locked&) = delete;
  ~Locked() {
    if (*this) {
      log_.file_->unlock();
    }
  }
  explicit operator bool() const noexcept { return !log_.lock_is_stuck_; }

 private:
  ChangeLog& log_;
};

ChangeLog::ChangeLog(std::unique_ptr<SharedFile> file, std::uint32_t compact_at) noexcept
    : file_(std::move(file)), header_(reinterpret_cast<Header*>(file_->contents().data())), compact_at_(compact_at) {}

Result<ChangeLog> ChangeLog::open(int fd, const std::string& path, bool alone, std::int64_t owner, const Sizes& sizes) {
  static_assert(sizeof(Header) == 80 && sizeof(Prefix) == 24, "the layout is a file format");
  auto file = SharedFile::map(fd, path, sizeof(Header) + 2 * std::size_t{sizes.max});
  if (!file) {
    return file.error();
  }
  const Error foreign{Errc::invalid_argument, "it is damaged, or no log of this release"};
  if (file.value()->contents().size() < sizeof(Header)) {
    return foreign;
  }
  ChangeLog log(std::move(file).value(), sizes.compact_at);
  Header& header = *log.header_;
  if (alone) {
    log.file_->create_lock();
    if (header.magic != kMagic || (header.version == kVersion && header.owner != owner)) {
      header.magic = 0;
      std::ranges::fill(log.file_->contents().first(sizeof(Header)), std::byte{});
      header.version = kVersion;
      header.owner = owner;
      header.magic = kMagic;
    }
  }
  if (header.magic != kMagic || header.version != kVersion) {
    return foreign;
  }
  // Only a caller that is alone can compare them without the lock.
  if (alone && (header.dropped > header.saved || header.saved > header.last || header.last_change > header.last ||
                header.last > kMaxChangeNumber)) {
    return foreign;
  }
  log.seek(log.saved());
  return log;
}

bool ChangeLog::has_news() const noexcept { return header_->state.load(std::memory_order_acquire) != state_read_; }

ChangeLog::Number ChangeLog::saved() const noexcept { return header_->saved; }

ChangeLog::Number ChangeLog::last_change() const noexcept { return header_->last_change; }

bool ChangeLog::has_unsaved() const noexcept { return header_->last_change > header_->saved; }

void ChangeLog::seek(Number position) noexcept {
  position_ = position;
  state_read_ = kNeverRead;
}

std::vector<ChangeLog::Record> ChangeLog::read(std::string& buffer) {
  std::vector<Record> records;
  const Number after = position_;
  if (const Locked locked(*this); locked) {
    buffer.assign(unread());
    if (header_->dropped > after) {
      records.push_back({.kind = Kind::save, .value = static_cast<std::int64_t>(header_->dropped)});
    }
    state_read_ = header_->state;
    position_ = header_->last;
  } else {
    return {};
  }
  std::string_view bytes = buffer;
  while (const auto record = take(bytes)) {
    if (record->number > after) {
      records.push_back(*record);
    }
  }
  return records;
}

ChangeLog::Appended ChangeLog::append(const Record& record, Guard guard) {
  const Locked locked(*this);
  if (!locked || record.id.size() > std::numeric_limits<std::uint16_t>::max()) {
    return Appended::refused;
  }
  const bool had_read_all = !has_news();
  if (!had_read_all && conflicts(record.id, guard)) {
    return Appended::conflict;
  }
  if (record.kind == Kind::save) {  // first, since a full log needs it to make room
    header_->saved = std::max<Number>(header_->saved, static_cast<Number>(record.value));
  }
  if (!make_room(size_of(record))) {
    return Appended::refused;
  }
  Record numbered = record;
  numbered.number = ++header_->last;
  if (record.kind != Kind::save) {
    header_->last_change.store(numbered.number, std::memory_order_release);
  }
  const std::uint64_t before = header_->state;
  write(numbered, area(before).data() + byte_count_in(before));
  const std::uint64_t after = before + size_of(record);
  header_->state.store(after, std::memory_order_release);
  if (had_read_all && record.kind == Kind::heartbeat) {
    state_read_ = after;
    position_ = numbered.number;
  }
  return Appended::yes;
}

std::span<std::byte> ChangeLog::area(std::uint64_t state) const noexcept {
  const std::span<std::byte> both = file_->contents().subspan(sizeof(Header));
  return both.subspan(generation_of(state) % 2 * (both.size() / 2), both.size() / 2);
}

std::string_view ChangeLog::used() const noexcept {
  PEERCORE_ASSERT(!lock_is_stuck_);
  const std::span<std::byte> bytes = area(header_->state);
  return {reinterpret_cast<const char*>(bytes.data()),
          std::min<std::size_t>(byte_count_in(header_->state), bytes.size())};
}

std::string_view ChangeLog::unread() const noexcept {
  const std::string_view all = used();
  const bool was_compacted = generation_of(header_->state) != generation_of(state_read_);
  return was_compacted ? all : all.substr(std::min<std::size_t>(byte_count_in(state_read_), all.size()));
}

bool ChangeLog::conflicts(std::string_view id, Guard guard) const noexcept {
  if (guard == Guard::none) {
    return false;
  }
  std::string_view bytes = unread();
  while (const auto record = take(bytes)) {
    const bool matters =
        record->kind == Kind::change || (record->kind == Kind::heartbeat && guard == Guard::changes_and_heartbeats);
    if (matters && record->number > position_ && record->id == id) {
      return true;
    }
  }
  return header_->dropped > position_;
}

bool ChangeLog::make_room(std::size_t bytes) {
  // Compacting only when the log has doubled keeps the cost for each record constant.
  const std::size_t needed = byte_count_in(header_->state) + bytes;
  const bool has_doubled = needed > std::max<std::size_t>(compact_at_, 2 * header_->compacted);
  if (has_doubled || (needed > area(0).size() && header_->saved > header_->dropped)) {
    compact();
  }
  return reserve(header_->state, byte_count_in(header_->state) + bytes);
}

bool ChangeLog::reserve(std::uint64_t state, std::size_t bytes) noexcept {
  const std::span<std::byte> room = area(state);
  std::uint64_t& reserved = header_->reserved[generation_of(state) % 2];
  if (bytes > room.size()) {
    return false;
  }
  if (bytes > reserved) {
    const std::size_t end = std::min(room.size(), bytes + kReserveBytes);
    if (!SharedFile::reserve(room.subspan(reserved, end - reserved))) {
      return false;
    }
    reserved = end;
  }
  return true;
}

void ChangeLog::compact() {
  const Number saved = header_->saved;
  std::vector<Record> kept;
  std::unordered_map<std::string_view, Number> last_heartbeat;
  std::string_view bytes = used();
  while (const auto record = take(bytes)) {
    if (record->number > saved) {
      kept.push_back(*record);
      if (record->kind == Kind::heartbeat) {
        last_heartbeat[record->id] = record->number;
      }
    }
  }
  std::erase_if(
      kept, [&](const Record& each) { return each.kind == Kind::heartbeat && last_heartbeat[each.id] != each.number; });
  std::size_t size = 0;
  for (const Record& record : kept) {
    size += size_of(record);
  }
  const std::uint64_t next = (generation_of(header_->state) + 1) << 32U;
  if (!reserve(next, size)) {
    header_->compacted = used().size();  // so that the next append does not try again
    return;
  }
  std::byte* at = area(next).data();
  for (const Record& record : kept) {
    at = write(record, at);
  }
  PEERCORE_ASSERT(size <= area(next).size() && at == area(next).data() + size);
  header_->dropped = saved;
  header_->compacted = size;
  header_->state.store(next + size, std::memory_order_release);
}

}  // namespace peercore::registry
