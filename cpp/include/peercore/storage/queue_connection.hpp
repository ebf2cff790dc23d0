#pragma once

#include <array>
#include <atomic>
#include <chrono>
#include <functional>
#include <memory>
#include <optional>

#include "peercore/queue/queue.hpp"
#include "peercore/storage/engine_options.hpp"
#include "peercore/storage/job.hpp"
#include "peercore/storage/journal_vfs.hpp"
#include "peercore/storage/lock_fairness.hpp"
#include "peercore/storage/sqlite.hpp"
#include "peercore/storage/sqlite_queue_store.hpp"

namespace peercore::storage {

/// One connection to a queue's file with the rules on top, opened when it is first needed and again after a disk error.
/// Not thread-safe.
class QueueConnection {
 public:
  enum class Role : std::uint8_t { writer, reader };
  /// The build of an index can hold the file for seconds before it finds that the disk lacks room.
  static constexpr std::chrono::minutes kIndexRetryDelay{3};

  QueueConnection(const EngineOptions& options, Role role) : options_(options), role_(role) {}

  /// Opens a transaction: a writer's takes the lock at once, so that it cannot fail half-way because of the lock.
  [[nodiscard]] Result<void> begin();
  [[nodiscard]] Result<void> commit();
  /// Undoes the open transaction, if there is one. After an error of the disk the connection is closed as well: nothing
  /// that it holds in memory is to be trusted.
  void roll_back(const Error& because) noexcept;
  /// Counts an enqueue that a full queue refused for good, after `roll_back` has discarded its counters.
  void count_refusal() noexcept { ++past_.refused_full; }

  /// Until when a writer leaves the file to writers in other processes (see LockFairness).
  [[nodiscard]] std::chrono::steady_clock::time_point free_until() const noexcept { return free_until_; }

  /// Does the work inside the open transaction; again when expired messages have made room for it. `dirty` tells
  /// whether rows were changed although it failed.
  [[nodiscard]] Result<Response> perform(const Work& work, bool& dirty);

  /// Outside a transaction.
  [[nodiscard]] Result<void> compact();
  [[nodiscard]] Result<void> add_index(LazyIndex index);
  /// False for kIndexRetryDelay after a build of this index has failed.
  [[nodiscard]] bool may_add_index(LazyIndex index, std::chrono::steady_clock::time_point now) const {
    return now >= index_retry_at_.at(static_cast<std::size_t>(index));
  }
  [[nodiscard]] bool wants_index(LazyIndex index) const noexcept {
    return open_ != nullptr && open_->store.wants_index(index);
  }

  /// Whether commits have to wait for readers, and readers for commits: with a rollback journal, but not with WAL.
  [[nodiscard]] bool excludes_readers() const noexcept { return open_ == nullptr || !open_->wal; }
  [[nodiscard]] queue::Counters counters() const;
  /// May be called from any thread.
  [[nodiscard]] std::uint64_t busy_waits() const noexcept { return busy_waits_; }
  [[nodiscard]] std::vector<std::pair<std::int64_t, std::string>> take_unreadable();
  void close() noexcept;
  [[nodiscard]] bool is_open() const noexcept { return open_ != nullptr; }

 private:
  static constexpr std::int64_t kNeverSeen = -1;
  struct Open {
    Open(std::unique_ptr<JournalVfs> vfs_, Database opened, const queue::Config& config)
        : vfs(std::move(vfs_)),
          database(std::move(opened)),
          store(database),
          queue(store, config),
          data_version(database, "PRAGMA data_version") {}
    std::unique_ptr<JournalVfs> vfs;  ///< first, since it must outlive the database
    Database database;
    SqliteQueueStore store;
    queue::Queue queue;
    Statement data_version;
    std::int64_t seen_version = kNeverSeen;
    std::int64_t seen_changes = 0;
    bool wal = false;
    bool deletes_cheaply = false;
    std::chrono::steady_clock::time_point reserve_at{};  ///< when the journal's reserve is next looked after
  };
  /// Another process's writes make the counts stale; recounting is worth it only now and then.
  static constexpr std::chrono::seconds kRecountEvery{1};

  [[nodiscard]] Result<void> ensure_open();
  [[nodiscard]] Result<void> set_up(Open& open);
  [[nodiscard]] Result<void> set_journal(Database& database) const;
  [[nodiscard]] Result<void> notice_wal(Open& open) const;
  [[nodiscard]] Result<void> notice_others();
  [[nodiscard]] Result<Response> try_once(const Work& work, bool& dirty);
  [[nodiscard]] Result<void> with_bounded_memory(const std::function<Result<void>()>& work);
  void keep_reserve() noexcept;
  void let_go() noexcept;

  const EngineOptions& options_;
  Role role_;
  std::unique_ptr<Open> open_;
  queue::Counters past_;  ///< of connections that are closed
  std::atomic<std::uint64_t> busy_waits_{0};
  std::chrono::steady_clock::time_point recounted_{};
  bool counts_are_stale_ = false;
  bool disk_was_full_ = false;
  std::array<std::chrono::steady_clock::time_point, kLazyIndices.size()> index_retry_at_{};
  LockFairness fairness_;
  bool others_wrote_ = false;  ///< before this transaction, or they made it wait
  std::optional<std::chrono::steady_clock::time_point> held_since_;
  std::chrono::steady_clock::time_point free_until_{};
};

}  // namespace peercore::storage
