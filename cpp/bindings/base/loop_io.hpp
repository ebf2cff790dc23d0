#pragma once

#include <cstdint>
#include <functional>
#include <memory>
#include <optional>
#include <unordered_map>
#include <vector>

#include "base/large_bytes.hpp"
#include "base/python_api.hpp"
#include "base/wakeups.hpp"
#include "peercore/base/assert.hpp"
#include "peercore/net/http_origin.hpp"
#include "peercore/net/loop_driver.hpp"

namespace peercore::bindings {

/// A user of a loop's native I/O, other than HTTP, that has Python code to call: a node or the offline queue. Called on
/// the loop's thread.
class LoopClient {
 public:
  /// Whether `after_turn` has anything to do.
  [[nodiscard]] virtual bool has_pending_events() const noexcept = 0;
  /// Calls the handlers for what a turn has brought. False with a Python error set: KeyboardInterrupt or SystemExit.
  [[nodiscard]] virtual bool after_turn() = 0;
  /// Sends what the batch's Python code has left to be sent.
  virtual void after_batch() noexcept = 0;
  /// The loop is gone, or belongs to the parent process.
  virtual void on_close() noexcept = 0;
  /// How long `LoopIo::drain` busy-polls after an event. Constant.
  [[nodiscard]] virtual Seconds linger() const noexcept = 0;

 protected:
  LoopClient() = default;
  LoopClient(const LoopClient&) = default;
  LoopClient& operator=(const LoopClient&) = default;
  ~LoopClient() = default;
};

/// The native I/O of one asyncio or uvloop loop: what `loop.add_reader(io.fileno(), io.drain)` keeps going.
///
/// A turn is one `LoopDriver::turn`, which handles ready sockets and timers. A batch is the Python code that runs
/// because of it: woken Tasks and the clients' handlers. A batch's output is held back, and sent together at its end.
///
///   State      Meaning                                              Next state
///   idle       No batch is open or due.                             turn, batch, batch_due (`want_batch`)
///   turn       `drain` is in a turn, and no batch is due.           idle, batch_due (`want_batch`)
///   batch_due  `drain` or a scheduled callback will open a batch.   batch
///   batch      A batch is open, and HTTP output is corked.          idle (`end_batch`)
///
/// Batches do not nest: if code in a batch runs the loop again (nest_asyncio), `drain` ends that batch early. `close`
/// may come in any state, and does not change it.
///
/// Thread safety: the GIL, which is released only between turns, so a pool may be stopped from another thread.
/// Only waking a Task must happen on the loop's thread (`on_own_thread`). Ownership: shared by Python and by requests
/// in flight; it does not keep the loop alive.
class LoopIo final : public std::enable_shared_from_this<LoopIo>,
                     private WakeupObserver,
                     private net::TimerHeap::Handler {
 public:
  /// Null with a Python error set. With a manual `clock`, its owner has to call `drain` at each `next_deadline`.
  [[nodiscard]] static std::shared_ptr<LoopIo> create(PyObject* loop, std::shared_ptr<const Clock> clock);
  LoopIo(const LoopIo&) = delete;
  LoopIo& operator=(const LoopIo&) = delete;
  ~LoopIo();

  [[nodiscard]] int fd() const noexcept { return driver_->fd(); }
  [[nodiscard]] Seconds now() const noexcept { return driver_->now(); }
  [[nodiscard]] std::optional<Seconds> next_deadline() const noexcept { return driver_->timers().next(); }
  /// Whether work has been posted for the next turn. The descriptor may show that only a moment later.
  [[nodiscard]] bool has_posted_work() const { return !driver_->inbox()->is_empty(); }
  /// The loop's reader callback: runs a turn. False with a Python error set: KeyboardInterrupt or SystemExit.
  [[nodiscard]] bool drain();
  /// Busy-polls while `pending()`, for at most `max_time`. Trades CPU for the latency of waking an idle core.
  void spin(const std::function<bool()>& pending, Seconds max_time);
  void count_in_flight(int change) noexcept {
    in_flight_ += change;
    PEERCORE_ASSERT(in_flight_ >= 0);
  }
  [[nodiscard]] int in_flight() const noexcept { return in_flight_; }
  /// Closes every connection; requests in flight fail. In a forked child the parent's connections are not affected.
  void close();
  [[nodiscard]] bool closed() const noexcept { return closed_; }
  /// Unique and never 0: distinguishes this object from a later one at the same address.
  [[nodiscard]] std::uint64_t serial() const noexcept { return serial_; }

  /// The connections to the peer of this number, made by `settings` when there are none yet.
  template <class Settings>
  [[nodiscard]] net::HttpOrigin& origin(std::uint64_t peer, const Settings& settings) {
    std::unique_ptr<net::HttpOrigin>& found = origins_[peer];
    if (found == nullptr) {
      found = std::make_unique<net::HttpOrigin>(*http_, settings());
    }
    return *found;
  }
  [[nodiscard]] net::HttpOrigin* find_origin(std::uint64_t peer) const noexcept;
  void close_origin(std::uint64_t peer, const Error& error);

  [[nodiscard]] net::LoopDriver& io() noexcept { return *driver_; }
  void add_client(LoopClient& client);
  void remove_client(LoopClient& client) noexcept;
  /// Requests `after_batch`: at the end of the current batch, if there is one, else in the loop's next iteration.
  void want_batch() noexcept;
  /// Requests `after_turn` in the loop's next iteration.
  void want_turn() { driver_->schedule(now(), *this); }

  [[nodiscard]] bool is_for(PyObject* loop) const noexcept { return loop_ == loop && has_loop(); }
  /// The event loop, borrowed. Null once it is gone.
  [[nodiscard]] PyObject* loop() const noexcept { return has_loop() ? loop_ : nullptr; }
  /// Whether its loop is the one that runs on this thread.
  [[nodiscard]] bool is_running() const noexcept;
  [[nodiscard]] bool on_own_thread() const noexcept { return PyThread_get_thread_ident() == thread_; }
  /// A new LoopFuture. Null with a Python error set.
  [[nodiscard]] PyObject* new_future(bool direct = false) const;
  /// Schedules a callback for the loop's next iteration.
  void wake(Wakeup wakeup) noexcept;

 private:
  enum class State : std::uint8_t { idle, turn, batch_due, batch };

  explicit LoopIo(PyObject* loop) : loop_(loop) {}
  [[nodiscard]] bool has_loop() const noexcept;
  void begin_batch(std::size_t wakeups) noexcept override;
  void guard_against_nesting() noexcept;
  void end_batch() noexcept override;
  void open_batch() noexcept;
  /// Runs one turn and its batches. `events` receives the number of events that the turn handled.
  [[nodiscard]] bool run_turn(std::size_t& events, std::size_t max_events);
  [[nodiscard]] bool busy_poll();
  [[nodiscard]] bool clients_have_events() const noexcept;
  [[nodiscard]] bool notify_clients();
  /// The timer only wakes the loop.
  void on_timer(net::Timer /*timer*/, std::uint64_t /*tag*/) override {}

  PyObject* loop_;  ///< compared and used only while `has_loop`
  Ref weak_loop_;
  Ref wakeups_;
  unsigned long thread_ = PyThread_get_thread_ident();
  std::uint64_t serial_ = 0;
  std::shared_ptr<const Clock> clock_;
  std::unique_ptr<net::LoopDriver> driver_;
  std::optional<net::LoopDriver::Awake> awake_;  ///< set during `drain`, until it or a nested `drain` returns
  std::unique_ptr<net::HttpLoop> http_;
  std::unordered_map<std::uint64_t, std::unique_ptr<net::HttpOrigin>> origins_;
  std::vector<LoopClient*> clients_;
  Seconds linger_{0};  ///< the maximum over the clients
  net::Timer nesting_guard_;
  State state_ = State::idle;
  bool is_lone_batch_ = false;  ///< the batch has one wakeup, and no nesting guard until a client holds output
  int in_flight_ = 0;           ///< HTTP exchanges
  bool closed_ = false;
};

/// The LoopIo of the running loop. Null with a Python error set: RuntimeError when none runs.
[[nodiscard]] std::shared_ptr<LoopIo> running_io();

}  // namespace peercore::bindings
