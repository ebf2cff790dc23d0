"""Stream ids, which let a receiver order the runs of one sender.

A sender with a directory continues its message numbers after a restart, and delivers or fails the earlier messages
first. Other members may still have copies of failed ones, which would arrive out of order. To recognize those, a stream
id states when its run started and after which number. Receivers store the ids anyway, and older releases treat them as
opaque.
"""

from __future__ import annotations

import struct

from peercore.base import randomness

_STREAM_ID = struct.Struct(">QI4s")  # the last number before the run, its start in Unix seconds, random bytes
_PREFIX = bytes(3)  # the number's high bytes; they tell these ids from the random ones of releases before 0.10.0


def new_stream_id(last: int, started_at: float) -> bytes:
    """Return the id of a stream whose first message follows the number `last`."""
    return _STREAM_ID.pack(last, int(started_at) % 2**32, randomness.token(4))


def supersedes(later: bytes, earlier: bytes, number: int) -> bool:
    """Whether the stream `later` has taken over the messages of the stream `earlier` up to this number."""
    if not all(len(stream) == _STREAM_ID.size and stream.startswith(_PREFIX) for stream in (later, earlier)):
        return False
    taken_over, later_start, _ = _STREAM_ID.unpack(later)
    _, earlier_start, _ = _STREAM_ID.unpack(earlier)

    # Numbers alone would mistake new messages for old ones when the sender is restored from a backup. Times alone would
    # drop the messages that a sender without a directory has forgotten, of which only the copies are left.
    return bool(number <= taken_over and earlier_start <= later_start)
