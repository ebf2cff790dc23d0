"""The stores that run an event loop in a thread of their own, where gevent has made that thread a greenlet."""

import pytest
from stack_process import run_code

from benchmarks import servers

pytestmark = pytest.mark.integration


def test_a_limiter_goes_back_to_redis_after_an_outage():
    run_code(
        f"""
        import asyncio, logging, signal, subprocess, threading, time, warnings
        from peercore.services.rate_limiter import TokenBucketRateLimiter
        signal.alarm(60)
        logging.disable()
        # gevent's Popen calls os.fork, and the limiter may have a real thread.
        warnings.filterwarnings("ignore", "This process", DeprecationWarning)
        port = "{servers.free_port()}"
        limiter = TokenBucketRateLimiter(store=f"redis://127.0.0.1:{{port}}", on_store_error="deny")
        import gevent.monkey
        gevent.monkey.patch_all(ssl=False)

        async def main():
            assert not (await limiter.check_rate_limit("a"))[0]
            command = ["{servers.program("redis-server")}", "--bind", "127.0.0.1", "--port", port, "--save", ""]
            with subprocess.Popen(["timeout", "60", *command], stdout=subprocess.DEVNULL) as server:
                while not (await limiter.check_rate_limit("a"))[0]:
                    await asyncio.sleep(0.01)
                server.terminate()

        asyncio.run(main())
        """
    )


@pytest.mark.parametrize(
    "start",
    [
        "asyncio.run(PersistentOfflineQueue(url).initialize())",
        "SyncMesh(None, create=True, listen=None, tasks_url=url).start()",
    ],
)
def test_a_store_on_postgresql_says_that_it_cannot_work(start):
    said = run_code(
        f"""
        import gevent.monkey
        gevent.monkey.patch_all()
        import asyncio, signal
        from peercore import SyncMesh
        from peercore.services.persistent_offline_queue import PersistentOfflineQueue
        signal.alarm(60)
        url = "postgresql://127.0.0.1:{servers.free_port()}/db"
        try:
            {start}
        except RuntimeError as error:
            print(error)
        """
    )
    assert "needs real threads" in said
