"""The engines that are open in this process, and what has to happen to them at exit and around a fork."""

from __future__ import annotations

import atexit
import os
import threading
import weakref

from peercore.queue.engine import Engine
from peercore.queue.file_engine import FileEngine

lock = threading.RLock()
"""Held while an engine is opened, and while the process forks: so no child finds a queue that is half open."""
_live: weakref.WeakSet[Engine] = weakref.WeakSet()
_paused: list[FileEngine] = []
_prepared = False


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
    """No file may be open while the process forks: the child would inherit SQLite's lock state, but not the locks."""
    lock.acquire()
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
    _paused.clear()
    _live.clear()
    lock.release()


os.register_at_fork(before=_pause, after_in_parent=_resume, after_in_child=_forget)
