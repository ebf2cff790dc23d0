#pragma once

#include <cstdint>
#include <functional>
#include <memory>
#include <unordered_map>
#include <utility>
#include <vector>

#include "base/bindings.hpp"
#include "base/loop_io.hpp"
#include "peercore/storage/queue_engine.hpp"

namespace peercore::bindings {

/// One event loop's pending calls to queue engines. Responses come from the engines' threads through the loop's inbox
/// and complete LoopFutures.
///
/// Thread safety: the GIL, on the loop's thread. Ownership: it exists from the first call until its LoopIo closes.
class QueueCalls final : public std::enable_shared_from_this<QueueCalls>, private LoopClient {
 public:
  using Sink = std::shared_ptr<storage::CompletionSink>;
  /// Gives the work to an engine. Returns its job, or null if it cannot be withdrawn.
  using Start = std::function<storage::JobPtr(const Sink&, std::uint64_t ticket)>;
  using Responses = std::vector<std::pair<std::uint64_t, Result<storage::Response>>>;

  [[nodiscard]] static std::shared_ptr<QueueCalls> of(LoopIo& io);
  explicit QueueCalls(LoopIo& io) noexcept : io_(io) {}

  /// Returns `(future, ticket)`. The future's result is `response_to_python(response, context)`.
  [[nodiscard]] pybind11::tuple submit(const std::shared_ptr<storage::QueueEngine>& engine, pybind11::object context,
                                       const Start& start);
  /// True if the work had not begun: it never will.
  bool withdraw(std::uint64_t ticket);
  [[nodiscard]] std::size_t pending() const noexcept { return pending_.size(); }

 private:
  class InboxSink;
  struct Call {
    pybind11::object future;
    pybind11::object context;
    storage::JobPtr job;
  };

  [[nodiscard]] bool has_pending_events() const noexcept override { return !arrived_.empty(); }
  [[nodiscard]] bool after_turn() override;
  void after_batch() noexcept override;
  void on_close() noexcept override;
  [[nodiscard]] Seconds linger() const noexcept override { return Seconds{0}; }

  LoopIo& io_;
  Sink sink_;
  std::unordered_map<std::uint64_t, Call> pending_;  ///< by ticket
  std::vector<Responses> arrived_;
  /// Engines that were given work in this batch of callbacks. They delay their commit until it ends.
  std::vector<std::shared_ptr<storage::QueueEngine>> batching_;
};

}  // namespace peercore::bindings
