"""No accepted webhook is lost, while receivers misbehave in every way at once and the sender is killed repeatedly."""

import asyncio
import contextlib
import json
import os
import sys
from collections import defaultdict
from pathlib import Path
from typing import NamedTuple

import pytest
import webhook_sender
from aiohttp import web
from small_disk import small_disk
from waiting import SAFETY_S
from webhook_receivers import Receiver, accept, responding, stall

from benchmarks import last_release
from peercore._core import WORKER_DIED
from peercore.services.persistent_offline_queue import PersistentOfflineQueue

SENDER = Path(__file__).with_name("webhook_sender.py")
DRAIN_S = 100  # a safety net


async def redirect_to_maintenance_page(request):
    if request.path == "/maintenance":
        return web.Response(text="We will be back soon")
    return web.Response(status=302, headers={"Location": "/maintenance"})


# How each customer responds during the outage. "refusing" and "restarting" are stopped by the test.
HANDLERS = {
    "healthy": accept,
    "odd-body": responding(200, b"\xffOK", Content_Type="application/json", Content_Encoding="gzip"),
    "redirecting": redirect_to_maintenance_page,
    "stalling": stall,
    "restarting": accept,
    "refusing": accept,
    "429": responding(429),
    "429-retry-after": responding(429, Retry_After="2"),
    "503": responding(503),
    "503-retry-after": responding(503, Retry_After="2"),
}
MAY_USE_ATTEMPTS = {"redirecting", "stalling", "restarting"}


class Scale(NamedTuple):
    kills: int
    life_s: float  # of each sender that is killed; the outage lasts for all of them
    interval_s: float
    peer_options: dict
    worker_options: dict
    sizes: tuple[int, ...] = (0,)  # of the payloads, in turn
    is_beside_release: bool = False  # whether a second sender runs the last release


LARGE_SIZES = (1000, 9000, 50_000, 250_000, 20_000, 1_000_000, 8000, 100_000, 5_000_000, 3000, 50_000)
SHORT = Scale(3, 1.2, 0.1, {"total_timeout": 1, "recovery_timeout": 1}, {"lease_seconds": 1})
LARGE = Scale(3, 2.4, 0.3, {"total_timeout": 3, "recovery_timeout": 1}, {"lease_seconds": 3}, LARGE_SIZES)
MIXED = LARGE._replace(is_beside_release=True)
THREE_MINUTES = Scale(4, 45, 0.5, {}, {})


@pytest.fixture(params=["file", "full disk", "postgres"])
def store(request, queue_path, tmp_path, scale):
    """The queue's location, and the disk that the test fills, if any."""
    if request.param == "full disk":
        with small_disk(tmp_path / "disk", megabytes=512 if scale.sizes == LARGE_SIZES else 32) as disk:
            yield str(disk.folder / "queue.db"), disk
    else:
        yield request.getfixturevalue("queue_url") if request.param == "postgres" else str(queue_path), None


@contextlib.asynccontextmanager
async def sender(location, receivers, scale, order, accepted=None):
    """Run the program, and kill it at the end. With `accepted`, it takes orders, and their ids are added to that."""
    async with contextlib.AsyncExitStack() as stack:
        if scale.is_beside_release:
            variables = os.environ | {"PYTHONPATH": str(last_release.FOLDER)}
            await stack.enter_async_context(one_sender(location, receivers, scale, order, accepted, variables))
        await stack.enter_async_context(one_sender(location, receivers, scale, order, accepted, None))
        yield


@contextlib.asynccontextmanager
async def one_sender(location, receivers, scale, order, accepted, variables):
    arguments = {
        "location": location,
        "urls": {customer: f"{receiver.url}/hooks/" for customer, receiver in receivers.items()},
        "interval_s": None if accepted is None else scale.interval_s,
        "peer_options": scale.peer_options,
        "worker_options": scale.worker_options | {"order": order},
        "sizes": scale.sizes,
    }
    process = await asyncio.create_subprocess_exec(
        sys.executable, SENDER, json.dumps(arguments), stdout=asyncio.subprocess.PIPE, env=variables
    )

    has_begun = asyncio.Event()

    async def record_accepted():
        async for line in process.stdout:
            if line.endswith(b"\n"):
                customer, message_id = line.decode().split()
                accepted[customer].add(message_id)
                has_begun.set()

    recording = asyncio.create_task(record_accepted())
    try:
        if accepted is not None:
            await asyncio.wait_for(has_begun.wait(), SAFETY_S)
        yield
        assert process.returncode is None
    finally:
        with contextlib.suppress(ProcessLookupError):
            process.kill()
        await recording
        await process.wait()


async def wait_until_empty(queue):
    while (await queue.get_stats()).pending:  # another process empties it
        await asyncio.sleep(0.2)


@pytest.mark.sampled(3)
@pytest.mark.parametrize(
    ("scale", "order"),
    [
        pytest.param(SHORT, "recipient", marks=pytest.mark.slow, id="short"),
        pytest.param(LARGE, "recipient", marks=pytest.mark.slow, id="large"),
        pytest.param(LARGE, "none", marks=pytest.mark.slow, id="large unordered"),
        pytest.param(MIXED, "recipient", marks=pytest.mark.released, id="beside the release"),
        pytest.param(MIXED, "none", marks=pytest.mark.released, id="beside the release unordered"),
        pytest.param(THREE_MINUTES, "recipient", marks=pytest.mark.soak, id="three minutes"),
        pytest.param(THREE_MINUTES, "none", marks=pytest.mark.soak, id="three minutes unordered"),
    ],
)
async def test_every_accepted_message_arrives_or_is_a_dead_letter(store, scale, order):
    location, disk = store
    accepted = defaultdict(set)
    async with contextlib.AsyncExitStack() as stack:
        queue = await stack.enter_async_context(PersistentOfflineQueue(location))
        receivers = {name: await stack.enter_async_context(Receiver(handler)) for name, handler in HANDLERS.items()}

        await receivers["refusing"].stop()
        for _ in range(scale.kills):
            async with sender(location, receivers, scale, order, accepted):
                for change in (receivers["restarting"].stop, receivers["restarting"].start):
                    await asyncio.sleep(scale.life_s / 3)
                    await change()
                if disk:  # each sender dies with a full disk
                    await asyncio.to_thread(disk.fill)  # takes seconds, in which the receivers must respond
                await asyncio.sleep(scale.life_s / 3)
            if disk:
                disk.free()
        assert bool(accepted.pop("rejected", None)) == bool(disk)
        assert receivers["healthy"].accepted
        assert all(receiver.requests for name, receiver in receivers.items() if name != "refusing")

        await receivers["refusing"].start()
        for name in HANDLERS.keys() - {"odd-body"}:
            receivers[name].handler = accept
        async with sender(location, receivers, scale, order):
            await asyncio.wait_for(wait_until_empty(queue), DRAIN_S)

        dead = {message.message_id for message in await queue.dead_letters(limit=10**6)}
        for name, receiver in receivers.items():
            assert accepted[name] <= set(receiver.accepted) | dead, name
            for body in (request.body for request in receiver.requests if request.method == "POST"):
                intact = webhook_sender.order(name, json.loads(body)["size"])
                assert body == json.dumps(intact, ensure_ascii=False).encode(), name
            if name not in MAY_USE_ATTEMPTS:
                assert not accepted[name] & dead, name
                errors = {each["error_message"] for key in accepted[name] for each in await queue.attempts(key)}
                assert errors <= {WORKER_DIED}, name
    print(f"{sum(map(len, accepted.values()))} messages were accepted, and {len(dead)} are dead letters")
