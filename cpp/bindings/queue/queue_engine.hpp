#pragma once

#include <chrono>
#include <cstdint>
#include <memory>
#include <optional>
#include <utility>

#include "base/bindings.hpp"
#include "base/gil.hpp"
#include "peercore/net/fork_guard.hpp"
#include "queue/queue_calls.hpp"

namespace peercore::bindings {

using MaybeTime = std::optional<std::int64_t>;  ///< microseconds since the epoch; none: the system clock

[[nodiscard]] inline queue::Instant instant_of(const MaybeTime& now) {
  using std::chrono::microseconds;
  return now ? queue::Instant{microseconds{*now}}
             : std::chrono::time_point_cast<microseconds>(std::chrono::system_clock::now());
}

/// An engine and the process that owns it. Methods that give it work return `(future, ticket)`. For `context`, see
/// `response_to_python`.
class Engine {
 public:
  explicit Engine(storage::EngineOptions options)
      : engine_(std::make_shared<storage::QueueEngine>(std::move(options))) {}
  Engine(const Engine&) = delete;
  Engine& operator=(const Engine&) = delete;
  ~Engine() { finish(); }

  /// Finishes accepted work and closes the file. A forked child lacks the threads, and leaves everything alone.
  void finish() {
    if (process_.forked()) {
      net::leak_in_child(std::move(engine_));
      return;
    }
    const ReleasedGil released;
    engine_->finish();
  }

  template <class Operation>
  pybind11::tuple write(LoopIo& io, Operation operation, pybind11::object context = pybind11::none(),
                        bool block_when_full = false) {
    return submit(io, std::move(context), [&](const auto& sink, std::uint64_t ticket) {
      return engine_->write(work_of(std::move(operation)), sink, ticket, block_when_full);
    });
  }

  template <class Operation>
  pybind11::tuple read(LoopIo& io, Operation operation, pybind11::object context = pybind11::none()) {
    return submit(io, std::move(context), [&](const auto& sink, std::uint64_t ticket) {
      return engine_->read(work_of(std::move(operation)), sink, ticket);
    });
  }

  pybind11::tuple close(LoopIo& io) {
    return submit(io, pybind11::none(), [&](const auto& sink, std::uint64_t ticket) {
      engine_->close(sink, ticket);
      return storage::JobPtr();
    });
  }

  pybind11::tuple compact(LoopIo& io) {
    return submit(io, pybind11::none(),
                  [&](const auto& sink, std::uint64_t ticket) { return engine_->compact(sink, ticket); });
  }

  [[nodiscard]] const std::shared_ptr<storage::QueueEngine>& usable() const {
    if (process_.forked()) {
      throw_error({Errc::forked, "this queue was opened before the process was forked; make a new one in the child"});
    }
    return engine_;
  }

 private:
  pybind11::tuple submit(LoopIo& io, pybind11::object context, const QueueCalls::Start& start) const {
    return QueueCalls::of(io)->submit(usable(), std::move(context), start);
  }

  template <class Operation>
  static storage::Work work_of(Operation operation) {
    using storage::Response;
    return [operation = std::move(operation)](queue::Queue& queue) -> Result<Response> {
      auto result = operation(queue);
      if constexpr (std::is_same_v<decltype(result), Result<void>>) {
        return result ? Result<Response>(Response()) : result.error();
      } else {
        return result ? Result<Response>(Response(std::move(result).value())) : result.error();
      }
    };
  }

  std::shared_ptr<storage::QueueEngine> engine_;
  net::ForkGuard process_;
};

/// Adds the methods that store a new message.
void define_enqueue(pybind11::class_<Engine>& type);

}  // namespace peercore::bindings
