"""How a process has ended: what its folder shows afterwards, and whose ``sys.exit()`` it was."""

from __future__ import annotations

import asyncio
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


def exit_of(actor: object) -> SystemExit | None:
    """Return the `SystemExit` that is ending the event loop, if an asyncio task of `actor` has raised it.

    asyncio lets that exception out of the loop, and not to those who await the task. ``asyncio.run`` then cancels all
    tasks while the exception is pending. So call this after a cancellation, and outside of any ``except`` block.
    """
    if isinstance(error := sys.exc_info()[1], SystemExit):
        for frame, _ in traceback.walk_tb(error.__traceback__):
            if isinstance(handle := frame.f_locals.get("self"), asyncio.Handle):
                return error if handle._context.get(ACTOR) is actor else None  # type: ignore[attr-defined]
    return None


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
