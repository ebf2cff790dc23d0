"""One native I/O driver for each event loop: its sockets, its timers, its name look-ups.

The driver has an epoll set of its own, which the loop watches through a single `add_reader`, and one loop timer for
all its deadlines. Everything happens on the loop's thread (docs/runtime.md).
"""

from __future__ import annotations

import asyncio
import atexit
import contextvars
import os
import threading
import weakref

from peercore import _core

_drivers: dict[weakref.ref[asyncio.AbstractEventLoop], _core.LoopIo] = {}
"""By loop. A driver outlasts its loop until `sweep`: a node may have ports there and not be known to anybody else."""
_lock = threading.RLock()  # loops of several threads


def io_of(loop: asyncio.AbstractEventLoop) -> _core.LoopIo:
    """Return the driver of `loop`, made now if there is none. Call it on the loop's own thread."""
    with _lock:
        driver = _drivers.get(weakref.ref(loop))
        if driver is None:
            sweep()
            driver = _core.LoopIo(loop)
            # In an empty context: the callback serves everybody, and must not keep that of the first caller.
            contextvars.Context().run(loop.add_reader, driver.fileno(), driver.drain)
            _drivers[weakref.ref(loop)] = driver
            _prepare()
        return driver


def sweep() -> None:
    """Close the drivers of loops that were closed under them, with every connection they hold."""
    with _lock:
        for known in list(_drivers):
            loop = known()
            if loop is None or loop.is_closed():
                _drivers.pop(known).close()


_prepared = False


def _prepare() -> None:
    global _prepared
    if not _prepared:
        _prepared = True
        os.register_at_fork(after_in_child=_forget)
        atexit.register(_finish)


def _finish() -> None:
    """At the interpreter's exit: no socket and no thread is left, but for loops that still run in daemon threads.

    Closing theirs would fail what they are waiting for, and they would print that if they got the GIL once more.
    """
    for known in list(_drivers):
        loop = known()
        if (loop is None or not loop.is_running()) and (driver := _drivers.pop(known, None)) is not None:
            driver.close()
    if not _drivers:
        _core.close_io_threads()


def _forget() -> None:
    """In a child: its parent's sockets are not its own to use; its copies of them are closed."""
    global _lock
    _lock = threading.RLock()
    for driver in list(_drivers.values()):
        driver.close()
    _drivers.clear()
