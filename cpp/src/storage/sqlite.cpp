#include "peercore/storage/sqlite.hpp"

#include <fcntl.h>
#include <sqlite3.h>
#include <sys/stat.h>
#include <unistd.h>

#include <algorithm>
#include <array>
#include <cerrno>
#include <climits>
#include <cstdio>
#include <random>
#include <thread>
#include <utility>

#include "peercore/base/platform/system.hpp"
#include "peercore/storage/ofd_locks.hpp"

// The module must load on an older SQLite in order to report that it is too old.
#pragma weak sqlite3_txn_state

namespace peercore::storage {
namespace {

Errc code_of(int status) noexcept {
  switch (status & 0xff) {
    case SQLITE_BUSY:
    case SQLITE_LOCKED:
      return Errc::store_busy;
    case SQLITE_CANTOPEN:
      return Errc::store_cannot_open;
    case SQLITE_FULL:
      return Errc::store_full;
    case SQLITE_IOERR:
      return Errc::store_io;
    case SQLITE_READONLY:
      return Errc::store_read_only;
    case SQLITE_NOTADB:
      return Errc::store_not_a_database;
    case SQLITE_CORRUPT:
      return Errc::store_corrupt;
    case SQLITE_CONSTRAINT:
    case SQLITE_MISMATCH:
      return Errc::store_constraint;
    case SQLITE_NOMEM:
      return Errc::out_of_memory;
    default:
      return Errc::store_failed;
  }
}

}  // namespace

const char* sqlite_version() noexcept { return sqlite3_libversion(); }

int sqlite_version_number() noexcept { return sqlite3_libversion_number(); }

void create_private_file(const std::string& path) {
  if (path == ":memory:" || path.starts_with("file:")) {
    return;
  }
  // Without a descriptor: closing one would drop the locks that another thread has taken on the file meanwhile.
  constexpr mode_t kMode = S_IRUSR | S_IWUSR;
  if (::mknod(path.c_str(), S_IFREG | kMode, 0) == 0 || ::access(path.c_str(), F_OK) == 0) {
    return;
  }
  // The path is a link to a file that is not there yet, or the file system has no mknod.
  if (const int file = ::open(path.c_str(), O_WRONLY | O_CREAT | O_CLOEXEC, kMode); file >= 0) {
    ::close(file);
  }
}

bool is_out_of_descriptors(int number) noexcept { return number == EMFILE || number == ENFILE; }

Error out_of_descriptors(int number, const std::string& path) {
  const std::string cause = number == EMFILE ? "the process has run out of file descriptors, see ulimit -n"
                                             : "the system has run out of file descriptors, see fs.file-max";
  return {Errc::store_cannot_open, "unable to open database file: too many open files (" + cause + "): " + path};
}

// ---- waiting for locks

struct Database::Busy {
  std::chrono::milliseconds timeout{0};
  std::chrono::steady_clock::time_point started;
  std::atomic<std::uint64_t>* waits = nullptr;
  std::minstd_rand random{std::random_device{}()};

  // SQLite calls it with the number of attempts made for this lock.
  static int wait(void* context, int attempts) {
    auto* self = static_cast<Busy*>(context);
    const auto now = std::chrono::steady_clock::now();
    if (attempts == 0) {
      self->started = now;
      ++*self->waits;
    }
    const auto left = self->timeout - (now - self->started);
    if (left <= std::chrono::nanoseconds{0}) {
      return 0;
    }
    const double longest = std::min(25.0, static_cast<double>(1U << static_cast<unsigned>(std::min(attempts, 5))));
    const double part = 0.5 + 0.5 * static_cast<double>(self->random()) / static_cast<double>(std::minstd_rand::max());
    const std::chrono::duration<double, std::milli> pause{longest * part};
    std::this_thread::sleep_for(
        std::min<std::chrono::nanoseconds>(std::chrono::duration_cast<std::chrono::nanoseconds>(pause), left));
    return 1;
  }
};

// ---- Database

Database::Database(sqlite3* handle, std::string path)
    : handle_(handle), path_(std::move(path)), busy_(std::make_unique<Busy>()) {}

Database::Database(Database&& other) noexcept
    : handle_(std::exchange(other.handle_, nullptr)),
      begin_(std::exchange(other.begin_, nullptr)),
      commit_(std::exchange(other.commit_, nullptr)),
      path_(std::move(other.path_)),
      busy_(std::move(other.busy_)),
      guard_(std::move(other.guard_)) {}

Database& Database::operator=(Database&& other) noexcept {
  std::swap(handle_, other.handle_);
  std::swap(begin_, other.begin_);
  std::swap(commit_, other.commit_);
  std::swap(path_, other.path_);
  std::swap(busy_, other.busy_);
  std::swap(guard_, other.guard_);
  return *this;
}

Database::~Database() {
  if (handle_ != nullptr) {
    sqlite3_finalize(begin_);
    sqlite3_finalize(commit_);
    guard_.before_close();
    sqlite3_close_v2(handle_);
  }
}

Result<Database> Database::open(const std::string& path, OpenMode mode, const std::string& vfs) {
  int flags = SQLITE_OPEN_NOMUTEX;
  flags |= mode == OpenMode::read ? SQLITE_OPEN_READONLY : SQLITE_OPEN_READWRITE;
  flags |= mode == OpenMode::create ? SQLITE_OPEN_CREATE : 0;
  sqlite3* handle = nullptr;
  const OpeningDatabase opening;
  errno = 0;
  const int status = sqlite3_open_v2(path.c_str(), &handle, flags, vfs.empty() ? nullptr : vfs.c_str());
  const int cause = errno;
  if (handle == nullptr) {
    return Errc::out_of_memory;
  }
  sqlite3_extended_result_codes(handle, 1);
  Database database(handle, path);
  if (status != SQLITE_OK) {
    return database.error();
  }
  // SQLite falls back to reading. If a descriptor became free just then, the connection could never write.
  if (mode != OpenMode::read && is_out_of_descriptors(cause) && sqlite3_db_readonly(handle, "main") == 1) {
    return out_of_descriptors(cause, path);
  }
  return database;
}

Result<void> Database::guard(bool is_wal) {
  if (is_wal) {
    // After a change of the mode, only the next read opens the WAL and its index.
    PEERCORE_RETURN_IF_ERROR(execute("PRAGMA schema_version"));
  }
  const std::string path = sqlite3_db_filename(handle_, "main");  // empty in memory
  auto made = is_wal ? DatabaseGuard::for_shared_wal(path) : DatabaseGuard::for_rollback_journal(path);
  if (!made) {
    return made.error();
  }
  guard_ = std::move(made).value();
  return {};
}

// The first retry is immediate: after a switch to WAL mode nobody holds the lock, so a timeout of zero must not fail.
bool Database::wait_to_retry(int attempt) noexcept { return attempt == 0 || wait_busy(attempt - 1); }

Result<void> Database::begin_write(const BeforeRetry& before_retry) {
  for (int attempt = 0;; ++attempt) {
    PEERCORE_RETURN_IF_ERROR(execute_cached(begin_, "BEGIN IMMEDIATE"));
    if (guard_.begin_write()) {
      return {};
    }
    PEERCORE_RETURN_IF_ERROR(execute("ROLLBACK"));
    PEERCORE_RETURN_IF_ERROR(before_retry());
    if (!wait_to_retry(attempt)) {
      return Error{Errc::store_busy, "database is locked: " + path_};
    }
  }
}

Result<void> Database::commit() { return execute_cached(commit_, "COMMIT"); }

// VACUUM begins its own transaction, so only a callback can back up its lock. If that is too late, it starts again.
Result<void> Database::vacuum(const BeforeRetry& before_retry) {
  constexpr int kStepsBetweenCalls = 16;
  struct Progress {
    Database& database;
    bool is_guarded = false;
    bool has_lost_lock = false;
  } progress{*this};
  const auto on_progress = [](void* context) -> int {
    auto& [database, is_guarded, has_lost_lock] = *static_cast<Progress*>(context);
    if (is_guarded || sqlite3_txn_state(database.handle_, "main") != SQLITE_TXN_WRITE) {
      return 0;
    }
    is_guarded = database.guard_.begin_write();
    has_lost_lock = !is_guarded;
    return has_lost_lock ? 1 : 0;  // 1 interrupts it
  };
  sqlite3_progress_handler(handle_, kStepsBetweenCalls, on_progress, &progress);
  auto done = execute("VACUUM");
  for (int attempt = 0; std::exchange(progress.has_lost_lock, false); ++attempt) {
    if (auto ready = before_retry(); !ready) {
      done = ready;
    } else if (wait_to_retry(attempt)) {
      done = execute("VACUUM");
    }
  }
  sqlite3_progress_handler(handle_, 0, nullptr, nullptr);
  end_write();
  return done;
}

void Database::set_busy_timeout(std::chrono::milliseconds timeout, std::atomic<std::uint64_t>& waits) noexcept {
  busy_->timeout = timeout;
  busy_->waits = &waits;
  sqlite3_busy_handler(handle_, &Busy::wait, busy_.get());
}

bool Database::wait_busy(int attempts) noexcept {
  return busy_->waits != nullptr && Busy::wait(busy_.get(), attempts) != 0;
}

Result<void> Database::execute(const char* sql) {
  return sqlite3_exec(handle_, sql, nullptr, nullptr, nullptr) == SQLITE_OK ? Result<void>() : error();
}

Result<void> Database::execute_cached(sqlite3_stmt*& statement, const char* sql) {
  if (statement == nullptr &&
      sqlite3_prepare_v3(handle_, sql, -1, SQLITE_PREPARE_PERSISTENT, &statement, nullptr) != SQLITE_OK) {
    return error();
  }
  Result<void> result = sqlite3_step(statement) == SQLITE_DONE ? Result<void>() : error();
  sqlite3_reset(statement);
  return result;
}

Result<std::optional<std::string>> Database::query_text(const char* sql) {
  std::optional<std::string> found;
  bool first = true;
  Statement statement(*this, sql);
  const auto ran = statement.for_each([&](Statement& row) {
    if (std::exchange(first, false)) {
      found = row.optional_text(0);
    }
  });
  return ran ? Result<std::optional<std::string>>(std::move(found)) : ran.error();
}

Result<std::int64_t> Database::query_int(const char* sql) {
  std::int64_t found = 0;
  Statement statement(*this, sql);
  const auto ran = statement.for_each([&](Statement& row) { found = row.integer(0); });
  return ran ? Result<std::int64_t>(found) : ran.error();
}

std::uint32_t Database::pages_read() const noexcept {
  int count = 0;
  int highest = 0;
  sqlite3_db_status(handle_, SQLITE_DBSTATUS_CACHE_MISS, &count, &highest, 0);
  return static_cast<std::uint32_t>(count);
}

bool Database::in_transaction() const noexcept { return sqlite3_get_autocommit(handle_) == 0; }

std::int64_t Database::changes() const noexcept { return sqlite3_changes(handle_); }

std::int64_t Database::total_changes() const noexcept { return sqlite3_total_changes(handle_); }

bool Database::moved() const noexcept {
  int moved = 0;
  return sqlite3_file_control(handle_, "main", SQLITE_FCNTL_HAS_MOVED, &moved) == SQLITE_OK && moved != 0;
}

void Database::reserve_journal(std::int64_t bytes) const noexcept {
  constexpr std::int64_t kSmallestUseful = 32 << 10U;
  const char* name = sqlite3_db_filename(handle_, "main");
  if (name == nullptr || *name == '\0') {
    return;
  }
  // Not sqlite3_filename_journal: the module must load on an older SQLite in order to report that it is too old.
  std::array<char, PATH_MAX> journal{};
  if (std::snprintf(journal.data(), journal.size(), "%s-journal", name) >= PATH_MAX) {
    return;
  }
  // SQLite takes no lock on a journal, so closing it drops none. Its length and content stay as they are.
  const int file = ::open(journal.data(), O_WRONLY | O_CLOEXEC | O_NOFOLLOW);
  if (file < 0) {
    return;
  }
  while (bytes >= kSmallestUseful && !platform::preallocate(file, bytes)) {
    bytes /= 2;
  }
  ::close(file);
}

Error Database::error() const {
  const int status = sqlite3_extended_errcode(handle_);
  // A reader that cannot open a journal takes it for the remains of a crash. SQLite records no errno for that.
  const int cause = status == SQLITE_READONLY_ROLLBACK           ? errno
                    : code_of(status) == Errc::store_cannot_open ? sqlite3_system_errno(handle_)
                                                                 : 0;
  if (is_out_of_descriptors(cause)) {
    return out_of_descriptors(cause, path_);
  }
  if (status == SQLITE_READONLY_ROLLBACK || status == SQLITE_READONLY_RECOVERY) {
    return {Errc::store_read_only, "a writer did not finish; open the file for writing once, to undo that: " + path_};
  }
  return {code_of(status), std::string(sqlite3_errmsg(handle_)) + ": " + path_};
}

// ---- Statement

Statement::~Statement() { sqlite3_finalize(handle_); }

Result<void> Statement::prepare() {
  if (handle_ == nullptr && sqlite3_prepare_v3(database_->handle(), sql_.data(), static_cast<int>(sql_.size()),
                                               SQLITE_PREPARE_PERSISTENT, &handle_, nullptr) != SQLITE_OK) {
    return database_->error();
  }
  status_ = SQLITE_OK;
  return {};
}

bool Statement::step() {
  if (status_ != SQLITE_OK && status_ != SQLITE_ROW) {
    return false;  // a value could not be bound
  }
  status_ = sqlite3_step(handle_);
  return status_ == SQLITE_ROW;
}

void Statement::stop() noexcept { status_ = SQLITE_DONE; }

Result<std::int64_t> Statement::finish() {
  const bool ok = status_ == SQLITE_DONE;
  Result<std::int64_t> result =
      ok ? Result<std::int64_t>(database_->changes()) : Result<std::int64_t>(database_->error());
  sqlite3_reset(handle_);
  return result;
}

Result<std::int64_t> Statement::run_record(const queue::Record& values) {
  PEERCORE_RETURN_IF_ERROR(prepare());
  int index = 0;
  for (const queue::RawValue& value : values) {
    bind(++index, value);
  }
  while (step()) {
  }
  return finish();
}

bool Statement::is_null(int column) const noexcept { return sqlite3_column_type(handle_, column) == SQLITE_NULL; }
bool Statement::is_integer(int column) const noexcept { return sqlite3_column_type(handle_, column) == SQLITE_INTEGER; }
bool Statement::is_text(int column) const noexcept { return sqlite3_column_type(handle_, column) == SQLITE_TEXT; }
std::int64_t Statement::integer(int column) const noexcept { return sqlite3_column_int64(handle_, column); }

std::optional<std::int64_t> Statement::optional_integer(int column) const noexcept {
  return is_null(column) ? std::nullopt : std::optional(integer(column));
}

std::string Statement::text(int column) const {
  const auto* characters = reinterpret_cast<const char*>(sqlite3_column_text(handle_, column));
  const auto length = static_cast<std::size_t>(sqlite3_column_bytes(handle_, column));
  return characters != nullptr ? std::string(characters, length) : std::string();
}

std::size_t Statement::bytes(int column) const noexcept {
  return static_cast<std::size_t>(sqlite3_column_bytes(handle_, column));
}

std::optional<std::string> Statement::optional_text(int column) const {
  return is_null(column) ? std::nullopt : std::optional(text(column));
}

std::optional<queue::Scalar> Statement::optional_scalar(int column) const {
  switch (sqlite3_column_type(handle_, column)) {
    case SQLITE_NULL:
      return std::nullopt;
    case SQLITE_INTEGER:
      return integer(column);
    case SQLITE_FLOAT:
      return sqlite3_column_double(handle_, column);
    default:
      return text(column);
  }
}

queue::RawValue Statement::raw(int column) const {
  using Kind = queue::RawValue::Kind;
  switch (sqlite3_column_type(handle_, column)) {
    case SQLITE_INTEGER:
      return {Kind::integer, integer(column), 0.0, {}};
    case SQLITE_FLOAT:
      return {Kind::real, 0, sqlite3_column_double(handle_, column), {}};
    case SQLITE_TEXT:
      return {Kind::text, 0, 0.0, text(column)};
    case SQLITE_BLOB: {
      const auto* bytes = static_cast<const char*>(sqlite3_column_blob(handle_, column));
      const auto length = static_cast<std::size_t>(sqlite3_column_bytes(handle_, column));
      return {Kind::blob, 0, 0.0, bytes != nullptr ? std::string(bytes, length) : std::string()};
    }
    default:
      return {};
  }
}

int Statement::columns() const noexcept { return sqlite3_column_count(handle_); }
std::string Statement::column_name(int column) const { return sqlite3_column_name(handle_, column); }

int Statement::take_steps() noexcept {
  return handle_ != nullptr ? sqlite3_stmt_status(handle_, SQLITE_STMTSTATUS_VM_STEP, 1) : 0;
}

void Statement::bind(int index, std::string_view text) noexcept {
  // An empty view may have no address, which would bind NULL.
  const char* characters = text.empty() ? "" : text.data();
  const int status = sqlite3_bind_text64(handle_, index, characters, text.size(), SQLITE_STATIC, SQLITE_UTF8);
  status_ = status != SQLITE_OK ? status : status_;
}

void Statement::bind(int index, std::int64_t number) noexcept {
  const int status = sqlite3_bind_int64(handle_, index, number);
  status_ = status != SQLITE_OK ? status : status_;
}

void Statement::bind(int index, const queue::Scalar& value) noexcept {
  if (const auto* number = std::get_if<std::int64_t>(&value)) {
    bind(index, *number);
  } else if (const auto* real = std::get_if<double>(&value)) {
    sqlite3_bind_double(handle_, index, *real);
  } else {
    bind(index, *std::get_if<std::string>(&value));
  }
}

void Statement::bind(int index, const queue::RawValue& value) noexcept {
  using Kind = queue::RawValue::Kind;
  switch (value.kind) {
    case Kind::null:
      sqlite3_bind_null(handle_, index);
      break;
    case Kind::integer:
      bind(index, value.integer);
      break;
    case Kind::real:
      sqlite3_bind_double(handle_, index, value.real);
      break;
    case Kind::text:
      bind(index, value.bytes);
      break;
    case Kind::blob:
      sqlite3_bind_blob64(handle_, index, value.bytes.data(), value.bytes.size(), SQLITE_STATIC);
      break;
  }
}

// ---- ValueSizes

Result<std::size_t> ValueSizes::of(std::int64_t row) {
  const int status = handle_ != nullptr
                         ? sqlite3_blob_reopen(handle_, row)
                         : sqlite3_blob_open(database_->handle(), "main", table_, column_, row, 0, &handle_);
  if (status == SQLITE_OK) {
    return static_cast<std::size_t>(sqlite3_blob_bytes(handle_));
  }
  const Error error = database_->error();
  close();  // a failure leaves the handle unusable
  if (status != SQLITE_ERROR) {
    return error;
  }
  // The handle serves only text and BLOBs, and a table that another program has made may hold anything.
  const std::string sql = std::string("SELECT length(CAST(") + column_ + " AS BLOB)) FROM " + table_ +
                          " WHERE rowid = " + std::to_string(row);
  const auto length = database_->query_int(sql.c_str());
  return length ? Result<std::size_t>(static_cast<std::size_t>(length.value())) : length.error();
}

void ValueSizes::close() noexcept { sqlite3_blob_close(std::exchange(handle_, nullptr)); }

}  // namespace peercore::storage
