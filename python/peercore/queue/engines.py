"""Tracks the open engines of this process, to protect them at exit and around a fork.

An application may exit without closing its queue, while the engine's threads are still writing. It may also fork, and
an SQLite connection must not be carried into a child. `QueueHandle` registers each engine that it creates.
"""

from __future__ import annotations

import atexit
import os
import threading
import weakref

from peercore.queue.engine import Engine
from peercore.queue.file_engine import FileEngine

lock = threading.RLock()
"""Held while an engine is created and while the process forks, so that no child inherits a half-open queue."""
_live: weakref.WeakSet[Engine] = weakref.WeakSet()
_paused: list[FileEngine] = []
_prepared = False  # whether the exit handler is registered


def register(engine: Engine) -> None:
    """Have `engine` finish its work at the interpreter's exit, and pause while the process forks.

    The caller holds `lock`.
    """
    global _prepared
    _live.add(engine)
    if not _prepared:
        _prepared = True
        atexit.register(_finish)


def _finish() -> None:
    for engine in list(_live):
        engine.finish()


def _pause() -> None:
    """Close the SQLite files before a fork. The child would inherit SQLite's lock state, but not the locks."""
    lock.acquire()  # released by `_resume` in the parent, and by `_forget` in the child
    for engine in list(_live):
        if isinstance(engine, FileEngine):
            engine.native.pause()
            _paused.append(engine)


def _resume() -> None:
    for engine in _paused:
        engine.native.resume()
    _paused.clear()
    lock.release()


def _forget() -> None:
    """Drop the parent's engines in a forked child, where their threads do not exist."""
    _paused.clear()
    _live.clear()
    lock.release()


os.register_at_fork(before=_pause, after_in_parent=_resume, after_in_child=_forget)
