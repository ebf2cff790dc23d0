#include "peercore/storage/queue_connection.hpp"

#include <new>
#include <string>
#include <utility>

#include "peercore/base/assert.hpp"

namespace peercore::storage {
namespace {

// A commit is the end of its journal. SQLite's default removes the file and does not sync the folder, so that a loss of
// power can bring the journal back and undo what was acknowledged. Overwriting its header, synced, is on disk for good,
// and costs less than making and removing a file. The mode is this connection's own: v1.2 uses its default beside it.
constexpr const char* kDurableJournal = "PRAGMA journal_mode = PERSIST; PRAGMA journal_size_limit = 4194304";

// A transaction that outgrows the page cache writes to the file before its commit. With a rollback journal it needs the
// file without readers for that, and would wait for those that wait for its commit. So up to 256 MiB stay in memory.
constexpr const char* kSpillLate = "PRAGMA cache_spill = -262144";

// Deleting a row frees room only once its journal is written. This much is enough for a few rows of any size.
constexpr std::int64_t kJournalReserve = 256 << 10U;
// Another connection may remove the journal, and the reserve with it.
constexpr std::chrono::seconds kReserveEvery{1};

// Debian's SQLite overwrites what is deleted, for which it copies all of it to the journal first.
constexpr const char* kDeleteCheaply = "PRAGMA secure_delete = FAST";

bool is_disk_error(Errc code) noexcept {
  return code == Errc::store_io || code == Errc::store_cannot_open || code == Errc::store_corrupt ||
         code == Errc::store_not_a_database || code == Errc::store_failed;
}

}  // namespace

Result<void> QueueConnection::ensure_open() {
  if (open_ != nullptr) {
    return {};
  }
  const OpenMode mode = options_.read_only      ? OpenMode::read
                        : role_ == Role::writer ? OpenMode::create
                                                : OpenMode::write;
  if (mode == OpenMode::create && options_.private_file && options_.vfs.empty()) {
    create_private_file(options_.path);
  }
  auto vfs = std::make_unique<JournalVfs>(options_.vfs);
  auto opened = Database::open(options_.path, mode, vfs->name());
  if (!opened) {
    return opened.error();
  }
  auto open = std::make_unique<Open>(std::move(vfs), std::move(opened).value(), options_.queue);
  PEERCORE_RETURN_IF_ERROR(set_up(*open));
  open_ = std::move(open);
  return {};
}

Result<void> QueueConnection::set_up(Open& open) {
  Database& database = open.database;
  database.set_busy_timeout(options_.busy_timeout, busy_waits_);
  // `WalBuffer` also relies on FULL. On macOS only `fullfsync` flushes the drive's cache, and others ignore it.
  const std::string pragmas =
      "PRAGMA fullfsync = ON; PRAGMA synchronous = FULL; PRAGMA temp_store = MEMORY; PRAGMA cache_size = -" +
      std::to_string(options_.cache_bytes / 1024) + (role_ == Role::reader ? "; PRAGMA query_only = ON" : "");
  PEERCORE_RETURN_IF_ERROR(database.execute(pragmas.c_str()));
  if (auto checked = check_schema(database); !checked) {
    return checked.error().code == Errc::store_schema
               ? Error{Errc::store_schema, checked.error().detail + ": " + options_.path}
               : checked.error();
  }
  if (role_ == Role::writer && !options_.read_only) {
    PEERCORE_RETURN_IF_ERROR(set_journal(database));
  }
  PEERCORE_RETURN_IF_ERROR(notice_wal(open));
  if (!open.wal && role_ == Role::writer && !options_.read_only) {
    PEERCORE_RETURN_IF_ERROR(database.execute(kDurableJournal));
    PEERCORE_RETURN_IF_ERROR(database.execute(kSpillLate));
    if (options_.vfs.empty()) {
      PEERCORE_RETURN_IF_ERROR(database.guard(/*is_wal=*/false));
    }
  }
  const auto complete = schema_is_complete(database);
  if (!complete || complete.value()) {
    return complete ? Result<void>() : complete.error();
  }
  if (role_ == Role::reader || options_.read_only) {
    return Error{Errc::store_schema, "not the schema of an offline queue: tables are missing: " + options_.path};
  }
  PEERCORE_RETURN_IF_ERROR(database.begin_write([&] { return notice_wal(open); }));
  PEERCORE_RETURN_IF_ERROR(create_schema(database));
  PEERCORE_RETURN_IF_ERROR(database.commit());
  database.end_write();
  return {};
}

Result<void> QueueConnection::set_journal(Database& database) const {
  if (options_.journal == JournalMode::as_found) {
    return {};
  }
  const bool wal = options_.journal == JournalMode::wal;
  const char* pragma = wal ? "PRAGMA journal_mode = WAL" : "PRAGMA journal_mode = DELETE";
  // SQLite changes the mode only while no other connection has the file locked, and does not wait for that.
  auto set = database.query_text(pragma);
  for (int attempt = 0; !set && set.error().code == Errc::store_busy && database.wait_busy(attempt); ++attempt) {
    set = database.query_text(pragma);
  }
  if (!set) {
    return set.error();
  }
  if (set.value() != (wal ? "wal" : "delete")) {
    return Error{Errc::store_failed,
                 "the journal mode stays " + set.value().value_or("as it is") + ": " + options_.path};
  }
  return {};
}

// Any process can switch the file to WAL mode, and SQLite then follows. None can switch it back while we have it open.
Result<void> QueueConnection::notice_wal(Open& open) const {
  if (open.wal) {
    return {};
  }
  const auto mode = open.database.query_text("PRAGMA journal_mode");
  if (!mode || mode.value() != "wal") {
    return mode ? Result<void>() : mode.error();
  }
  if (options_.vfs.empty()) {
    PEERCORE_RETURN_IF_ERROR(open.database.guard(/*is_wal=*/true));
  }
  open.wal = true;
  return {};
}

void QueueConnection::close() noexcept {
  if (open_ != nullptr) {
    past_ += open_->queue.counters();
    if (!open_->wal && role_ == Role::writer && !options_.read_only && !open_->database.moved()) {
      // Removes the journal file, unless another connection is using it.
      open_->database.set_busy_timeout(std::chrono::milliseconds{0}, busy_waits_);
      static_cast<void>(open_->database.execute("PRAGMA journal_mode = DELETE"));
    }
    open_.reset();
  }
}

// ---- transactions

Result<void> QueueConnection::begin() {
  if (open_ != nullptr && open_->database.moved()) {
    close();
  }
  PEERCORE_RETURN_IF_ERROR(ensure_open());
  if (disk_was_full_ && !open_->deletes_cheaply) {
    open_->deletes_cheaply = open_->database.execute(kDeleteCheaply).ok();
  }
  const bool exclusive = role_ == Role::writer && !options_.read_only;
  const std::uint64_t waits = busy_waits_;
  Database& database = open_->database;
  auto begun = exclusive ? database.begin_write([this] { return notice_wal(*open_); }) : database.execute("BEGIN");
  if (!begun) {
    roll_back(begun.error());
    return begun;
  }
  held_since_ = std::chrono::steady_clock::now();
  others_wrote_ = busy_waits_ != waits;
  auto ready = open_->store.begin();
  if (ready) {
    ready = notice_others();
  }
  if (!ready) {
    roll_back(ready.error());
  }
  return ready;
}

Result<void> QueueConnection::notice_others() {
  std::int64_t version = 0;
  PEERCORE_RETURN_IF_ERROR(open_->data_version.for_each([&](Statement& row) { version = row.integer(0); }));
  if (version != open_->seen_version) {
    PEERCORE_RETURN_IF_ERROR(notice_wal(*open_));
  }
  const auto now = std::chrono::steady_clock::now();
  const std::int64_t seen = std::exchange(open_->seen_version, version);
  if (version != seen) {
    open_->store.foreign_change();
  }
  others_wrote_ = others_wrote_ || (seen != kNeverSeen && version != seen);
  counts_are_stale_ = counts_are_stale_ || version != seen;
  if (counts_are_stale_) {
    const bool recount = now - recounted_ >= kRecountEvery;
    open_->queue.foreign_change(recount);
    counts_are_stale_ = !recount;
    recounted_ = recount ? now : recounted_;
  }
  return {};
}

Result<Response> QueueConnection::perform(const Work& work, bool& dirty) {
  Result<Response> response = try_once(work, dirty);
  if (response || dirty || response.error().code != Errc::queue_full) {
    return response;
  }
  const auto room = open_->queue.drop_expired();
  if (!room) {
    dirty = true;
    return room.error();
  }
  return room.value() ? try_once(work, dirty) : response;
}

Result<Response> QueueConnection::try_once(const Work& work, bool& dirty) {
  PEERCORE_ASSERT(is_open() && held_since_.has_value());  // between `begin` and the end of the transaction
  const std::int64_t before = open_->database.total_changes();
  Result<Response> response = Errc::out_of_memory;
  try {
    response = work(open_->queue);
  } catch (const std::bad_alloc&) {
    response = Errc::out_of_memory;
  }
  // An error can have ended the transaction, too.
  dirty = !response && (open_->database.total_changes() != before || !open_->database.in_transaction());
  return response;
}

// Before the commit, which may take the disk's last blocks.
void QueueConnection::keep_reserve() noexcept {
  if (const std::int64_t changes = open_->database.total_changes();
      changes != std::exchange(open_->seen_changes, changes) && !open_->wal && options_.vfs.empty() && held_since_ &&
      *held_since_ >= open_->reserve_at) {
    open_->database.reserve_journal(kJournalReserve);
    open_->reserve_at = *held_since_ + kReserveEvery;
  }
}

Result<void> QueueConnection::commit() {
  keep_reserve();
  WalBuffer& buffer = open_->vfs->wal_buffer();
  buffer.begin_commit();
  auto done = open_->database.commit();
  buffer.end_commit();
  if (!done) {
    roll_back(done.error());
    return done;
  }
  let_go();
  open_->queue.committed();
  return {};
}

void QueueConnection::roll_back(const Error& because) noexcept {
  if (open_ == nullptr) {
    return;
  }
  // SQLite reports a used-up quota as an I/O error.
  disk_was_full_ = disk_was_full_ || because.code == Errc::store_full || because.code == Errc::store_io;
  open_->queue.rolled_back();
  open_->store.rolled_back();
  const bool undone = !open_->database.in_transaction() || open_->database.execute("ROLLBACK").ok();
  let_go();
  if (!undone || is_disk_error(because.code)) {
    close();
  }
}

// The transaction is over, and with it the lock.
void QueueConnection::let_go() noexcept {
  open_->database.end_write();
  if (const auto since = std::exchange(held_since_, std::nullopt)) {
    const auto now = std::chrono::steady_clock::now();
    free_until_ = now + fairness_.held(*since, now, others_wrote_);
  }
}

// ---- work on a whole table

// What VACUUM copies, and what the build of an index sorts and writes, grows with the file. Both have the file to
// themselves, so they may write to it before their commit.
Result<void> QueueConnection::with_bounded_memory(const std::function<Result<void>()>& work) {
  PEERCORE_RETURN_IF_ERROR(ensure_open());
  auto done = open_->database.execute("PRAGMA temp_store = FILE; PRAGMA cache_spill = 1");
  if (done) {
    done = work();
  }
  if (open_ == nullptr) {  // after an error of the disk
    return done;
  }
  auto set = open_->database.execute("PRAGMA temp_store = MEMORY");
  if (set && !open_->wal) {
    set = open_->database.execute(kSpillLate);
  }
  return done ? set : done;
}

Result<void> QueueConnection::compact() {
  return with_bounded_memory([this] { return open_->database.vacuum([this] { return notice_wal(*open_); }); });
}

Result<void> QueueConnection::add_index(LazyIndex index) {
  return with_bounded_memory([&]() -> Result<void> {
    PEERCORE_RETURN_IF_ERROR(begin());
    auto added = open_->store.add_index(index);
    if (added) {
      added = commit();
    } else {
      roll_back(added.error());
    }
    if (!added) {
      index_retry_at_.at(static_cast<std::size_t>(index)) = std::chrono::steady_clock::now() + kIndexRetryDelay;
    }
    return added;
  });
}

queue::Counters QueueConnection::counters() const {
  queue::Counters sum = past_;
  if (open_ != nullptr) {
    sum += open_->queue.counters();
  }
  return sum;
}

std::vector<std::pair<std::int64_t, std::string>> QueueConnection::take_unreadable() {
  return open_ != nullptr ? open_->store.take_unreadable() : std::vector<std::pair<std::int64_t, std::string>>();
}

}  // namespace peercore::storage
