"""A node whose loop is closed without `stop` ends quietly, and gives its address to the next one."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from benchmarks import servers
from peercore.base.platform import POSIX

pytestmark = pytest.mark.integration

PROGRAM = """
import asyncio, gc, sys
from peercore import Identity, Node, Relay

async def forgotten():
    await asyncio.Event().wait()

async def main():
    for address in sys.argv[1:]:
        key = Identity.create()
        relays.append(Relay(allow=[key.peer_id]))
        right, left = Node(key, address, relays=relays[-1].addresses), Node(Identity.create(), None)
        right.on("echo", lambda message: message.payload)
        await right.start()
        await left.start()
        assert await left.request(await left.dial(address), "echo", 7) == 7
    asyncio.create_task(forgotten())

relays = []
for _ in range(2):
    loop = asyncio.new_event_loop()
    loop.run_until_complete(main())
    loop.close()
    gc.collect()
"""


def check_quiet(folder: Path, *addresses: str) -> None:
    environment = {**os.environ, "PEERCORE_PIPE_BASE": str(folder)}
    # aiormq's own clean-up leaves one coroutine unawaited.
    command = [sys.executable, "-W", "ignore::RuntimeWarning:aiormq.base", "-c", PROGRAM, *addresses]
    done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=120, check=False)
    assert done.returncode == 0, done.stderr
    reported = [line for line in done.stderr.splitlines() if line != "Task was destroyed but it is pending!"]
    assert {"forgotten()" in line for line in reported} == {True}, done.stderr


def test_only_the_applications_own_tasks_are_reported(tmp_path: Path) -> None:
    with servers.redis() as redis, servers.nats() as nats:
        web = f"ws://127.0.0.1:{servers.free_port()}"
        quic = [] if POSIX else [f"quic://127.0.0.1:{servers.free_port()}"]
        check_quiet(tmp_path, "pipe://tests/right", web, *quic, f"{redis.url}/right", f"{nats.url}/right")


@pytest.mark.slow
def test_the_amqp_clients_tasks_are_not_reported(tmp_path: Path) -> None:
    with servers.rabbitmq() as server:
        check_quiet(tmp_path, f"{server.url}/right")
