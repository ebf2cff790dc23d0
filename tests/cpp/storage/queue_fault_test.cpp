// The Nth read, write, sync, open, truncation, removal or lock fails, for N = 0, 1, 2, … until a workload passes
// untouched: a clear error for what it struck, nothing acknowledged lost, and work goes on when the fault is gone.
#include <sqlite3.h>

#include <cstdint>
#include <set>
#include <string>
#include <utility>
#include <vector>

#include "gtest/gtest.h"
#include "storage/engine_client.hpp"
#include "storage/memory_disk.hpp"
#include "storage/raw_database.hpp"
#include "storage/recording_vfs.hpp"

namespace peercore::storage::testing {
namespace {

constexpr std::size_t kForever = 1'000'000;

struct Case {
  const char* name;
  Io kind;
  int status;
  std::set<Errc> expected;
};

const std::vector<Case>& cases() {
  static const std::vector<Case> all = {
      {"Open", Io::open, SQLITE_CANTOPEN, {Errc::store_cannot_open, Errc::store_io}},
      {"Read", Io::read, SQLITE_IOERR_READ, {Errc::store_io}},
      {"Write", Io::write, SQLITE_IOERR_WRITE, {Errc::store_io}},
      {"Full", Io::write, SQLITE_FULL, {Errc::store_full}},
      {"Sync", Io::sync, SQLITE_IOERR_FSYNC, {Errc::store_io}},
      {"Truncate", Io::truncate, SQLITE_IOERR_TRUNCATE, {Errc::store_io}},
      {"Remove", Io::remove, SQLITE_IOERR_DELETE, {Errc::store_io}},
      {"Lock", Io::lock, SQLITE_IOERR_LOCK, {Errc::store_io}},
  };
  return all;
}

EngineOptions options(const std::string& vfs, JournalMode journal) {
  EngineOptions options;
  options.path = kPath;
  options.journal = journal;
  options.vfs = vfs;
  options.queue.retry.jitter = 0.0;
  options.cache_bytes = 64 << 10U;
  options.busy_timeout = std::chrono::milliseconds{50};
  return options;
}

/// A workload on a disk that fails, and what of it was acknowledged.
class Struck {
 public:
  Struck(const Case& fault, JournalMode journal, std::size_t after, std::size_t times)
      : case_(fault), vfs_(disk_), client_(options(vfs_.name(), journal)) {
    disk_.fail({{fault.kind}, after, times, fault.status});
  }

  // Three rounds of a few commands each, and a look from a reader in between.
  void work() {
    int last = 0;
    for (int round = 0; round < 3; ++round) {
      std::vector<std::pair<std::uint64_t, std::string>> enqueued;
      for (int i = 0; i < 3; ++i) {
        const std::string id = "m" + std::to_string(last++);
        enqueued.emplace_back(client_.write(enqueue(message(id, "bob", "\"" + std::string(3000, 'x') + "\""))), id);
      }
      const std::string first = "m" + std::to_string(round * 3);
      for (const auto& [ticket, id] : enqueued) {
        if (acknowledged(client_.wait(ticket))) {
          stored_.insert(id);
        }
      }
      const auto delivered = client_.do_write(mark_delivered(first));
      if (acknowledged(delivered) && std::get<bool>(delivered.value())) {
        delivered_.insert(first);
      }
      const std::string second = "m" + std::to_string(round * 3 + 1);
      if (acknowledged(client_.do_write(mark_failed(second))) && stored_.contains(second)) {
        failed_once_.insert(second);
      }
      if (!stored_.empty()) {  // the file is there
        acknowledged(client_.do_read(pending()));
      }
    }
  }

  // The same engine, once the disk works.
  void goes_on() {
    disk_.heal();
    EXPECT_TRUE(client_.do_write(enqueue("afterwards")));
    stored_.insert("afterwards");
    for (const std::string& id : stored_) {
      const auto found = client_.get<std::optional<queue::Message>>(client_.do_read(find(id)));
      EXPECT_TRUE(found) << id << " was acknowledged";
      if (found && delivered_.contains(id)) {
        EXPECT_EQ(found->status, queue::Status::delivered) << id;
      }
      if (found && failed_once_.contains(id)) {
        // A full disk is tried again; that it is the commit's last write that finds it full happens here alone.
        EXPECT_LE(found->retry_count, case_.status == SQLITE_FULL ? 2 : 1) << id;
        EXPECT_GE(found->retry_count, 1) << id;
      }
    }
    client_.close();
    RawDatabase database(kPath, vfs_.name());
    EXPECT_EQ(database.value("PRAGMA integrity_check"), "ok");
  }

  [[nodiscard]] std::size_t failures() const { return disk_.failures(); }
  [[nodiscard]] std::size_t errors() const { return errors_; }

 private:
  bool acknowledged(const Result<Response>& result) {
    if (!result) {
      ++errors_;
      EXPECT_TRUE(case_.expected.contains(result.error().code)) << result.error().message();
      EXPECT_NE(result.error().message().find(kPath), std::string::npos) << result.error().message();
    }
    return result.ok();
  }

  const Case& case_;
  MemoryDisk disk_;
  RecordingVfs vfs_;
  EngineClient client_;
  std::set<std::string> stored_;
  std::set<std::string> delivered_;
  std::set<std::string> failed_once_;
  std::size_t errors_ = 0;
};

class QueueFault : public ::testing::TestWithParam<std::pair<Case, JournalMode>> {};

TEST_P(QueueFault, StrikesOnce) {
  const auto& [fault, journal] = GetParam();
  std::size_t nth = 0;
  for (std::size_t struck = 1; struck > 0 && !HasFailure(); ++nth) {
    SCOPED_TRACE(nth);
    ASSERT_LT(nth, 2000U);
    Struck run(fault, journal, nth, 1);
    run.work();
    struck = run.failures();
    run.goes_on();
  }
  EXPECT_GT(nth, fault.kind == Io::truncate || fault.kind == Io::remove ? 0U : 1U) << "was never struck";
}

TEST_P(QueueFault, StaysUntilHealed) {
  const auto& [fault, journal] = GetParam();
  for (std::size_t nth = 0, struck = 1; struck > 0 && !HasFailure(); nth += 1 + nth / 8) {
    SCOPED_TRACE(nth);
    ASSERT_LT(nth, 5000U);
    Struck run(fault, journal, nth, kForever);
    run.work();
    struck = run.failures();
    if (struck > 0 && fault.kind != Io::truncate && fault.kind != Io::remove) {
      EXPECT_GT(run.errors(), 0U) << "a disk that is broken for good goes unnoticed";
    }
    run.goes_on();
  }
}

std::vector<std::pair<Case, JournalMode>> all_cases() {
  std::vector<std::pair<Case, JournalMode>> all;
  for (const Case& each : cases()) {
    all.emplace_back(each, JournalMode::as_found);
    all.emplace_back(each, JournalMode::wal);
  }
  return all;
}

INSTANTIATE_TEST_SUITE_P(Io, QueueFault, ::testing::ValuesIn(all_cases()), [](const auto& tested) {
  return std::string(tested.param.first.name) + (tested.param.second == JournalMode::wal ? "Wal" : "Rollback");
});

}  // namespace
}  // namespace peercore::storage::testing
