"""Runs the C++ core's sockets, timers and DNS lookups on asyncio, through one native driver for each event loop.

The driver has a poller of its own for all its sockets and deadlines, which the loop watches through a single
`add_reader`. All handlers run on the loop's thread (docs/internals/runtime.md).
"""

from __future__ import annotations

import asyncio
import atexit
import contextvars
import os
import threading
import weakref

from peercore import _core

# `open_files` is imported early, because a driver needs it just when no more files can be opened.
from peercore.base import clock, open_files  # noqa: F401
from peercore.base.abandoned_tasks import silence_tasks

_Key = weakref.ref[asyncio.AbstractEventLoop]

_drivers: dict[_Key, _core.LoopIo] = {}
"""A driver outlives its loop until `sweep`: it may hold the ports of a node that has no other reference."""
_borrowed: weakref.WeakValueDictionary[_Key, _core.LoopIo] = weakref.WeakValueDictionary()
"""Drivers that hold no sockets. Only the loop's reader keeps one alive, so it goes when the loop is closed."""
_lock = threading.RLock()  # loops run in several threads


def io_of(loop: asyncio.AbstractEventLoop) -> _core.LoopIo:
    """Return the driver of `loop`, creating it if necessary. Call it on the loop's thread."""
    key = weakref.ref(loop)
    with _lock:
        if key not in _drivers:
            _drivers[key] = borrow(loop)
            del _borrowed[key]
        return _drivers[key]


def borrow(loop: asyncio.AbstractEventLoop) -> _core.LoopIo:
    """Like `io_of`, for a caller that only receives results from other threads and does not keep the driver."""
    key = weakref.ref(loop)
    driver = _drivers.get(key) or _borrowed.get(key)
    if driver is None:
        with _lock:
            sweep()
            driver = _borrowed[key] = _core.LoopIo(loop, clock.native)
            # In an empty context: the callback serves all callers and must not keep the first one's.
            contextvars.Context().run(loop.add_reader, driver.fileno(), driver.drain)
            _prepare()
    return driver


def release(loop: asyncio.AbstractEventLoop) -> None:
    """Close the driver of `loop` if it was only borrowed and no call is pending. Call it on the loop's thread."""
    key = weakref.ref(loop)
    driver = _borrowed.get(key)
    if driver is not None and not _core.pending_queue_calls(driver):
        del _borrowed[key]
        loop.remove_reader(driver.fileno())
        driver.close()


def sweep() -> None:
    """Close the drivers of closed loops, with all their connections."""
    with _lock:
        for known in list(_drivers):
            loop = known()
            if (loop is None or loop.is_closed()) and (driver := _drivers.pop(known, None)) is not None:
                _close(driver, loop)


def _close(driver: _core.LoopIo, loop: asyncio.AbstractEventLoop | None) -> None:
    if loop is not None:
        silence_tasks(loop)  # before `close`, which lets the nodes and their tasks be garbage collected
    driver.close()


_prepared = False


def _prepare() -> None:
    """Register the fork and exit hooks, once."""
    global _prepared
    if not _prepared:
        _prepared = True
        os.register_at_fork(after_in_child=_forget)
        atexit.register(_finish)


def _finish() -> None:
    """At interpreter exit, close all sockets and threads, except those of loops that still run in daemon threads.

    Closing theirs would fail what they are waiting for, and they would print that if they got the GIL once more.
    """
    for known in list(_drivers):
        loop = known()
        if (loop is None or not loop.is_running()) and (driver := _drivers.pop(known, None)) is not None:
            _close(driver, loop)
    if not _drivers:
        _core.close_io_threads()


def _forget() -> None:
    """In a forked child, close its copies of the parent's sockets."""
    global _lock
    _lock = threading.RLock()
    for driver in [*_drivers.values(), *_borrowed.values()]:
        driver.close()
    _drivers.clear()
    _borrowed.clear()
