"""The graft ``replay_protection``: forgets old nonces in v1.2's module ``crypto`` without scanning all of them.

v1.2's ``_cleanup_old_nonces`` does not know which nonces are new, and callers may edit the dict of times. So the
replacement exchanges that dict for a subclass, which keeps every time that is written to it in a heap. The heap is only
an index: a nonce is forgotten only if its time in the dict is more than the window ago.
"""

from __future__ import annotations

import sys
import threading
from collections.abc import Callable, MutableMapping
from functools import wraps
from heapq import heapify, heappop, heappush
from math import isnan
from typing import Any

from peercore.base.fork import reset_after_fork
from peercore.base.logs import get_logger
from peercore.overlay.replay_check import CLEANUP, METHODS, TIMES, check_class

logger = get_logger("peercore.overlay")

_SPARE_ENTRIES = 64  # so that a small heap is not rebuilt all the time
_lock = threading.RLock()


class _NonceTimes(dict[Any, Any]):
    """A dict from nonce to time. `heap` has an entry for each time but NaN, or is None if it must be rebuilt.

    The heap also has outdated entries, for times that were replaced or deleted. The nonce's id in an entry keeps equal
    times from comparing nonces, which may be of different types.
    """

    heap: list[tuple[float, int, Any]] | None = None

    def __setitem__(self, nonce: Any, time: Any) -> None:
        with _lock:
            dict.__setitem__(self, nonce, time)
            if (heap := self.heap) is not None:
                if len(heap) > 2 * len(self) + _SPARE_ENTRIES or not isinstance(time, (float, int)):
                    self.heap = None
                elif time == time:  # NaN never expires, and would break the heap's order
                    heappush(heap, (time, id(nonce), nonce))

    # dict's own methods would bypass __setitem__.
    update: Any = MutableMapping.update
    setdefault: Any = MutableMapping.setdefault

    def __ior__(self, other: Any) -> _NonceTimes:  # type: ignore[misc]
        self.update(other)
        return self

    def __reduce__(self) -> tuple[Any, ...]:
        # Copies and pickles are plain dicts, which load without peercore.
        return dict, (self.copy(),)


def replacement(owner: type) -> Callable[[Any], None] | None:
    """Return the ``_cleanup_old_nonces`` for a class of ``crypto``, or None if the class must keep its own."""
    if vars(owner).keys().isdisjoint({CLEANUP}.union(*METHODS.values())):
        return None  # an unrelated class of the same name
    try:
        check_class(owner)
    except Exception as error:  # the check runs the stack's code, which may raise anything
        name = f"{owner.__module__}.{owner.__name__}"
        logger.warning("replay_protection leaves %s unchanged, because it differs from v1.2's: %s", name, error)
        return None
    original_cleanup = vars(owner)[CLEANUP]
    host_globals = original_cleanup.__globals__
    has_own_window = owner.__name__ == "ReplayProtector"

    @wraps(original_cleanup)
    def cleanup(self: Any) -> None:
        if type(times := self._nonce_timestamps) is not _NonceTimes:
            del times  # or `_convert_times` would take this variable for a caller's reference
            if type(times := _convert_times(self)) is not _NonceTimes:
                original_cleanup(self)
                return
        # The clock and the window are looked up each time, as v1.2 does, because tests patch them.
        now = host_globals["time"].time()
        window = self.max_age_seconds if has_own_window else host_globals["REPLAY_WINDOW_SECONDS"]
        with _lock:
            if (heap := times.heap) is None:
                # The subtraction raises v1.2's TypeError for a time that is not a number.
                heap = [(time, id(nonce), nonce) for nonce, time in times.copy().items() if not isnan(now - time)]
                heapify(heap)
                times.heap = heap
            while heap and now - heap[0][0] > window:
                time, _, nonce = heap[0]
                if times.get(nonce) == time:
                    times.pop(nonce, None)
                    self._seen_nonces.discard(nonce)
                heappop(heap)  # last, so that an interrupt or a fork loses no entry

    return cleanup


def _convert_times(instance: Any) -> Any:
    """Exchange the dict of times for a `_NonceTimes`, and return what the instance has afterwards.

    A mapping of another type stays. So does a dict that other code holds, because the nonces that it writes there would
    never expire. Only the reference count shows such a holder. In both cases the caller falls back to v1.2's scan.
    """
    attributes = vars(instance)
    with _lock:
        # An unshared dict has two references: the attribute, and the argument of `getrefcount`.
        if type(attributes.get(TIMES)) is dict and sys.getrefcount(attributes[TIMES]) == 2:
            original = attributes[TIMES]
            attributes[TIMES] = _NonceTimes(original)
            dict.update(attributes[TIMES], original)  # what other threads have written since the copy
        return instance._nonce_timestamps


def _renew_lock(_: object) -> None:
    global _lock
    _lock = threading.RLock()


reset_after_fork(_NonceTimes, _renew_lock)
