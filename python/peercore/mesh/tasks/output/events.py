"""What `Job.events` yields, and the cursor with which a reader resumes."""

from __future__ import annotations

import re
from dataclasses import dataclass
from typing import Any, NamedTuple

from peercore.base.options import check_text

_NUMBER = "([0-9]{1,18})"
_CURSOR = re.compile(f"([0-9a-f]{{8}})-{_NUMBER}-([0-9a-f]{{16}})-{_NUMBER}-{_NUMBER}")


@dataclass(frozen=True, slots=True)
class JobEvent:
    """One item of a job's output.

    Attributes
    ----------
    item
        The value that the task has emitted.
    index
        The item's position within its attempt. At 0, discard the items that came before.
    attempt
        The number of the attempt that has emitted it.
    cursor
        A short ASCII string. Pass it to `Job.events` as ``after``, to resume with the next item.
    """

    item: Any
    index: int
    attempt: int
    cursor: str


class Execution(NamedTuple):
    """Identifies one sequence of a job's items. An attempt's number does not, because a crash can make it recur."""

    generation: int
    attempt: int
    run: bytes  # of the worker
    serial: int  # how often that run had executed this attempt before

    def cursor_prefix(self) -> str:
        """Return the string that becomes a cursor when an item's index is appended."""
        return f"{self.generation:08x}-{self.attempt}-{self.run.hex()}-{self.serial}-"


def read_cursor(cursor: str) -> tuple[Execution, int]:
    """Return the execution and the index in an untrusted cursor. Raises TypeError or ValueError."""
    check_text(after=cursor)
    if (match := _CURSOR.fullmatch(cursor)) is None:
        raise ValueError(f"after must be the cursor of an event, or None, not {cursor[:100]!r}")
    generation, attempt, run, serial, index = match.groups()
    return Execution(int(generation, 16), int(attempt), bytes.fromhex(run), int(serial)), int(index)
