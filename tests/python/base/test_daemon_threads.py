"""Programs that end while daemon threads are in native code: CPython takes the GIL from those for good."""

from __future__ import annotations

import pytest
from stack_process import run_code

pytestmark = pytest.mark.integration

# In a daemon thread `work(begun)` sets `begun` and never returns.
PROGRAM = """
import asyncio, threading, time
import uvloop
from peercore import Identity, Node
from peercore.services.connection_pool import PooledConnectionManager

{work}

begun = threading.Event()
threading.Thread(target=work, args=[begun], daemon=True).start()
begun.wait()
print("end", flush=True)
"""

SIGNING = """
def work(begun):
    signer = Identity.create()
    while signer.sign(b"message"):
        begun.set()
"""

# The handler is called by native code, and asks for the GIL again and again.
HANDLER = """
def work(begun):
    def handle(message):
        begun.set()
        while True:
            time.sleep(1e-4)

    async def main():
        async with Node(Identity.create()) as left, Node(Identity.create()) as right:
            right.on("wait", handle)
            left.add_peer(right.peer_id, right.addresses[0])
            await left.request(right.peer_id, "wait")

    {loop}.run_until_complete(main())
"""

# Native code calls the handler, and steps the task that waits for its answer.
MESSAGES = """
def work(begun):
    async def main():
        async with Node(Identity.create()) as left, Node(Identity.create()) as right:
            right.on("echo", lambda message: message.payload)
            left.add_peer(right.peer_id, right.addresses[0])
            while True:
                await left.request(right.peer_id, "echo", 1)
                begun.set()

    {loop}.run_until_complete(main())
"""

# Addresses in a short form are looked up as names are, by threads that all loops share.
NAMES = """
def work(begun):
    async def main():
        async with Node(Identity.create(), None) as node:
            for number in range(60_000):
                try:
                    await node.dial(f"tcp://127.1.{number}:1")
                except OSError:
                    begun.set()

    asyncio.new_event_loop().run_until_complete(main())
"""

ENVIRON = {"ASAN_OPTIONS": "detect_leaks=0"}  # what a daemon thread holds when the interpreter ends looks lost
LOOPS = {"asyncio": "asyncio.new_event_loop()", "uvloop": "uvloop.new_event_loop()"}
CASES = {"signing": SIGNING, "names": NAMES}
for _name, _loop in LOOPS.items():
    CASES |= {f"handler-{_name}": HANDLER.format(loop=_loop), f"messages-{_name}": MESSAGES.format(loop=_loop)}


@pytest.mark.parametrize("work", CASES.values(), ids=CASES)
def test_the_program_ends_in_good_order(work: str) -> None:
    assert run_code(PROGRAM.replace("{work}", work), environ=ENVIRON) == "end\n"


def test_a_handler_of_atexit_can_still_use_the_loop() -> None:
    printed = run_code(
        """
        import asyncio, atexit, threading
        from peercore import Identity, Node

        def run(work):
            return asyncio.run_coroutine_threadsafe(work, loop).result()

        loop = asyncio.new_event_loop()
        atexit.register(lambda: print(run(node.stop())))  # before peercore has a handler, so it runs after that
        threading.Thread(target=loop.run_forever, daemon=True).start()
        node = Node(Identity.create())
        run(node.start())
        """,
        environ=ENVIRON,
    )
    assert printed == "None\n"


def test_requests_go_on_while_handlers_of_atexit_run() -> None:
    watch = """
import atexit

@atexit.register  # before peercore has a handler, so it runs after that
def see_more_answers():
    for _ in range(3):
        begun.clear()
        assert begun.wait(30)
"""
    code = PROGRAM.replace("{work}", watch + CASES["messages-asyncio"])
    assert run_code(code, environ=ENVIRON) == "end\n"
