#pragma once

#include <chrono>
#include <memory>
#include <optional>
#include <string>
#include <utility>

#include "base/bindings.hpp"
#include "base/completion.hpp"
#include "base/errors.hpp"
#include "base/gil.hpp"
#include "peercore/net/fork_guard.hpp"
#include "peercore/queue/queue.hpp"
#include "peercore/storage/queue_engine.hpp"
#include "queue/queue_messages.hpp"

namespace peercore::bindings {

namespace py = pybind11;
using queue::Instant;
using storage::Answer;
using MaybeTime = std::optional<std::int64_t>;  ///< microseconds since the epoch; none: the machine's clock

[[noreturn]] inline void fail(const Error& error) {
  raise(error);
  throw py::error_already_set();
}

inline Instant instant_of(const MaybeTime& now) {
  return now ? Instant{std::chrono::microseconds{*now}}
             : std::chrono::time_point_cast<std::chrono::microseconds>(std::chrono::system_clock::now());
}

template <class T>
Result<Answer> answer_of(Result<T>&& result) {
  return result ? Result<Answer>(Answer(std::move(result).value())) : result.error();
}
inline Result<Answer> answer_of(Result<void>&& result) { return result ? Result<Answer>(Answer()) : result.error(); }

/// How `enqueue` reads its arguments.
struct EnqueueRules {
  py::object codec;  ///< module peercore.queue.codec, for what is no plain value
  bool compact_json = false;
  bool accept_past = false;  ///< a time to live of 0 and less
  bool patient = false;      ///< waits for room
};

/// An engine, and which process it belongs to. Every method that hands it work returns `(future, ticket)`.
class Engine {
 public:
  Engine(storage::EngineOptions options, EnqueueRules rules)
      : engine_(std::make_shared<storage::QueueEngine>(std::move(options))), rules_(std::move(rules)) {}
  Engine(const Engine&) = delete;
  Engine& operator=(const Engine&) = delete;
  ~Engine() { finish(); }

  /// Finishes what was accepted, closes the file and waits for that. In a forked child, whose threads are its parent's,
  /// everything is left as it is.
  void finish() {
    if (process_.forked()) {
      net::leave_to_parent(std::move(engine_));
      return;
    }
    const ReleasedGil released;
    engine_->finish();
  }

  template <class Rule>
  py::object write(LoopInbox& inbox, const py::object& loop, Convert convert, const py::object& context, Rule rule,
                   bool patient = false) {
    return submit(inbox, loop, convert, context, [&](auto sink, std::uint64_t ticket) {
      return engine_->write(work_of(std::move(rule)), std::move(sink), ticket, patient);
    });
  }

  template <class Rule>
  py::object read(LoopInbox& inbox, const py::object& loop, Convert convert, const py::object& context, Rule rule) {
    return submit(inbox, loop, convert, context, [&](auto sink, std::uint64_t ticket) {
      return engine_->read(work_of(std::move(rule)), std::move(sink), ticket);
    });
  }

  template <class Work>
  py::object submit(LoopInbox& inbox, const py::object& loop, Convert convert, const py::object& context, Work work) {
    PyObject* waiting = inbox.submit(loop.ptr(), usable(), convert, context.ptr(), work);
    if (waiting == nullptr) {
      throw py::error_already_set();
    }
    return py::reinterpret_steal<py::object>(waiting);
  }

  const std::shared_ptr<storage::QueueEngine>& usable() const {
    if (process_.forked()) {
      fail({Errc::forked, "this queue was opened before the process was forked; make a new one in the child"});
    }
    return engine_;
  }

  py::object close(LoopInbox& inbox, const py::object& loop) {
    return submit(inbox, loop, none_from, py::none(), [&](const auto& sink, std::uint64_t ticket) {
      engine_->close(sink, ticket);
      return std::make_shared<storage::Job>(storage::Work(), sink, ticket, false);
    });
  }

  py::object compact(LoopInbox& inbox, const py::object& loop) {
    return submit(inbox, loop, none_from, py::none(),
                  [&](auto sink, std::uint64_t ticket) { return engine_->compact(std::move(sink), ticket); });
  }

  const EnqueueRules& rules() const noexcept { return rules_; }

 private:
  template <class Rule>
  static storage::Work work_of(Rule rule) {
    return [rule = std::move(rule)](queue::Queue& queue) { return answer_of(rule(queue)); };
  }

  std::shared_ptr<storage::QueueEngine> engine_;
  EnqueueRules rules_;
  net::ForkGuard process_;
};

/// Adds the method `enqueue`, which is called far more often than the others and reads its arguments by itself.
void add_enqueue(py::class_<Engine>& type);

}  // namespace peercore::bindings
