"""Finds out why a process is exiting or has exited, so that only the responsible job is blamed.

- When task code calls ``sys.exit()`` in an asyncio task that it has started, the whole event loop stops. `exit_of`
  tells an attempt or a hook whether its own code did that.
- Ctrl-C and signal handlers raise the same exceptions in whatever code happens to run. `is_from_signal` recognizes
  them.
- A crash runs no code at all. `RunMarker` leaves a file from which the worker's next run learns of it (see blame.py).
"""

from __future__ import annotations

import asyncio
import dis
import gc
import sys
import traceback
from contextlib import suppress
from contextvars import ContextVar
from pathlib import Path

from peercore.base.atomic_file import atomic_write

ACTOR: ContextVar[object] = ContextVar("peercore.tasks.actor")
"""The attempt or the hook to which the running code belongs. The asyncio tasks that it starts inherit this."""
MAX_CRASHES = 16
_SUFFIX = ".working"
_ACTOR_ID = "_peercore_actor_id"


def exit_of(actor: object, error: BaseException | None = None) -> BaseException | None:
    """Return the exception that is ending the event loop, if an asyncio task of `actor` has raised it.

    asyncio lets `SystemExit` and `KeyboardInterrupt` out of the loop. ``asyncio.run`` then cancels all tasks while the
    exception is pending. So without an `error`, call this after a cancellation, and outside of any ``except`` block.
    """
    error = error or sys.exc_info()[1]
    if not isinstance(error, SystemExit | KeyboardInterrupt) or is_from_signal(error):
        return None
    # Cache the result on the exception, because all attempts ask, and the search may scan the whole heap.
    if _ACTOR_ID not in vars(error):
        vars(error)[_ACTOR_ID] = id(_actor_of(error))
    return error if vars(error)[_ACTOR_ID] == id(actor) else None


def _actor_of(error: BaseException) -> object:
    """Return the value of `ACTOR` in the callback or asyncio task that raised `error`, or None."""
    for frame, _ in traceback.walk_tb(error.__traceback__):
        if isinstance(handle := frame.f_locals.get("self"), asyncio.Handle):
            return handle._context.get(ACTOR)  # type: ignore[attr-defined]
    # uvloop's frames show no handle, so ask the garbage collector. asyncio does not list finished tasks.
    tasks = (each for each in gc.get_objects() if issubclass(type(each), asyncio.Task) and each._exception is error)
    return next((each.get_context().get(ACTOR) for each in tasks), None)


def is_from_signal(error: BaseException) -> bool:
    """Return whether a signal has raised this in the code that happened to run, as Ctrl-C does."""
    if not isinstance(error, SystemExit | KeyboardInterrupt) or (last := error.__traceback__) is None:
        return False
    while last.tb_next:
        interrupted = last.tb_frame
        last = last.tb_next
        # A handler in Python gets the interrupted frame as an argument.
        for value in last.tb_frame.f_locals.values():
            if any(each is interrupted for each in (value if type(value) is tuple else [value])):
                return True
    # The default SIGINT handler has no frame. It shows as a KeyboardInterrupt that no `raise` statement has raised.
    is_by_statement = last.tb_frame.f_code.co_code[last.tb_lasti] == dis.opmap["RAISE_VARARGS"]
    return isinstance(error, KeyboardInterrupt) and not is_by_statement


class RunMarker:
    """An empty marker file that exists during a worker's run, and remains after a crash. It needs no disk space.

    Attributes
    ----------
    crashed
        The ids of the latest earlier runs that have left their files behind.
    """

    def __init__(self, folder: Path | None, run: bytes) -> None:
        self.crashed: list[bytes] = []
        self._path = folder and folder / f"{run.hex()}{_SUFFIX}"
        if folder and self._path:
            with suppress(OSError):  # then there is no evidence, and no job is blamed
                pattern = "[0-9a-f]" * 2 * len(run) + _SUFFIX
                found = sorted(folder.glob(pattern), key=lambda each: each.stat().st_mtime)
                self.crashed = sorted(bytes.fromhex(each.stem) for each in found[-MAX_CRASHES:])
                for each in found[:-MAX_CRASHES]:
                    each.unlink()
                with atomic_write(self._path, mode=0o600):
                    pass

    def remove(self) -> None:
        """Delete the file at the end of a graceful shutdown."""
        if self._path:
            with suppress(OSError):
                self._path.unlink()
