"""How a process has ended: what its folder shows afterwards, and whose ``sys.exit()`` it was."""

from __future__ import annotations

import asyncio
import dis
import gc
import sys
import traceback
from contextlib import suppress
from contextvars import Context, ContextVar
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
    if _ACTOR_ID not in vars(error):  # all attempts ask, and the search may go through the whole heap
        vars(error)[_ACTOR_ID] = id(_actor_of(error))
    return error if vars(error)[_ACTOR_ID] == id(actor) else None


def _actor_of(error: BaseException) -> object:
    for frame, _ in traceback.walk_tb(error.__traceback__):
        if isinstance(handle := frame.f_locals.get("self"), asyncio.Handle):
            return handle._context.get(ACTOR)  # type: ignore[attr-defined]
    # The frames of uvloop show no handle. No list has the tasks that are done, and before 3.12 none tells its context.
    tasks = [each for each in gc.get_objects() if issubclass(type(each), asyncio.Task) and each._exception is error]
    return next((each.get(ACTOR) for each in gc.get_referents(*tasks) if isinstance(each, Context)), None)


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
    is_by_statement = last.tb_frame.f_code.co_code[last.tb_lasti] == dis.opmap["RAISE_VARARGS"]
    return isinstance(error, KeyboardInterrupt) and not is_by_statement


class RunMark:
    """An empty file that stays in a worker's folder unless its run ends in good order. It needs no room on the disk.

    Attributes
    ----------
    crashed
        The last runs whose files were found.
    """

    def __init__(self, folder: Path | None, run: bytes) -> None:
        self.crashed: list[bytes] = []
        self._path = folder and folder / f"{run.hex()}{_SUFFIX}"
        if folder and self._path:
            with suppress(OSError):  # then there is no evidence, and no job is blamed
                found = sorted(folder.glob("[0-9a-f]" * 2 * len(run) + _SUFFIX), key=lambda each: each.stat().st_mtime)
                self.crashed = sorted(bytes.fromhex(each.stem) for each in found[-MAX_CRASHES:])
                for each in found[:-MAX_CRASHES]:
                    each.unlink()
                with atomic_write(self._path, mode=0o600):
                    pass

    def remove(self) -> None:
        """Note that the run has ended in good order."""
        if self._path:
            with suppress(OSError):
                self._path.unlink()
