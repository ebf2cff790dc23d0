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
#include "peercore/net/http_origin.hpp"
#include "peercore/net/loop_driver.hpp"

namespace peercore::bindings {

/// What shares a loop's native I/O besides HTTP, and has Python code to call: a node. Called on the loop's thread.
class LoopResident {
 public:
  /// Whether `after_turn` has anything to do.
  [[nodiscard]] virtual bool has_news() const noexcept = 0;
  /// A turn's I/O has been dealt with. False with a Python error set, KeyboardInterrupt or SystemExit.
  [[nodiscard]] virtual bool after_turn() = 0;
  /// Python code has run that may have sent something.
  virtual void after_batch() noexcept = 0;
  /// The loop is gone, or belongs to the parent process.
  virtual void on_close() noexcept = 0;
  /// After something has come, `LoopIo::drain` looks for so long whether more does. Never changes.
  [[nodiscard]] virtual Seconds linger() const noexcept = 0;

 protected:
  LoopResident() = default;
  LoopResident(const LoopResident&) = default;
  LoopResident& operator=(const LoopResident&) = default;
  ~LoopResident() = default;
};

/// The native I/O of one asyncio or uvloop loop: what `loop.add_reader(driver.fileno(), driver.drain)` keeps going.
///
/// Thread safety: the GIL, which is let go between two turns alone, so that a pool may be stopped from another thread.
/// Only what wakes a Task has to happen on the loop's thread: `on_own_thread`. Ownership: shared by Python and by the
/// exchanges that are under way; the loop is not kept alive.
class LoopIo final : public std::enable_shared_from_this<LoopIo>,
                     private WakeupObserver,
                     private net::TimerHeap::Handler {
 public:
  /// Null with a Python error set.
  [[nodiscard]] static std::shared_ptr<LoopIo> create(PyObject* loop);
  LoopIo(const LoopIo&) = delete;
  LoopIo& operator=(const LoopIo&) = delete;
  ~LoopIo();

  [[nodiscard]] int fd() const noexcept { return driver_->fd(); }
  [[nodiscard]] Seconds now() const noexcept { return driver_->now(); }
  /// Does what is ready; the loop's reader callback. False with a Python error set, KeyboardInterrupt or SystemExit.
  [[nodiscard]] bool drain();
  /// Does what is ready, and again and again while `pending()`, for at most `most`. For a caller who would rather keep
  /// a core busy than wait until an idle one has woken.
  void spin(const std::function<bool()>& pending, Seconds most);
  void count_under_way(int more) noexcept { under_way_ += more; }
  [[nodiscard]] int under_way() const noexcept { return under_way_; }
  /// Ends every connection; what is under way fails. In a forked child nothing of it reaches the parent's connections.
  void close();
  [[nodiscard]] bool closed() const noexcept { return closed_; }
  /// Never 0, never given twice: tells a driver from a later one at the same address.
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
  [[nodiscard]] LargeBytes& large_bytes() noexcept { return *large_bytes_; }
  void move_in(LoopResident& resident);
  void move_out(LoopResident& resident) noexcept;
  /// `after_batch` follows: now if Python code runs in a batch, else in the loop's next turn.
  void want_batch() noexcept;
  /// So does `after_turn`, in the loop's next turn.
  void want_turn() { driver_->schedule(now(), *this); }

  [[nodiscard]] bool is_for(PyObject* loop) const noexcept { return loop_ == loop && alive(); }
  /// Null once the loop is gone. Borrowed.
  [[nodiscard]] PyObject* loop() const noexcept { return alive() ? loop_ : nullptr; }
  /// Whether its loop is the one that runs on this thread.
  [[nodiscard]] bool is_running() const noexcept;
  [[nodiscard]] bool on_own_thread() const noexcept;
  /// A new LoopFuture. Null with a Python error set.
  [[nodiscard]] PyObject* new_future(bool direct = false) const;
  /// Has a callback run in the loop's next turn.
  void wake(Wakeup wakeup) noexcept;

 private:
  explicit LoopIo(PyObject* loop) : loop_(loop) {}
  [[nodiscard]] bool alive() const noexcept;
  /// What the Tasks that this driver woke send is held back, and sent together when all have been stepped.
  void begin_batch() noexcept override;
  void end_batch() noexcept override;
  void hold_back() noexcept;
  /// One turn of the I/O, and all that waits for it. `done`: how much there was.
  [[nodiscard]] bool take_turn(std::size_t& done, std::size_t most);
  [[nodiscard]] bool linger();
  [[nodiscard]] bool residents_have_news() const noexcept;
  [[nodiscard]] bool tell_residents();
  /// Has nothing to do: it is there to make the loop take a turn.
  void on_timer(net::Timer /*timer*/, std::uint64_t /*tag*/) override {}

  PyObject* loop_;  ///< compared and used only while `alive`
  Ref weak_loop_;
  Ref wakeups_;
  unsigned long thread_ = 0;
  std::uint64_t serial_ = 0;
  SystemClock clock_;
  std::unique_ptr<net::LoopDriver> driver_;
  std::optional<net::LoopDriver::Awake> awake_;  ///< during `drain`; a nested one ends that of the one around it
  std::unique_ptr<net::HttpLoop> http_;
  std::unique_ptr<LargeBytes> large_bytes_;
  std::unordered_map<std::uint64_t, std::unique_ptr<net::HttpOrigin>> origins_;
  std::vector<LoopResident*> residents_;
  Seconds linger_{0};  ///< the longest of theirs
  net::Timer nesting_guard_;
  bool in_batch_ = false;
  bool batch_wanted_ = false;
  bool turning_ = false;
  int under_way_ = 0;  ///< exchanges
  bool closed_ = false;
};

/// The driver of the running loop. Null with a Python error set: RuntimeError when none runs.
[[nodiscard]] std::shared_ptr<LoopIo> running_io();

}  // namespace peercore::bindings
