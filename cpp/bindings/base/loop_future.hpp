#pragma once

#include "base/python_api.hpp"

namespace peercore::bindings {

/// peercore._core.LoopFuture: a result that an event loop's I/O will have, for Tasks to await.
///
/// It follows the protocol by which asyncio knows a future (`_asyncio_future_blocking`, `get_loop`, `add_done_callback`
/// with a context, …), so `await`, `gather`, `wait`, `wait_for` and `shield` take it as it is; `isinstance(…,
/// asyncio.Future)` is false. Its callbacks run in batches, through the loop's Wakeups.
/// Thread safety: as asyncio's, the loop's thread. Ownership: holds its loop, and what it waits for.
///
/// `direct`: a Task that awaits it is stepped in the turn of the I/O that completed it (`end_turn`). New reference,
/// or null with a Python error set.
[[nodiscard]] PyObject* new_loop_future(PyObject* loop, PyObject* wakeups, bool direct);

/// Completes the future, unless it is done already: it may have been cancelled.
void set_future_result(PyObject* future, PyObject* value) noexcept;
void set_future_exception(PyObject* future, PyObject* exception) noexcept;
/// From now on `cancel()` of the future calls `cancel()` of `source` as well, until it is done.
void set_future_source(PyObject* future, PyObject* source) noexcept;

/// What `set_future_source` was given, borrowed; null when there is none, or it is done.
[[nodiscard]] PyObject* source_of(PyObject* future) noexcept;

[[nodiscard]] bool is_future_done(PyObject* future) noexcept;
/// The future's event loop, borrowed.
[[nodiscard]] PyObject* loop_of(PyObject* future) noexcept;

/// Marks the future as awaited, which a Task requires, and returns a new reference for the coroutine to yield.
[[nodiscard]] PyObject* yield_future(PyObject* future) noexcept;

}  // namespace peercore::bindings
