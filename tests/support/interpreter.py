"""What tests of native code ask of the interpreter: threads that take turns often, memory that stays."""

from __future__ import annotations

import gc
import itertools
import sys
import sysconfig
import threading
from collections.abc import Callable

import pytest

FREE_THREADED = bool(sysconfig.get_config_var("Py_GIL_DISABLED"))
collects_at_the_threshold = pytest.mark.skipif(FREE_THREADED, reason="a low threshold starts no collection here")


def in_threads(work: Callable[[int], object], count: int) -> None:
    """Run `work(number)` in `count` threads that take turns as often as Python can."""
    interval = sys.getswitchinterval()
    sys.setswitchinterval(1e-5)
    try:
        threads = [threading.Thread(target=work, args=(number,)) for number in range(count)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
    finally:
        sys.setswitchinterval(interval)


def blocks_kept_by(work: Callable[[], object]) -> int:
    """Return how many more memory blocks Python has after running `work` 300 times.

    The smallest of five counts: what `work` keeps is in each of them, what the interpreter does beside it is not.
    """
    counts = []
    for _ in range(6):  # the first time fills what is filled once
        for _ in range(300):
            work()
        gc.collect()
        counts.append(sys.getallocatedblocks())
    return min(after - before for before, after in itertools.pairwise(counts))
