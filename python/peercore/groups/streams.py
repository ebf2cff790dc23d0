"""Stream ids, which let a receiver order the runs of one sender.

A sender with a directory continues its message numbers after a restart, and delivers or fails the earlier messages
first. Other members may still have copies of failed ones, which would arrive out of order. To recognize those, a stream
id states when its run started and after which number. Receivers store the ids anyway.
"""

from __future__ import annotations

import struct

from peercore.base import randomness

_STREAM_ID = struct.Struct(">QI4s")  # the last number before the run, its start in Unix seconds, random bytes
_PREFIX = bytes(3)  # the number's high bytes; they tell these ids from the random ones stored before 0.10.0


def new_stream_id(last: int, started_at: float) -> bytes:
    """Return the id of a stream whose first message follows the number `last`."""
    return _STREAM_ID.pack(last, int(started_at) % 2**32, randomness.token(4))


def is_superseded(stream: bytes, last: int, positions: dict[bytes, int]) -> bool:
    """Whether a later run has continued a stream after the number `last`, judging by a receiver's positions.

    A sender that was restored from a backup, or has no directory, reuses numbers. Only the copies are left of the
    messages that it has forgotten, so the answer is False on any sign of that.
    """
    after, started_at = _start_of(stream)
    if started_at is None:
        return False
    is_continued = False
    for other, position in positions.items():
        if other == stream or position <= after:
            continue
        other_after, other_started_at = _start_of(other)
        if other_after < last:  # both streams have used the same numbers
            return False
        # A receiver that joined late cannot see the reuse. The time shows that higher numbers predate a restore.
        is_continued |= other_started_at is not None and other_started_at >= started_at
    return is_continued


def _start_of(stream: bytes) -> tuple[int, int | None]:
    """Return the number and the time in a stream id, or 0 and None for a random id."""
    if len(stream) != _STREAM_ID.size or not stream.startswith(_PREFIX):
        return 0, None
    after, started_at, _ = _STREAM_ID.unpack(stream)
    return after, started_at
