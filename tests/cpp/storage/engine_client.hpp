#pragma once

#include <condition_variable>
#include <cstdint>
#include <functional>
#include <map>
#include <memory>
#include <mutex>
#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "gtest/gtest.h"
#include "peercore/storage/queue_engine.hpp"

namespace peercore::storage::testing {

inline constexpr std::chrono::seconds kSafetyNet{60};  ///< every wait ends on a condition; this is for hangs
inline constexpr const char* kPath = "/disk/offline_queue.db";
inline constexpr queue::Instant kNow = std::chrono::sys_days{std::chrono::year{2027} / 1 / 15} + std::chrono::hours{8};

inline queue::NewMessage message(const std::string& id, const std::string& recipient = "bob",
                                 const std::string& payload = "{}") {
  return {id, "alice", recipient, "note", payload, 5, 5, kNow + std::chrono::hours{72}};
}

// -- pieces of work

template <class T>
Result<Response> answer(Result<T> result) {
  return result ? Result<Response>(Response{std::move(result).value()}) : result.error();
}
inline Result<Response> answer(Result<void> result) { return result ? Result<Response>(Response{}) : result.error(); }

inline Work enqueue(queue::NewMessage wanted) {
  return [wanted = std::move(wanted)](queue::Queue& queue) { return answer(queue.enqueue(wanted, kNow)); };
}
inline Work enqueue(const std::string& id) { return enqueue(message(id)); }
inline Work mark_delivered(const std::string& id) {
  return [id](queue::Queue& queue) { return answer(queue.mark_delivered(id, kNow)); };
}
inline Work mark_failed(const std::string& id, const std::string& owner = {}) {
  return [id, owner](queue::Queue& queue) { return answer(queue.mark_failed(id, "no answer", owner, kNow, 0.0)); };
}
inline Work find(const std::string& id) {
  return [id](queue::Queue& queue) { return answer(queue.store().find(id)); };
}
inline Work pending(const std::string& recipient = "bob") {
  return [recipient](queue::Queue& queue) { return answer(queue.pending(recipient, 1000, kNow)); };
}
inline Work stats() {
  return [](queue::Queue& queue) { return answer(queue.store().stats()); };
}

/// Collects answers, in the order in which they come.
class Inbox final : public CompletionSink {
 public:
  void complete(std::uint64_t ticket, Result<Response> result) override {
    const std::lock_guard lock(mutex_);
    EXPECT_FALSE(answers_.contains(ticket)) << "answered twice: " << ticket;
    answers_.emplace(ticket, std::move(result));
    order_.push_back(ticket);
    if (on_answer) {
      on_answer(ticket, answers_.at(ticket));
    }
  }

  void flush() override {
    const std::lock_guard lock(mutex_);
    batches_.push_back(order_.size());
    changed_.notify_all();
  }

  /// The answer, once it has been flushed.
  Result<Response> wait(std::uint64_t ticket) {
    std::unique_lock lock(mutex_);
    if (!changed_.wait_for(lock, kSafetyNet, [&] { return flushed(ticket); })) {
      ADD_FAILURE() << "no answer for " << ticket;
      return Errc::store_failed;
    }
    return answers_.at(ticket);
  }

  [[nodiscard]] bool has(std::uint64_t ticket) {
    const std::lock_guard lock(mutex_);
    return answers_.contains(ticket);
  }
  [[nodiscard]] std::vector<std::uint64_t> order() {
    const std::lock_guard lock(mutex_);
    return order_;
  }
  /// Number of answers at each flush.
  [[nodiscard]] std::vector<std::size_t> batches() {
    const std::lock_guard lock(mutex_);
    return batches_;
  }

  /// Called with each answer on the engine's thread; set before the first piece of work.
  std::function<void(std::uint64_t, const Result<Response>&)> on_answer;

 private:
  bool flushed(std::uint64_t ticket) const {
    const std::size_t seen = batches_.empty() ? 0 : batches_.back();
    for (std::size_t i = 0; i < seen; ++i) {
      if (order_[i] == ticket) {
        return true;
      }
    }
    return false;
  }

  std::mutex mutex_;
  std::condition_variable changed_;
  std::map<std::uint64_t, Result<Response>> answers_;
  std::vector<std::uint64_t> order_;
  std::vector<std::size_t> batches_;
};

/// An engine and somebody who waits for its answers.
class EngineClient {
 public:
  explicit EngineClient(EngineOptions options)
      : inbox(std::make_shared<Inbox>()), engine(std::make_unique<QueueEngine>(std::move(options))) {}

  std::uint64_t write(Work work, bool block_when_full = false) {
    job = engine->write(std::move(work), inbox, ++last_ticket_, block_when_full);
    return last_ticket_;
  }
  std::uint64_t read(Work work) {
    job = engine->read(std::move(work), inbox, ++last_ticket_);
    return last_ticket_;
  }
  Result<Response> wait(std::uint64_t ticket) { return inbox->wait(ticket); }
  Result<Response> do_write(Work work) { return wait(write(std::move(work))); }
  Result<Response> do_read(Work work) { return wait(read(std::move(work))); }

  /// The value of an answer that must not be an error.
  template <class T>
  T get(const Result<Response>& result) {
    EXPECT_TRUE(result) << result.error().message();
    return result ? std::get<T>(result.value()) : T{};
  }

  /// Errc{} for success.
  static Errc code(const Result<Response>& result) { return result ? Errc{} : result.error().code; }

  std::vector<std::string> pending_ids(const std::string& recipient = "bob") {
    std::vector<std::string> ids;
    for (const queue::Message& each : get<std::vector<queue::Message>>(do_read(pending(recipient)))) {
      ids.push_back(each.message_id);
    }
    return ids;
  }

  void close() {
    const std::uint64_t ticket = ++last_ticket_;
    engine->close(inbox, ticket);
    EXPECT_TRUE(wait(ticket));
  }

  std::shared_ptr<Inbox> inbox;
  std::unique_ptr<QueueEngine> engine;
  std::shared_ptr<Job> job;  ///< the last one

 private:
  std::uint64_t last_ticket_ = 0;
};

}  // namespace peercore::storage::testing
