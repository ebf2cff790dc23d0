"""How much of the machine's memory this process holds, and how that grows."""

import ctypes
import gc
import os

PR_SET_THP_DISABLE = 41


def resident_bytes():
    """From the first call on, this process gets no more large pages.

    A large message of an earlier test leaves a part of the heap marked for them. The kernel fills such a part up at a
    time of its own choosing, which looks like a leak of 2 MiB.
    """
    ctypes.CDLL(None).prctl(PR_SET_THP_DISABLE, *map(ctypes.c_ulong, (1, 0, 0, 0)))
    gc.collect()
    with open("/proc/self/statm", encoding="ascii") as statm:
        return int(statm.read().split()[1]) * os.sysconf("SC_PAGE_SIZE")


def _bytes_in_use():
    """Without the freed memory that malloc keeps, which depends on what the process did before."""
    gc.collect()
    ctypes.CDLL(None).malloc_trim(0)
    return resident_bytes()


def slope(work, warm_up=2, rounds=4):
    """How many bytes this process grows by while `work(round)` is done `rounds` times, after a warm-up."""
    for number in range(warm_up):
        work(number)
    before = _bytes_in_use()
    for number in range(warm_up, warm_up + rounds):
        work(number)
    return _bytes_in_use() - before
