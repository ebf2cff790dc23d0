"""Lets the registries' timers end before the leak check. Every process of `make sanitize-python` imports this first.

The interpreter ends a thread that wakes during its exit, and what that thread holds counts as leaked.
"""

import _thread
import atexit
import sys
import time


@atexit.register  # before any other hook, so it runs last
def wait_for_timers():
    threading, deadline = sys.modules.get("threading"), time.monotonic() + 5
    # The timers are the only threads that `threading` does not know. One that a test has set to an hour never wakes.
    while threading and _thread._count() >= threading.active_count() and time.monotonic() < deadline:
        time.sleep(0.05)
