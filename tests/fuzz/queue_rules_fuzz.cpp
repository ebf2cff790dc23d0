// The queue's rules under random use, on the SQLite store and on the plain one in memory side by side: both give the
// same answers and end with the same messages.

#include <array>
#include <chrono>
#include <cstdint>
#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "byte_reader.hpp"
#include "peercore/queue/queue.hpp"
#include "peercore/storage/queue_schema.hpp"
#include "peercore/storage/sqlite_queue_store.hpp"
#include "queue/fake_store.hpp"

namespace peercore::fuzz {
namespace {

using namespace std::chrono_literals;
using queue::Claim;
using queue::Config;
using queue::Instant;
using queue::Message;
using queue::OnFull;
using queue::Queue;

constexpr std::array<const char*, 4> kPeople{"bob", "carol", "", "d\xC3\xB6rte"};
constexpr const char* kBroken = "{broken";
constexpr std::array<const char*, 4> kPayloads{"{}", R"({"a": [1, 2]})", R"({"a":[1,2]})", kBroken};
constexpr std::array<std::chrono::seconds, 8> kSteps{0s, 0s, 1s, 2s, 61s, 3600s, 90000s, 300s};
constexpr std::array<std::chrono::hours, 4> kLives{1h, 72h, 0h, 1000h};

/// A limit of cleanup and purge that is not met: which rows go first is the store's business.
constexpr std::size_t kAll = 1000;

// -- answers as text, without row ids: SQLite uses one up for a row that is there already

std::string text(bool value) { return value ? "yes" : "no"; }
std::string text(std::int64_t value) { return std::to_string(value); }
std::string text(const std::string& value) { return "'" + value + "'"; }
std::string text(queue::Failure value) { return std::to_string(static_cast<int>(value)); }
std::string text(double value) { return std::to_string(value); }
std::string text(const queue::Scalar& value) {
  return std::visit([](const auto& held) { return text(held); }, value);
}
std::string text(const Message& message);
template <class T>
std::string text(const std::optional<T>& value) {
  return value ? text(*value) : "-";
}
template <class T>
std::string text(const std::vector<T>& values);
template <class T>
std::string text(const std::pair<std::string, T>& entry) {
  return entry.first + text(entry.second);
}

std::string text(const Message& message) {
  return text(message.message_id) + text(message.sender_id) + text(message.recipient_id) + text(message.payload) +
         text(message.priority) + text(message.created_at) + text(message.expires_at) + text(message.next_retry_at) +
         std::to_string(static_cast<int>(message.status)) + "," + text(message.retry_count) + "," +
         text(message.max_retries) + text(message.readable) + "\n";
}
std::string text(const Claim& claim) {
  return text(claim.messages) + text(claim.unreadable) + text(claim.suspects) + text(claim.cursor) +
         text(claim.next_due);
}
std::string text(const queue::SliceResult& deleted) {
  return text(deleted.total) + "," + text(deleted.pending) + "," + text(deleted.delivered);
}
std::string text(const queue::CountedSlice& counted) { return text(counted.first) + text(counted.second); }
std::string text(const queue::Attempt& attempt) {
  return text(attempt.attempted_at) + text(attempt.success) + text(attempt.error);
}
std::string text(const queue::Stats& stats) {
  std::string all =
      text(stats.total) + "," + text(stats.pending) + "," + text(stats.delivered) + "," + text(stats.failed);
  for (const auto& entry : stats.by_recipient) {
    all += text(std::pair<std::string, std::int64_t>(entry));
  }
  return all;
}
template <class T>
std::string text(const std::vector<T>& values) {
  std::string all;
  for (const T& value : values) {
    all += text(value) + ";";
  }
  return all;
}
template <class T>
std::string text(const Result<T>& result) {
  return result ? text(result.value()) : "error " + std::to_string(static_cast<int>(result.error().code));
}
std::string text(const Result<void>& result) {
  return result ? "done" : "error " + std::to_string(static_cast<int>(result.error().code));
}

// -- the two sides

storage::Database open_in_memory() {
  auto opened = storage::Database::open(":memory:", storage::OpenMode::create, {});
  require(opened.ok() && storage::create_schema(opened.value()).ok(), "a database in memory opens");
  return std::move(opened).value();
}

/// Each piece of work in a transaction of its own, which an error undoes.
class SqliteSide {
 public:
  explicit SqliteSide(const Config& config) : database_(open_in_memory()), store_(database_), queue_(store_, config) {}

  template <class Work>
  std::string run(Work&& work) {
    require(database_.execute("BEGIN").ok() && store_.begin().ok(), "a transaction begins");
    auto result = work(queue_);
    require(database_.execute(result.ok() ? "COMMIT" : "ROLLBACK").ok(), "a transaction ends");
    if (result.ok()) {
      queue_.committed();
    } else {
      queue_.rolled_back();
      store_.rolled_back();
    }
    return text(result);
  }

  Queue& queue() { return queue_; }
  void foreign_change() { store_.foreign_change(); }

 private:
  storage::Database database_;
  storage::SqliteQueueStore store_;
  Queue queue_;
};

class FakeSide {
 public:
  explicit FakeSide(const Config& config) : queue_(store_, config) {}

  template <class Work>
  std::string run(Work&& work) {
    const queue::testing::FakeTable before = store_;
    auto result = work(queue_);
    if (result.ok()) {
      queue_.committed();
    } else {
      static_cast<queue::testing::FakeTable&>(store_) = before;
      queue_.rolled_back();
    }
    return text(result);
  }

  Queue& queue() { return queue_; }

 private:
  queue::testing::FakeStore store_;
  Queue queue_;
};

Config config_from(ByteReader& input) {
  Config config;
  config.retry.jitter = 0.1 * input.below(2);
  config.quota.max_rows_per_recipient = 1U + input.below(8);
  config.quota.max_rows = 2U + input.below(16);
  config.quota.max_bytes = input.below(2) == 0 ? Limits::kUnlimited : 20U + input.below(100);
  config.quota.on_full = static_cast<OnFull>(input.below(3));
  const std::uint8_t flags = input.byte();
  config.return_expired = (flags & 1U) != 0;
  config.respect_backoff = (flags & 2U) != 0;
  config.reopen_final = (flags & 4U) != 0;
  config.keep_failed = (flags & 8U) != 0;
  config.precise_created_at = (flags & 16U) != 0;
  return config;
}

class Run {
 public:
  Run(const std::uint8_t* data, std::size_t size)
      : input_(data, size), config_(config_from(input_)), sqlite_(config_), fake_(config_) {}

  void go() {
    while (!input_.done()) {
      now_ += kSteps[input_.below(8)];
      step();
      check_counters();
    }
    check_messages();
  }

 private:
  template <class Work>
  void both(Work&& work) {
    const std::string real = sqlite_.run(work);
    const std::string plain = fake_.run(work);
    require(real == plain, ("both stores answer the same:\n" + real + "\nand\n" + plain).c_str());
  }

  std::string some_id() { return "m" + std::to_string(input_.below(12)); }
  std::string someone() { return kPeople[input_.below(4)]; }

  void step() {
    switch (input_.below(16)) {
      case 0:
      case 1:
      case 2:
      case 3:
        return enqueue();
      case 4:
        return both([id = some_id(), now = now_](Queue& q) { return q.mark_delivered(id, now); });
      case 5:
      case 6:
        return fail();
      case 7:
        return both([who = someone(), online = input_.below(2) == 0, now = now_](Queue& q) {
          return q.set_peer(who, online, now);
        });
      case 8:
        return list();
      case 9:
      case 10:
        return claim();
      case 11:
        return leases();
      case 12:
        return both([now = now_](Queue& q) { return q.cleanup(24h, {kAll}, now); });
      case 13:
        return both([filter = filter(), now = now_](Queue& q) { return q.replay(filter, now + 1h, now); });
      case 14:
        return both([filter = filter()](Queue& q) { return q.purge(filter, {kAll}); });
      default:
        return look();
    }
  }

  void enqueue() {
    queue::NewMessage message{some_id(), "alice", someone(), "note", kPayloads[input_.below(4)], {}, {}, now_};
    const std::uint8_t numbers = input_.byte();
    message.priority = numbers % 8 == 7 ? std::nullopt : std::optional<std::int64_t>(numbers % 8);
    message.max_retries = numbers / 8 % 8 == 7 ? std::nullopt : std::optional<std::int64_t>(numbers / 8 % 8);
    message.expires_at = now_ + kLives[numbers / 64];
    both([message, now = now_](Queue& q) { return q.enqueue(message, now); });
    // `enqueue` takes only JSON, so a broken payload stands for a row that another program has written.
    if (message.payload == kBroken) {
      sqlite_.foreign_change();
    }
  }

  void fail() {
    const double chance = input_.below(5) / 4.0;
    both([id = some_id(), owner = owner(), chance, now = now_](Queue& q) {
      return q.mark_failed(id, "why", owner, now, chance);
    });
  }

  std::string owner() {
    constexpr std::array<const char*, 3> kOwners{"", "worker 1", "worker 2"};
    return kOwners[input_.below(3)];
  }

  void list() {
    const std::size_t limit = 1U + input_.below(6);
    const std::string who = someone();
    std::optional<queue::Lease> lease;
    if (const std::string name = owner(); !name.empty()) {
      lease = queue::Lease{name, queue::to_text(now_ + 60s)};
    }
    switch (input_.below(4)) {
      case 0:
        return both([=, now = now_](Queue& q) { return q.pending(who, limit, now); });
      case 1:
        return both([=, now = now_](Queue& q) { return q.peer_online(who, limit, lease, now); });
      case 2:
        return both([=, now = now_](Queue& q) { return q.take_due(limit, limit % 2 == 0, lease, now); });
      default:
        return both([=, now = now_](Queue& q) -> Result<std::vector<Message>> {
          const auto rows = q.pending_rows(who, now);
          return rows ? q.fetch(rows.value(), now) : rows.error();
        });
    }
  }

  void claim() {
    queue::ClaimRequest request{"worker " + std::to_string(1 + input_.below(2)),
                                60s,
                                1U + input_.below(3),
                                1U + input_.below(3),
                                cursor_,
                                {},
                                input_.below(2) == 0};
    if (input_.below(4) == 0) {
      request.named = {{someone(), input_.below(2) == 0}};
    }
    both([request, now = now_](Queue& q) { return q.claim(request, now); });
    cursor_ = input_.below(2) == 0 ? "" : ">" + someone();
  }

  void leases() {
    const std::vector<std::string> ids{some_id(), some_id(), some_id()};
    const std::string who = "worker " + std::to_string(1 + input_.below(2));
    if (input_.below(2) == 0) {
      both([=, now = now_](Queue& q) { return q.renew(who, ids, 60s, now); });
    } else {
      both([=](Queue& q) { return q.release(who, ids); });
    }
  }

  queue::Filter filter() {
    constexpr std::array<const char*, 4> kStatuses{"", "pending", "delivered", "failed"};
    queue::Filter filter;
    if (const std::size_t status = input_.below(5); status < kStatuses.size()) {
      filter.status = kStatuses[status];
    }
    if (const std::size_t recipient = input_.below(3); recipient < 2) {
      filter.recipient = recipient == 0 ? "" : "bob";
    }
    filter.created_before = input_.below(2) == 0 ? "" : queue::to_text(now_ - 1h);
    if (input_.below(2) == 0) {
      filter.message_ids = {some_id()};
    }
    return filter;
  }

  void look() {
    both([id = some_id()](Queue& q) { return q.find(id); });
    both([](Queue& q) { return q.store().stats(); });
    both([limit = std::size_t{1} + input_.below(5)](Queue& q) { return q.store().dead({}, limit); });
    both([id = some_id()](Queue& q) { return q.store().attempts(id); });
    both([wanted = filter()](Queue& q) { return q.store().count(wanted, 0); });
  }

  void check_counters() {
    const queue::Counters& real = sqlite_.queue().counters();
    const queue::Counters& plain = fake_.queue().counters();
    require(real.enqueued == plain.enqueued && real.duplicates == plain.duplicates &&
                real.delivered == plain.delivered && real.retried == plain.retried && real.dead == plain.dead &&
                real.dropped_oldest == plain.dropped_oldest && real.cleaned_failed == plain.cleaned_failed,
            "both count the same");
  }

  void check_messages() {
    for (int number = 0; number < 12; ++number) {
      const std::string id = "m" + std::to_string(number);
      both([&](Queue& q) { return q.store().find(id); });
      both([&](Queue& q) { return q.store().attempts(id); });
    }
  }

  ByteReader input_;
  Config config_;
  SqliteSide sqlite_;
  FakeSide fake_;
  Instant now_ = std::chrono::sys_days{std::chrono::year{2027} / 1 / 15} + 8h;
  std::string cursor_;
};

}  // namespace
}  // namespace peercore::fuzz

extern "C" int LLVMFuzzerTestOneInput(const std::uint8_t* data, std::size_t size) {
  peercore::fuzz::Run(data, size).go();
  return 0;
}
