"""The drop-in for v1.2's bandwidth_adaptation, in virtual time."""

from __future__ import annotations

import asyncio
import functools
import itertools

import pytest
import virtual_time

from peercore.services.bandwidth_adaptation import (
    BandwidthAdaptationManager,
    MessagePrioritizer,
    PriorityLevel,
    create_bandwidth_manager,
)


def in_virtual_time(test):
    @functools.wraps(test)
    def run(**arguments):
        virtual_time.run(lambda _: test(**arguments))

    return run


def state(manager):
    status = manager.get_status()
    return status["congestion_level"], status["bandwidth_limit_bps"]


async def test_the_status_begins_with_the_keys_of_v1_2():
    assert list((await create_bandwidth_manager()).get_status().items())[:7] == [
        ("congestion_level", "none"),
        ("compression_enabled", False),
        ("drop_low_priority", False),
        ("bandwidth_limit_bps", 1000000),
        ("target_bandwidth_bps", 1000000),
        ("queue_sizes", {"CRITICAL": 0, "HIGH": 0, "NORMAL": 0, "LOW": 0, "BACKGROUND": 0}),
        ("metrics_history_count", 0),
    ]
    types = ("task_urgent", "discovery", "chat", "gossip", "file_transfer")
    assert list(map(MessagePrioritizer.get_priority_for_message_type, types)) == list(PriorityLevel)


@pytest.mark.parametrize(("options", "sent"), [({}, 4), ({"compat": "v1.2"}, 9), ({"target_bandwidth_bps": 0}, 9)])
@in_virtual_time
async def test_measured_bytes_are_paced_to_the_target(options, sent):
    manager, got = BandwidthAdaptationManager(**{"target_bandwidth_bps": 8000} | options), []
    for message in (bytes(1000), "é" * 500, memoryview(bytes(1000)).cast("I")) * 3:
        assert await manager.send_message(message)
    await manager.start(got.append)
    await asyncio.sleep(3.5)
    assert (len(got), manager._metrics.bytes_sent) == (sent, 1000 * sent)


@in_virtual_time
async def test_critical_goes_next_and_the_others_by_weight():
    manager, got = BandwidthAdaptationManager(), []

    async def send(message):
        got.append(message)
        if len(got) == 3:
            await manager.send_message("C", 1)

    for priority in (PriorityLevel.NORMAL, PriorityLevel.BACKGROUND):
        for _ in range(25):
            await manager.send_message(priority.name[0], priority)
    await manager.start(send)
    await asyncio.sleep(1)
    runs = [(name, len(list(run))) for name, run in itertools.groupby(got)]
    assert runs == [("N", 3), ("C", 1), ("N", 17), ("B", 5), ("N", 5), ("B", 20)]


@in_virtual_time
async def test_latency_lowers_the_limit_which_recovers_step_by_step():
    manager, got, states = BandwidthAdaptationManager(1000), [], []
    await manager.record_latency(9000)
    await manager.start(got.append)
    await asyncio.sleep(5.1)
    assert not await manager.send_message("file", PriorityLevel.BACKGROUND)
    assert await manager.send_message("heartbeat", PriorityLevel.LOW)
    for _ in range(4):
        states.append(state(manager))
        await asyncio.sleep(5)
    assert states == [("severe", 300), ("moderate", 600), ("light", 800), ("none", 1000)]
    assert got == ["heartbeat"]


@pytest.mark.parametrize(("compat", "limit"), [(None, 8000), ("v1.2", 2400)])
@in_virtual_time
async def test_mere_use_of_the_target_lowers_only_the_limit_of_v1_2(compat, limit):
    manager = BandwidthAdaptationManager(8000, compat=compat)
    for _ in range(100):
        await manager.send_message(None, payload_size=100)
    await manager.start(lambda _: None)
    await asyncio.sleep(5.1)
    assert state(manager) == ("severe", limit)


@pytest.mark.parametrize("callback", [lambda _: False, lambda _: 1 / 0, lambda _: asyncio.sleep(60)])
@in_virtual_time
async def test_a_failing_or_slow_callback_is_congestion(callback):
    manager = BandwidthAdaptationManager(1000)
    for _ in range(3):
        await manager.send_message("x")
    await manager.start(callback)
    await asyncio.sleep(5.1)
    assert state(manager) == ("severe", 300)
    assert manager._metrics_history[0].messages_sent == 0


@in_virtual_time
async def test_stop_awaits_the_call_under_way_and_keeps_the_rest():
    manager, got = BandwidthAdaptationManager(), []

    async def slow(message):
        await asyncio.sleep(1)
        got.append(message)

    await manager.stop()
    for number in range(3):
        await manager.send_message(number)
    await manager.start(pytest.fail)
    await manager.start(slow)
    await asyncio.sleep(0.5)
    await manager.stop()
    assert got == [0]
    assert asyncio.all_tasks() == {asyncio.current_task()}
    await manager.start(lambda message: got.append(message) or manager.stop())
    await asyncio.sleep(60)
    assert got == [0, 1]


@in_virtual_time
async def test_only_a_deadline_or_a_full_queue_loses_a_message():
    manager, got = BandwidthAdaptationManager(max_queue_size=2), []
    assert await manager.send_message("old")
    assert await manager.send_message("late", deadline=1)
    assert not await manager.send_message("third")
    with pytest.raises(ValueError, match="6"):
        await manager.send_message("x", 6)
    await asyncio.sleep(3600)
    await manager.start(got.append)
    await asyncio.sleep(1)
    assert (got, manager.get_status()["messages_expired"]) == (["old"], 1)


@in_virtual_time
async def test_a_subclass_compresses_large_messages_under_congestion():
    class Compressing(BandwidthAdaptationManager):
        async def _compress_message(self, message):
            return "packed"

        def _calculate_utilization(self):
            return 0.7

    manager, got = Compressing(), []
    await manager._analyze_and_adapt()
    await manager.send_message("large", payload_size=1025)
    await manager.send_message("small")
    await manager.start(got.append)
    await asyncio.sleep(1)
    assert got == ["packed", "small"]
