#pragma once

#include <cstddef>

#include "base/python_api.hpp"

namespace peercore::bindings {

/// A callback of a future that is done: to be called with it, in the context that it was added with.
struct Wakeup {
  Ref callback;
  Ref context;
  Ref future;
};

/// Notified when a batch of wakeups begins and ends, on the loop's thread.
class WakeupObserver {
 public:
  virtual void begin_batch(std::size_t wakeups) noexcept = 0;
  virtual void end_batch() noexcept = 0;

 protected:
  WakeupObserver() = default;
  WakeupObserver(const WakeupObserver&) = default;
  WakeupObserver& operator=(const WakeupObserver&) = default;
  ~WakeupObserver() = default;
};

/// peercore._core.Wakeups: the callbacks of futures that were completed in one turn of a loop's I/O. One `call_soon`
/// runs them all, each in its own context; asyncio's own Future takes a call and a Handle for each.
///
/// Thread safety: the GIL, on the loop's thread. Ownership: the callbacks until they have run; never the loop.
/// As in asyncio, what a callback raises goes to the loop's exception handler; KeyboardInterrupt and SystemExit end the
/// loop's run, and the callbacks behind it run when the loop goes on.
///
/// New reference, or null with a Python error set. `forget_observer`: before the observer goes.
[[nodiscard]] PyObject* new_wakeups(WakeupObserver& observer);
void forget_observer(PyObject* wakeups) noexcept;

/// Schedules it for the loop's next iteration. Does nothing if the loop is closed.
void wake_soon(PyObject* wakeups, PyObject* loop, Wakeup wakeup) noexcept;
/// As `wake_soon`, but what resumes a Task that awaits is run by `end_turn`, whatever else the loop has to do.
void wake_directly(PyObject* wakeups, PyObject* loop, Wakeup wakeup) noexcept;
/// Schedules a batch for the loop's next iteration even if it is empty, so that the observer is notified.
void run_batch_soon(PyObject* wakeups, PyObject* loop) noexcept;

/// For the loop's own reader callback, where no Task runs. Until `end_turn` nothing is run, and nothing scheduled.
void begin_turn(PyObject* wakeups) noexcept;
/// Runs what was woken directly, and the rest of a batch that runs the loop from inside; schedules the others. False
/// with a Python error set, KeyboardInterrupt or SystemExit.
[[nodiscard]] bool end_turn(PyObject* wakeups, PyObject* loop);

}  // namespace peercore::bindings
