#include <benchmark/benchmark.h>

#include <chrono>
#include <condition_variable>
#include <cstdint>
#include <cstdlib>
#include <filesystem>
#include <memory>
#include <mutex>
#include <random>
#include <string>
#include <string_view>
#include <system_error>
#include <utility>

#include "peercore/queue/queue.hpp"
#include "peercore/queue/timestamp.hpp"
#include "peercore/storage/queue_engine.hpp"
#include "peercore/wire/json/value.hpp"

// The core alone: no Python. The engine's figures are wall time, on files in the working folder: run it on a disk.
namespace peercore::storage {
namespace {

constexpr std::int64_t kWaiting = 100;
constexpr std::string_view kPayload =  // as the Python benchmarks' messages
    R"({"type": "text", "n": 1234567, "text": ")"
    R"(The figures are in the shared folder; the second table has the quartiles of every round. )"
    R"(The figures are in the shared folder; the second table has the quartiles of every round. ", )"
    R"("tags": ["report", "weekly"], "urgent": false, "cost": 0.25})";

/// A folder below the working one, removed at the end.
class Folder {
 public:
  Folder() {
    std::string name = "queue-bench-XXXXXX";
    path_ = ::mkdtemp(name.data()) == nullptr ? std::string{} : name;
  }
  Folder(const Folder&) = delete;
  Folder& operator=(const Folder&) = delete;
  ~Folder() {
    std::error_code ignored;
    std::filesystem::remove_all(path_, ignored);
  }
  [[nodiscard]] std::string file() const { return path_ + "/queue.db"; }

 private:
  std::string path_;
};

/// Counts answers; lets one thread wait for them.
class Answers final : public CompletionSink {
 public:
  void complete(std::uint64_t /*ticket*/, Result<Response> answer) override {
    const std::lock_guard lock(mutex_);
    ++(answer.ok() ? stored_ : failed_);
  }
  void flush() override { more_.notify_one(); }

  /// True when `count` pieces of work have been answered, none of them with an error.
  [[nodiscard]] bool wait_for(std::int64_t count) {
    std::unique_lock lock(mutex_);
    more_.wait(lock, [&] { return stored_ + failed_ >= count; });
    return failed_ == 0;
  }

 private:
  std::mutex mutex_;
  std::condition_variable more_;
  std::int64_t stored_ = 0;
  std::int64_t failed_ = 0;
};

queue::Instant now() {
  return std::chrono::time_point_cast<std::chrono::microseconds>(std::chrono::system_clock::now());
}

/// Messages that differ in id and recipient.
class Messages {
 public:
  [[nodiscard]] queue::NewMessage next() {
    static constexpr std::string_view kDigits = "0123456789abcdef";
    std::string id = "00000000-0000-4000-a000-000000000000";
    for (char& digit : id) {
      digit = digit == '-' ? digit : kDigits[random_() % kDigits.size()];
    }
    std::string recipient = "agent-" + std::to_string(number_++ % 50);
    return {std::move(id), "agent-0", std::move(recipient), "chat", std::string(kPayload), 5, 5, expires_at_};
  }

 private:
  std::mt19937_64 random_{1};  // NOLINT(bugprone-random-generator-seed): the same ids every time
  std::int64_t number_ = 0;
  queue::Instant expires_at_ = now() + std::chrono::hours{72};
};

/// Hands over `waiting` messages at a time, as a turn of an event loop does, and waits until all are on disk.
void enqueue(benchmark::State& state, JournalMode journal, std::int64_t waiting) {
  const Folder folder;
  EngineOptions options;
  options.path = folder.file();
  options.journal = journal;
  QueueEngine engine(std::move(options));
  const auto answers = std::make_shared<Answers>();
  Messages messages;
  std::int64_t handed_over = 0;
  bool all_stored = true;
  while (all_stored && state.KeepRunningBatch(waiting)) {
    engine.begin_burst();
    for (std::int64_t number = 0; number < waiting; ++number) {
      engine.write(
          [message = messages.next()](queue::Queue& rules) -> Result<Response> {
            const Result<void> done = rules.enqueue(message, now());
            return done.ok() ? Result<Response>(Response{}) : Result<Response>(done.error());
          },
          answers, 0);
    }
    engine.end_burst();
    handed_over += waiting;
    all_stored = answers->wait_for(handed_over);
  }
  state.counters["messages_per_commit"] =
      static_cast<double>(handed_over) / static_cast<double>(engine.counters().commits);
  if (!all_stored) {
    state.SkipWithError("a message was not stored");
  }
}
BENCHMARK_CAPTURE(enqueue, waiting_rollback, JournalMode::rollback, kWaiting)->UseRealTime();
BENCHMARK_CAPTURE(enqueue, waiting_wal, JournalMode::wal, kWaiting)->UseRealTime();
BENCHMARK_CAPTURE(enqueue, alone_rollback, JournalMode::rollback, 1)->UseRealTime();
BENCHMARK_CAPTURE(enqueue, alone_wal, JournalMode::wal, 1)->UseRealTime();

/// Times `judge`, which has to be right every time.
template <class Judge>
void always(benchmark::State& state, const Judge& judge) {
  bool right = true;
  for (auto _ : state) {
    right &= judge();
  }
  if (!right) {
    state.SkipWithError("wrong answer");
  }
}

void payload_check(benchmark::State& state) {
  always(state, [] { return wire::json::is_json(kPayload); });
}
BENCHMARK(payload_check);

void time_to_text_and_back(benchmark::State& state) {
  queue::Instant instant = now();
  always(state, [&] {
    instant += std::chrono::microseconds{1};
    return queue::parse_instant(queue::to_text(instant)) == instant;
  });
}
BENCHMARK(time_to_text_and_back);

}  // namespace
}  // namespace peercore::storage
