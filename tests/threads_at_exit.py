"""Lets idle threads end before the leak check. Every process of `make sanitize-python` imports this first.

The interpreter ends a thread that wakes during its exit, and what that thread holds counts as leaked.
"""

import _thread
import atexit
import sys
import time


@atexit.register  # before any other hook, so it runs last
def wait_for_threads():
    if (threading := sys.modules.get("threading")) is None:
        return
    # After a test of a Redis outage, the limiter's probe thread would keep waking for as long as its client exists.
    if redis_client := sys.modules.get("peercore.ratelimit.redis_client"):
        redis_client._probe_once = lambda client, attempt: False
    for thread in threading.enumerate():
        if thread.name in ("AnyIO worker thread", "peercore-redis-probe"):
            thread.join(30)
    # The registries' timers are the only threads that `threading` does not know. One set to an hour never wakes.
    deadline = time.monotonic() + 5
    while _thread._count() >= threading.active_count() and time.monotonic() < deadline:
        time.sleep(0.05)
