"""The stream protocol over a simulated broker, in virtual time."""

from __future__ import annotations

import asyncio
import itertools
import random
import statistics
from collections import Counter, defaultdict
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
import virtual_time

from peercore.transports.brokers import frames, multiplexer
from peercore.transports.brokers.channel import FIRST_WINDOW, MAX_WINDOW, WINDOW_BUDGET
from peercore.transports.brokers.multiplexer import Multiplexer

SAMPLES = Path(__file__).parents[2] / "data" / "brokers" / "frames_v1.hex"
DATA = random.Random(1).randbytes(1_000_000)


class End:
    """In the place of a Stream."""

    def __init__(self) -> None:
        self.received = bytearray()
        self.is_paused = self.has_ended = False

    def connection_made(self, channel: Any) -> None:
        self.channel = channel

    def data_received(self, data: bytes) -> None:
        self.received += data

    def pause_writing(self) -> None:
        self.is_paused = True

    def resume_writing(self) -> None:
        self.is_paused = False

    def connection_lost(self, error: Exception | None) -> None:
        self.has_ended = True


class Broker:
    """Delivers what `fault` makes of each message, after a millisecond."""

    def __init__(self) -> None:
        self.fault: Callable[[bytes], list[bytes]] = lambda message: [message]
        self.log: list[tuple[str, bytes]] = []
        self.subscribers: defaultdict[str, list[Multiplexer]] = defaultdict(list)
        self.accepted: list[Any] = []
        self.left, self.right = self.join("left"), self.join("right")
        self.right.accept = lambda stream, source: self.accepted.append(stream)
        self.subscribers["name"].append(self.right)

    def join(self, peer_id: str) -> Multiplexer:
        node = Multiplexer(peer_id, self.publish, Counter())
        self.subscribers[frames.inbox_subject(node.inbox)].append(node)
        return node

    def publish(self, subject: str, message: bytes) -> None:
        self.log.append((subject, message))
        delay = 0.001 + len(self.log) * 1e-9  # equal times would have no order
        for each, node in itertools.product(self.fault(message), self.subscribers[subject]):
            asyncio.get_running_loop().call_later(delay, node.on_message, each)

    async def connect(self) -> tuple[Any, Any]:
        return await self.left.dial("name", "right"), self.accepted[-1]


def simulate(scenario: Callable[[Broker], Any]) -> None:
    async def main(_: object) -> None:
        errors: list[object] = []
        asyncio.get_running_loop().set_exception_handler(lambda _, context: errors.append(context))
        await asyncio.wait_for(scenario(Broker()), 600)
        assert errors == []

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(multiplexer, "Stream", End)
        virtual_time.run(main)


async def exchange(near: End, far: End, data: bytes) -> None:
    """Send both ways, and check what arrives."""
    for end in (near, far):
        end.received.clear()
        end.channel.write(data)
    while min(len(near.received), len(far.received)) < len(data):
        await asyncio.sleep(0.01)
    assert near.received == far.received == data


@pytest.mark.parametrize("lost", range(16))
def test_any_one_message_may_be_lost_also_the_last(lost: int) -> None:
    async def scenario(broker: Broker) -> None:
        broker.fault = lambda message: [] if len(broker.log) == lost + 1 else [message]
        ends = await broker.connect()
        for size in (1, 100_000, 1):
            await exchange(*ends, DATA[:size])
        assert len(broker.log) > lost

    simulate(scenario)


@pytest.mark.parametrize("seed", range(8))
def test_bytes_arrive_in_order_through_loss_repetition_garbling_and_replay(seed: int) -> None:
    async def scenario(broker: Broker) -> None:
        def fault(message: bytes) -> list[bytes]:
            garbled = bytearray(message)
            garbled[chance.randrange(len(message))] ^= 1 << chance.randrange(8)
            faults = [], [message] * 2, [bytes(garbled)], [message[:-1]], [message, chance.choice(broker.log)[1]]
            return chance.choice(faults) if chance.random() < 0.3 else [message]

        chance, broker.fault = random.Random(seed), fault
        ends = await broker.connect()
        for size in (200, len(DATA), 1, 70_000):
            await exchange(*ends, DATA[:size])
        counts = broker.left.counts + broker.right.counts
        assert set(counts) == {"broker_foreign_messages", "broker_stale_messages", "broker_resends"}

    simulate(scenario)


@pytest.mark.parametrize("period", [3, 4, 5, 6, 10])
def test_periodic_loss_does_not_stall_a_stream(period: int) -> None:
    async def scenario(broker: Broker) -> None:
        broker.fault = lambda message: [message] if len(broker.log) % period else []
        await exchange(*await broker.connect(), DATA[:300_000])

    simulate(scenario)


@pytest.mark.parametrize("limit", [200, 1000, 40_000])
def test_a_size_limit_that_nobody_tells_is_found(limit: int) -> None:
    async def scenario(broker: Broker) -> None:
        broker.fault = lambda message: [message] if len(message) <= limit else []
        ends = await broker.connect()
        await exchange(*ends, DATA[:300_000])
        broker.log.clear()
        await exchange(*ends, DATA[:100_000])
        sizes = [len(message) for _, message in broker.log if len(message) > frames.OVERHEAD]
        assert limit // 3 < statistics.median(sizes) <= limit

    simulate(scenario)


def test_a_reader_that_pauses_stops_the_writer() -> None:
    async def scenario(broker: Broker) -> None:
        near, far = await broker.connect()
        far.channel.pause_reading()
        near.channel.write(DATA)
        await asyncio.sleep(30)
        assert (len(far.received), near.is_paused) == (FIRST_WINDOW, True)
        far.channel.resume_reading()
        near.channel.close()
        await asyncio.sleep(1)
        assert (far.received, near.is_paused, far.has_ended) == (DATA, False, True)
        assert broker.left.channels == broker.right.channels == {}

    simulate(scenario)


def test_a_frozen_broker_gets_a_bounded_amount_from_many_streams() -> None:
    async def scenario(broker: Broker) -> None:
        streams = [await broker.connect() for _ in range(32)]
        for ends in streams:
            await exchange(*ends, DATA[:MAX_WINDOW])
        broker.fault, broker.log = lambda message: [], []
        for near, _ in streams:
            near.channel.write(DATA)
        await asyncio.sleep(60)
        assert WINDOW_BUDGET / 2 < sum(len(message) for _, message in broker.log) < WINDOW_BUDGET * 1.1
        for near, _ in streams:
            near.channel.close()
        await asyncio.sleep(10)
        assert broker.left.channels == {}

    simulate(scenario)


def test_a_stream_ends_whose_other_end_is_gone() -> None:
    async def scenario(broker: Broker) -> None:
        near, far = await broker.connect()
        deliver, broker.fault = broker.fault, lambda message: []
        far.channel.abort()
        broker.fault = deliver
        near.channel.write(b"anybody?")
        await asyncio.sleep(0.01)
        assert near.has_ended

    simulate(scenario)


@pytest.mark.parametrize("successor", ["right", "another"])
def test_a_stream_ends_whose_listener_was_killed_and_started_anew(successor: str) -> None:
    async def scenario(broker: Broker) -> None:
        near, _ = await broker.connect()
        broker.subscribers[frames.inbox_subject(broker.right.inbox)].clear()
        broker.subscribers["name"] = [anew := broker.join(successor)]
        anew.accept = broker.right.accept
        near.channel.write(b"anybody?")
        await asyncio.sleep(2)
        assert near.has_ended == (successor == "right")

    simulate(scenario)


def test_a_replay_of_everything_everywhere_ends_no_stream() -> None:
    async def scenario(broker: Broker) -> None:
        old, ends = await broker.connect(), await broker.connect()
        for each in (old, ends):
            await exchange(*each, DATA[:100_000])
        old[0].channel.close()
        await asyncio.sleep(1)
        for (_, message), subject in itertools.product(list(broker.log), list(broker.subscribers)):
            broker.publish(subject, message)
        await exchange(*ends, DATA[:100_000])
        assert len(broker.left.channels) == len(broker.right.channels) == 1

    simulate(scenario)


def test_well_formed_nonsense_raises_nothing_and_spares_other_streams() -> None:
    async def scenario(broker: Broker) -> None:
        chance, spared = random.Random(2), await broker.connect()
        for _ in range(100):
            near, far = await broker.connect()
            far.channel.write(DATA[:50_000])
            for _ in range(30):
                numbers = [chance.choice([0, 1, 100, FIRST_WINDOW, 2**32 - 1]) for _ in range(3)]
                data = DATA[: chance.choice([0, 1, 20_000])]
                broker.right.on_message(
                    frames.encode(chance.randrange(9), broker.left.inbox, near.channel._id, *numbers, data)
                )
            near.channel.abort()
            await asyncio.sleep(0.01)
        await exchange(*spared, DATA)

    simulate(scenario)


def test_the_frames_of_version_1_are_read_and_written() -> None:
    for kind, line in enumerate(lines := SAMPLES.read_text().split()):
        frame = frames.Frame(kind, b"sender..", b"stream..", 1, 2, 3, b"data")
        assert frames.decode(bytes.fromhex(line)) == frame
        assert frames.encode(*frame).hex() == line
    assert len(lines) == frames.FIND + 1
