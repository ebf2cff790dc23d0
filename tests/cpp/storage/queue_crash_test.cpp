// The power goes after every operation of the disk: what was acknowledged is there, and nothing is damaged.
//
// A random workload runs on a disk in memory that writes down all it is asked to do. Of every moment several images are
// made, each as a disk may be left at it, and opened again.
#include <algorithm>
#include <cstdint>
#include <cstdio>
#include <cstdlib>
#include <map>
#include <memory>
#include <random>
#include <string>
#include <utility>
#include <vector>

#include "gtest/gtest.h"
#include "storage/crash_images.hpp"
#include "storage/engine_client.hpp"
#include "storage/memory_disk.hpp"
#include "storage/raw_database.hpp"
#include "storage/recording_vfs.hpp"

namespace peercore::storage::testing {
namespace {

using namespace std::chrono_literals;

bool soak() { return std::getenv("PEERCORE_SOAK") != nullptr; }

// ---- a model of what the queue does

/// Messages and peers after some number of commands, as one text that can be compared.
class Model {
 public:
  struct State {
    std::string status = "pending";
    int retry_count = 0;
  };

  void enqueue(const std::string& id) { messages_.try_emplace(id); }
  void deliver(const std::string& id) {
    if (messages_.contains(id)) {
      messages_[id].status = "delivered";
    }
  }
  void fail(const std::string& id) {
    constexpr int kMaxRetries = 5;
    const auto found = messages_.find(id);
    if (found == messages_.end() || found->second.status != "pending") {
      return;
    }
    if (found->second.retry_count >= kMaxRetries - 1) {
      found->second.status = "failed";
    } else {
      ++found->second.retry_count;
    }
  }
  void set_peer(const std::string& id, bool online) { peers_[id] = online ? "online" : "offline"; }
  void clean() {
    std::erase_if(messages_, [](const auto& entry) { return entry.second.status != "pending"; });
  }

  [[nodiscard]] std::string text() const {
    std::string all;
    for (const auto& [id, state] : messages_) {
      all.append(id).append("|").append(state.status).append("|");
      all.append(std::to_string(state.retry_count)).append("\n");
    }
    for (const auto& [id, status] : peers_) {
      all.append(id).append("|").append(status).append("\n");
    }
    return all;
  }

 private:
  std::map<std::string, State> messages_;
  std::map<std::string, std::string> peers_;
};

// The same text, from the file.
std::string text_of(RawDatabase& database) {
  if (database.value("SELECT count(*) FROM sqlite_master WHERE name IN ('messages', 'peers')") != "2") {
    return {};
  }
  std::string all;
  for (const char* sql : {"SELECT message_id, status, retry_count FROM messages ORDER BY message_id",
                          "SELECT peer_id, status FROM peers ORDER BY peer_id"}) {
    for (const std::string& row : database.rows(sql)) {
      all.append(row).append("\n");
    }
  }
  return all;
}

// ---- a random workload

struct Recorded {
  std::vector<Operation> log;
  std::vector<std::string> states;           ///< after 0, 1, 2, … commands
  std::vector<std::size_t> acknowledged_at;  ///< length of the log when command i was answered
};

class Workload {
 public:
  Workload(JournalMode journal, std::uint32_t seed) : random_(seed), vfs_(disk_), client_(options(journal)) {
    recorded_.states.push_back(model_.text());
    client_.inbox->on_answer = [this](std::uint64_t ticket, const Result<Response>& result) {
      EXPECT_TRUE(result) << result.error().message();
      acknowledged_[ticket] = disk_.log_size();
    };
  }

  Recorded run(int rounds) {
    for (int round = 0; round < rounds; ++round) {
      std::vector<std::uint64_t> tickets;
      for (std::size_t left = 1 + random_() % 12; left > 0; --left) {
        tickets.push_back(client_.write(command()));
        recorded_.states.push_back(model_.text());
      }
      // Half of the bursts are awaited, the others pile up behind a commit.
      if (random_() % 2 == 0) {
        EXPECT_TRUE(client_.wait(tickets.back()));
      }
    }
    return finish();
  }

  /// Commits one message at a time. Before every second one, another connection has deleted or replaced the journal.
  Recorded run_beside_another_writer(bool leaves_journal) {
    for (int number = 0; number < 6; ++number) {
      const std::string id = "m" + std::to_string(number);
      model_.enqueue(id);
      recorded_.states.push_back(model_.text());
      EXPECT_TRUE(client_.do_write(enqueue(id)));
      if (number % 2 == 0) {
        RawDatabase(kPath, vfs_.name()).rows("INSERT INTO delivery_attempts (message_id) VALUES ('of v1.2')");
        if (leaves_journal) {  // as a writer does that is killed before its first sync
          std::shared_ptr<Inode> journal;
          EXPECT_EQ(disk_.open(std::string(kPath) + "-journal", /*create=*/true, journal), SQLITE_OK);
        }
      }
    }
    return finish();
  }

 private:
  Recorded finish() {
    client_.close();
    for (std::uint64_t ticket = 1; ticket < recorded_.states.size(); ++ticket) {
      recorded_.acknowledged_at.push_back(acknowledged_.at(ticket));
    }
    recorded_.log = disk_.log();
    return std::move(recorded_);
  }

  EngineOptions options(JournalMode journal) const {
    EngineOptions options;
    options.path = kPath;
    options.journal = journal;
    options.vfs = vfs_.name();
    options.queue.retry.jitter = 0.0;
    options.cache_bytes = 64 << 10U;
    return options;
  }

  std::string some_id() { return "m" + std::to_string(random_() % (ids_ + 1)); }

  Work command() {
    const auto what = random_() % 20;
    if (what < 11) {
      const std::string id = "m" + std::to_string(ids_++);
      model_.enqueue(id);
      return enqueue(message(id, "peer" + std::to_string(random_() % 3), payload()));
    }
    if (what < 14) {
      const std::string id = some_id();
      model_.deliver(id);
      return mark_delivered(id);
    }
    if (what < 17) {
      const std::string id = some_id();
      model_.fail(id);
      return mark_failed(id);
    }
    if (what < 19) {
      const std::string peer = "peer" + std::to_string(random_() % 3);
      const bool online = random_() % 2 == 0;
      model_.set_peer(peer, online);
      return [peer, online](queue::Queue& queue) { return answer(queue.set_peer(peer, online, kNow)); };
    }
    model_.clean();
    return [](queue::Queue& queue) { return answer(queue.cleanup(1h, {1000}, kNow + 2h)); };
  }

  // Now and then one that takes several pages.
  std::string payload() {
    const std::size_t size = random_() % 8 == 0 ? random_() % 20'000 : random_() % 200;
    return "\"" + std::string(size, static_cast<char>('a' + random_() % 26)) + "\"";
  }

  std::mt19937 random_;
  MemoryDisk disk_;
  RecordingVfs vfs_;
  Model model_;
  Recorded recorded_;
  std::map<std::uint64_t, std::size_t> acknowledged_;  // the writer thread's until it is closed
  EngineClient client_;
  std::size_t ids_ = 0;
};

// ---- judging an image

/// Judges images against what was recorded. Stops at the first one that fails, with enough to see it again.
class Judge {
 public:
  explicit Judge(const Recorded& recorded) : recorded_(recorded) {}

  // The state in the file is that after some number of commands, at least as many as were acknowledged.
  bool passes(const Image& image, std::size_t cut) {
    MemoryDisk disk(image);
    const RecordingVfs vfs(disk);
    RawDatabase database(kPath, vfs.name());
    if (database.run("PRAGMA integrity_check") != SQLITE_OK || database.value("PRAGMA integrity_check") != "ok") {
      ADD_FAILURE() << "damaged";
      return false;
    }
    const std::string text = text_of(database);
    const auto& states = recorded_.states;
    std::size_t acknowledged = 0;
    while (acknowledged < recorded_.acknowledged_at.size() && recorded_.acknowledged_at[acknowledged] <= cut) {
      ++acknowledged;
    }
    const auto from = states.begin() + static_cast<std::ptrdiff_t>(acknowledged);
    if (std::find(from, states.end(), text) != states.end()) {
      return true;
    }
    const auto earlier = std::find(states.begin(), from, text);
    ADD_FAILURE() << acknowledged << " commands were acknowledged; the file holds "
                  << (earlier != from ? "the state after " + std::to_string(earlier - states.begin())
                                      : "a state there never was:\n" + text);
    return false;
  }

  // The engine itself goes on with the image.
  static void reopens(const Image& image) {
    MemoryDisk disk(image);
    const RecordingVfs vfs(disk);
    EngineOptions options;
    options.path = kPath;
    options.vfs = vfs.name();
    EngineClient client(options);
    EXPECT_TRUE(client.do_write(enqueue("after the crash")));
    EXPECT_TRUE(client.get<std::optional<queue::Message>>(client.do_read(find("after the crash"))));
    client.close();
  }

 private:
  const Recorded& recorded_;
};

std::size_t judge_all(const Recorded& recorded, std::uint32_t seed) {
  std::mt19937 random(seed);
  Judge judge(recorded);
  std::size_t judged = 0;
  for (CrashImages images(recorded.log);; images.advance()) {
    for (const Unsynced unsynced : kAllUnsynced) {
      const Image image = images.image(unsynced, random);
      ++judged;
      if (!judge.passes(image, images.cut())) {
        ADD_FAILURE() << "seed " << seed << ", cut at operation " << images.cut() << " of " << recorded.log.size()
                      << ", unsynced " << static_cast<int>(unsynced);
        return judged;
      }
      if (judged % 50 == 0) {
        Judge::reopens(image);
      }
    }
    if (images.done()) {
      return judged;
    }
  }
}

class QueueCrash : public ::testing::TestWithParam<JournalMode> {};

TEST_P(QueueCrash, LosesNothingThatWasAcknowledged) {
  const int quick_runs = GetParam() == JournalMode::wal ? 6 : 2;  // a commit to a WAL has few operations to cut at
  const int runs = soak() ? 50 : quick_runs;
  const std::uint32_t first = soak() ? std::random_device{}() : 1;
  std::size_t judged = 0;
  for (std::uint32_t seed = first; seed < first + static_cast<std::uint32_t>(runs) && !HasFailure(); ++seed) {
    judged += judge_all(Workload(GetParam(), seed).run(20), seed);
  }
  std::printf("%zu images, seeds from %u\n", judged, first);
  EXPECT_GE(judged, 1000U);
}

INSTANTIATE_TEST_SUITE_P(Journals, QueueCrash, ::testing::Values(JournalMode::as_found, JournalMode::wal),
                         [](const auto& tested) { return tested.param == JournalMode::wal ? "Wal" : "Rollback"; });

TEST(QueueCrashBesideV12, LosesNothingAfterTheJournalWasDeleted) {
  EXPECT_GE(judge_all(Workload(JournalMode::as_found, 1).run_beside_another_writer(/*leaves_journal=*/false), 1), 500U);
}

TEST(QueueCrashBesideV12, LosesNothingAfterTheJournalWasReplaced) {
  EXPECT_GE(judge_all(Workload(JournalMode::as_found, 1).run_beside_another_writer(/*leaves_journal=*/true), 1), 500U);
}

}  // namespace
}  // namespace peercore::storage::testing
