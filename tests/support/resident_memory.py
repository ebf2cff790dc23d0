"""How much of the machine's memory this process holds, and how that grows."""

import gc
import os


def resident_bytes():
    gc.collect()
    with open("/proc/self/statm", encoding="ascii") as statm:
        return int(statm.read().split()[1]) * os.sysconf("SC_PAGE_SIZE")


def slope(work, warm_up=2, rounds=4):
    """How many bytes this process grows by while `work(round)` is done `rounds` times, after a warm-up."""
    for number in range(warm_up):
        work(number)
    before = resident_bytes()
    for number in range(warm_up, warm_up + rounds):
        work(number)
    return resident_bytes() - before
