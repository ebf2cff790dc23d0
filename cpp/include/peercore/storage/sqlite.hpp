#pragma once

#include <atomic>
#include <chrono>
#include <cstddef>
#include <cstdint>
#include <functional>
#include <memory>
#include <optional>
#include <string>
#include <string_view>

#include "peercore/base/result.hpp"
#include "peercore/queue/message.hpp"
#include "peercore/storage/database_guard.hpp"

struct sqlite3;
struct sqlite3_blob;
struct sqlite3_stmt;

namespace peercore::storage {

/// Version of the SQLite library that is linked, such as "3.40.1".
[[nodiscard]] const char* sqlite_version() noexcept;
/// The same version as a number, such as 3040001.
[[nodiscard]] int sqlite_version_number() noexcept;

/// A limit as SQL has it: negative where there is none.
[[nodiscard]] inline std::int64_t sql_limit(std::size_t limit) noexcept {
  return limit > static_cast<std::size_t>(INT64_MAX) ? -1 : static_cast<std::int64_t>(limit);
}

enum class OpenMode : std::uint8_t {
  create,  ///< reads and writes; the file is made when it is missing
  write,   ///< reads and writes; the file has to be there
  read     ///< reads; nothing is created
};

/// Makes an empty file that only its owner can read, unless `path` exists or is a name that SQLite gives a meaning to.
/// SQLite gives a journal the mode of its database. A failure is left for `Database::open` to report.
void create_private_file(const std::string& path);

/// Whether an `errno` says that the process or the system has no file descriptor left.
[[nodiscard]] bool is_out_of_descriptors(int number) noexcept;
/// The error for such an `errno`. SQLite's own text would send the reader to the path or to the disk.
[[nodiscard]] Error out_of_descriptors(int number, const std::string& path);

/// One SQLite connection. Closes itself. Not thread-safe: one thread at a time.
class Database {
 public:
  [[nodiscard]] static Result<Database> open(const std::string& path, OpenMode mode, const std::string& vfs);
  Database(Database&& other) noexcept;
  Database& operator=(Database&& other) noexcept;
  ~Database();

  /// How long a statement waits for other connections' locks. Waits double from 1 to 25 ms, each cut by a random part,
  /// so that several processes that wait for one lock get it in turn.
  /// `waits` counts the locks that had to be waited for, while they are being waited for; it outlives the connection.
  void set_busy_timeout(std::chrono::milliseconds timeout, std::atomic<std::uint64_t>& waits) noexcept;
  /// The same wait for what SQLite does not wait for by itself. `attempts` is 0 when the wait begins and grows by one.
  /// False when the time is over.
  [[nodiscard]] bool wait_busy(int attempts) noexcept;

  /// Holds a `DatabaseGuard` until the connection closes. Only for the default VFS. With `is_wal`, the connection must
  /// stay in WAL mode. Otherwise call it again if the mode becomes WAL.
  [[nodiscard]] Result<void> guard(bool is_wal);
  /// Runs outside a transaction, after the guard has missed the write lock. The cause may be that the mode has become
  /// WAL, whose write lock is elsewhere. Every retry then fails too, unless this function calls `guard` again.
  using BeforeRetry = std::function<Result<void>()>;
  /// Begins a transaction with the write lock, which the guard backs up until `end_write`.
  [[nodiscard]] Result<void> begin_write(const BeforeRetry& before_retry);
  [[nodiscard]] Result<void> commit();
  /// Call it after the commit or rollback. It may be repeated.
  void end_write() noexcept { guard_.end_write(); }
  /// Runs VACUUM, with the same protection.
  [[nodiscard]] Result<void> vacuum(const BeforeRetry& before_retry);

  /// Runs statements that return nothing of interest.
  [[nodiscard]] Result<void> execute(const char* sql);
  /// The first column of the first row, as text; nothing when there is no row or it is NULL.
  [[nodiscard]] Result<std::optional<std::string>> query_text(const char* sql);
  [[nodiscard]] Result<std::int64_t> query_int(const char* sql);
  /// Pages that the connection has read from the file, and not from its cache. It wraps around: use only differences.
  [[nodiscard]] std::uint32_t pages_read() const noexcept;
  /// Whether a transaction is open.
  [[nodiscard]] bool in_transaction() const noexcept;
  [[nodiscard]] std::int64_t changes() const noexcept;
  /// Whether the file was removed or replaced: what this connection writes is lost.
  [[nodiscard]] bool moved() const noexcept;
  /// Has the file system set blocks aside for the rollback journal, if there is one, so that small transactions still
  /// fit when the disk is full. Sets aside less, or nothing, where it cannot have `bytes`. Only for the default VFS.
  void reserve_journal(std::int64_t bytes) const noexcept;
  /// Rows changed since the connection was opened. It wraps around at 32 bits, so compare it only for equality.
  [[nodiscard]] std::int64_t total_changes() const noexcept;

  /// What the last call that failed reported.
  [[nodiscard]] Error error() const;
  [[nodiscard]] sqlite3* handle() const noexcept { return handle_; }

 private:
  struct Busy;
  Database(sqlite3* handle, std::string path);
  [[nodiscard]] Result<void> execute_cached(sqlite3_stmt*& statement, const char* sql);
  [[nodiscard]] bool wait_to_retry(int attempt) noexcept;

  sqlite3* handle_ = nullptr;
  // Every transaction runs these two, so they are parsed only once. A `Statement` would not survive a move.
  sqlite3_stmt* begin_ = nullptr;
  sqlite3_stmt* commit_ = nullptr;
  std::string path_;
  std::unique_ptr<Busy> busy_;
  DatabaseGuard guard_;
};

/// A prepared statement that is kept and used again. Prepared on first use. Text that is bound has to outlive the use.
class Statement {
 public:
  Statement(Database& database, std::string sql) : database_(&database), sql_(std::move(sql)) {}
  Statement(const Statement&) = delete;
  Statement& operator=(const Statement&) = delete;
  ~Statement();

  /// Binds the arguments from the first parameter on and runs to the end; number of rows changed.
  template <class... Arguments>
  [[nodiscard]] Result<std::int64_t> run(const Arguments&... arguments) {
    return for_each([](Statement&) {}, arguments...);
  }

  /// Binds, and calls `row(*this)` for each row of the result; number of rows changed.
  template <class Row, class... Arguments>
  [[nodiscard]] Result<std::int64_t> for_each(Row&& row, const Arguments&... arguments) {
    if (auto ready = prepare(); !ready) {
      return ready.error();
    }
    [[maybe_unused]] int index = 0;  // without arguments
    (bind(++index, arguments), ...);
    while (step()) {
      row(*this);
    }
    return finish();
  }

  /// The same with a row of values as they were read.
  [[nodiscard]] Result<std::int64_t> run_record(const queue::Record& values);

  /// Makes the current row the last one of `for_each`.
  void stop() noexcept;

  // -- the current row; columns count from 0
  [[nodiscard]] bool is_null(int column) const noexcept;
  [[nodiscard]] bool is_integer(int column) const noexcept;
  [[nodiscard]] bool is_text(int column) const noexcept;
  [[nodiscard]] std::int64_t integer(int column) const noexcept;
  [[nodiscard]] std::optional<std::int64_t> optional_integer(int column) const noexcept;
  [[nodiscard]] std::string text(int column) const;
  /// The length of `text`.
  [[nodiscard]] std::size_t bytes(int column) const noexcept;
  [[nodiscard]] std::optional<std::string> optional_text(int column) const;
  [[nodiscard]] std::optional<queue::Scalar> optional_scalar(int column) const;
  [[nodiscard]] queue::RawValue raw(int column) const;
  [[nodiscard]] int columns() const noexcept;
  [[nodiscard]] std::string column_name(int column) const;

  /// Work of the statement's last run, in steps of SQLite's virtual machine, and resets the count.
  [[nodiscard]] int take_steps() noexcept;

  void bind(int index, std::string_view text) noexcept;
  void bind(int index, const std::string& text) noexcept { bind(index, std::string_view(text)); }
  void bind(int index, const char* text) noexcept { bind(index, std::string_view(text)); }
  void bind(int index, std::int64_t number) noexcept;
  void bind(int index, const queue::Scalar& value) noexcept;
  void bind(int index, const queue::RawValue& value) noexcept;
  template <class Value>
  void bind(int index, const std::optional<Value>& value) noexcept {
    value ? bind(index, *value) : bind(index, queue::RawValue());
  }

 private:
  [[nodiscard]] Result<void> prepare();
  [[nodiscard]] bool step();
  [[nodiscard]] Result<std::int64_t> finish();

  Database* database_;
  std::string sql_;
  sqlite3_stmt* handle_ = nullptr;
  int status_ = 0;
};

/// Finds the lengths of a column's values in the headers of their rows. SQL's `octet_length` does the same, but only
/// from SQLite 3.43 on. Destroy it before the transaction ends.
class ValueSizes {
 public:
  /// The names have to outlive the object.
  ValueSizes(Database& database, const char* table, const char* column) noexcept
      : database_(&database), table_(table), column_(column) {}
  ValueSizes(const ValueSizes&) = delete;
  ValueSizes& operator=(const ValueSizes&) = delete;
  ~ValueSizes() { close(); }

  /// The bytes of the value in this row, which must exist. A number counts as its text, and NULL as nothing.
  [[nodiscard]] Result<std::size_t> of(std::int64_t row);

 private:
  void close() noexcept;

  Database* database_;
  const char* table_;
  const char* column_;
  sqlite3_blob* handle_ = nullptr;
};

/// The outcome of a statement, without its number of rows.
[[nodiscard]] inline Result<void> done(const Result<std::int64_t>& ran) { return ran ? Result<void>() : ran.error(); }

}  // namespace peercore::storage
