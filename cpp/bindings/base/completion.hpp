#pragma once

#include <cstdint>
#include <functional>
#include <memory>
#include <utility>
#include <vector>

#include "base/python_api.hpp"
#include "peercore/base/mutex.hpp"
#include "peercore/storage/queue_engine.hpp"

namespace peercore::bindings {

/// The core's side of one event loop's inbox: answers go in from any thread, and an eventfd tells the loop when the
/// first one has come. Knows no Python, so that a core thread may hold the last reference to it.
class Channel final : public storage::CompletionSink {
 public:
  using Completion = std::pair<std::uint64_t, Result<storage::Answer>>;

  /// -1 with errno set in `fd()` when the system has no descriptor left.
  Channel();
  ~Channel() override;

  void complete(std::uint64_t ticket, Result<storage::Answer> answer) override;
  /// One signal for a batch: further ones until `take` cost nothing.
  void flush() override;

  [[nodiscard]] std::vector<Completion> take();
  [[nodiscard]] int fd() const noexcept { return fd_; }

 private:
  int fd_;
  Mutex mutex_;
  std::vector<Completion> arrived_ PEERCORE_GUARDED_BY(mutex_);
  bool signalled_ PEERCORE_GUARDED_BY(mutex_) = false;
};

/// Turns an answer into what the caller awaits. New reference, or null with a Python error set. `context` is what the
/// caller gave along.
using Convert = PyObject* (*)(storage::Answer& answer, PyObject* context);

/// Python's side of it: the futures that wait for answers. Thread safety: the GIL; used on its loop's thread.
class LoopInbox {
 public:
  LoopInbox() : channel_(std::make_shared<Channel>()) {}
  LoopInbox(const LoopInbox&) = delete;
  LoopInbox& operator=(const LoopInbox&) = delete;
  ~LoopInbox() { end_turn(); }

  /// Hands work to the engine by `work(channel, ticket)` and returns `(future, ticket)`: new reference, or null with a
  /// Python error set. At the end of the loop's turn the engine is told that the turn is over.
  [[nodiscard]] PyObject* submit(
      PyObject* loop, const std::shared_ptr<storage::QueueEngine>& engine, Convert convert, PyObject* context,
      const std::function<std::shared_ptr<storage::Job>(std::shared_ptr<storage::CompletionSink>, std::uint64_t)>&
          work);

  /// Takes work back whose await was cancelled. True: it will not be done.
  bool withdraw(std::uint64_t ticket);

  /// Resolves the futures of all answers that have arrived. The loop's reader callback.
  void drain();
  void end_turn();

  [[nodiscard]] int fd() const noexcept { return channel_->fd(); }
  [[nodiscard]] std::size_t waiting() const noexcept { return slots_.size() - free_.size(); }
  /// The callback that `loop.call_soon` gets; set once by the owner.
  void on_turn_end(PyObject* callback) { turn_end_ = Ref::share(callback); }

 private:
  struct Slot {
    Ref future;
    Ref context;
    Convert convert = nullptr;
    std::shared_ptr<storage::Job> job;
    std::uint32_t generation = 0;
  };

  [[nodiscard]] Slot* find(std::uint64_t ticket) noexcept;
  void free_slot(Slot& slot) noexcept;
  void deliver(Channel::Completion& completion);
  [[nodiscard]] bool join_turn(PyObject* loop, const std::shared_ptr<storage::QueueEngine>& engine);

  std::shared_ptr<Channel> channel_;
  std::vector<Slot> slots_;
  std::vector<std::uint32_t> free_;
  std::vector<std::shared_ptr<storage::QueueEngine>> turn_;  ///< engines that were given work in this turn of the loop
  bool turn_end_scheduled_ = false;
  Ref turn_end_;
};

}  // namespace peercore::bindings
