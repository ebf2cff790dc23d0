"""Where the native in-memory queue differs from v1.2 on purpose: what each gives, and why.

Everything not listed here is the same on both sides; the parity tests hold the two to that. Each entry is a scenario
that runs in virtual time on the baseline, the native queue and the native one with ``compat="v1.2"``.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any

from difference import Difference
from message_queue_sides import Clock, Peer, Side, numbers
from virtual_time import EPOCH


async def fill(queue: Any, *target_ids: str) -> None:
    for number, target_id in enumerate(target_ids):
        await queue.enqueue(target_id, "m", {"n": number})


def outcome(action: Callable[[], Any]) -> Any:
    try:
        return action()
    except Exception as error:
        return type(error).__name__


async def _order_within_a_target(side: Side, clock: Clock) -> Any:
    queue, peer = side.queue(clock), Peer(False, clock=clock)
    await fill(queue, "t", "t", "t")
    await queue.start_retry_processor(peer)
    await asyncio.sleep(10)
    await queue.stop_retry_processor()
    return [number for _, number in peer.calls]


async def _slow_target(side: Side, clock: Clock) -> Any:
    queue, arrived = side.queue(clock), []

    async def send(target_id: str, message_type: str, payload: dict[str, Any]) -> bool:
        await asyncio.sleep(30 if target_id == "slow" else 0)
        arrived.append(target_id)
        return True

    await fill(queue, "slow", "quick")
    await queue._process_queue(send)
    return arrived


async def _stop_while_sending(side: Side, clock: Clock) -> Any:
    queue = side.queue(clock)

    async def hang(*_: Any) -> None:
        await asyncio.sleep(1000)

    await fill(queue, "t", "t", "u")
    await queue.start_retry_processor(hang)
    await asyncio.sleep(1)
    await queue.stop_retry_processor()
    return numbers(queue)


async def _enqueue_during_back_off(side: Side, clock: Clock) -> Any:
    queue, peer = side.queue(clock, backoff=side.backoff(initial_delay=20.0, jitter_percent=0.0)), Peer(False)
    arrived = []

    async def send(*arguments: Any) -> Any:
        arrived.append(round(clock() - EPOCH))
        return await peer(*arguments)

    await fill(queue, "broken")
    await queue.start_retry_processor(send)
    await asyncio.sleep(3)
    await fill(queue, "other")
    await asyncio.sleep(30)
    await queue.stop_retry_processor()
    return arrived


async def _plain_send_function(side: Side, clock: Clock) -> Any:
    queue = side.queue(send_in_thread=False) if side.name == "native" else side.queue()
    await fill(queue, "t")
    await queue._process_queue(lambda *_: True)
    return queue.get_stats()["sent"]


async def _failed_attempts(side: Side, clock: Clock) -> Any:
    queue = side.queue(clock)
    await fill(queue, "t")
    await queue._process_queue(Peer(False))
    return queue.get_stats()["failed"]


async def _jitter_above_the_cap(side: Side, clock: Clock) -> Any:
    return max(side.backoff().get_delay(9) for _ in range(500)) > 60.0


async def _huge_retry_count(side: Side, clock: Clock) -> Any:
    return outcome(lambda: side.backoff(jitter_percent=0.0).get_delay(2000))


async def _changed_payload(side: Side, clock: Clock) -> Any:
    queue, payload = side.queue(clock), {"n": 0}
    await queue.enqueue("t", "m", payload)
    payload["n"] = 1
    return numbers(queue)


async def _limit(side: Side, clock: Clock) -> Any:
    queue = side.queue(clock)
    if hasattr(queue, "max_queue_size") and queue.max_queue_size is not None:
        queue.max_queue_size = 1
    try:
        await fill(queue, "t", "t")
    except asyncio.QueueFull:
        return "QueueFull"
    return queue.get_queue_size()


async def _ended_processor(side: Side, clock: Clock) -> Any:
    queue, peer = side.queue(clock), Peer()
    await queue.start_retry_processor(peer)
    queue._retry_task.cancel()
    await asyncio.wait([queue._retry_task])
    await queue.start_retry_processor(peer)
    await fill(queue, "t")
    await asyncio.sleep(2)
    return len(peer.calls)


async def _cancelled_round(side: Side, clock: Clock) -> Any:
    queue = side.queue(clock)
    await fill(queue, "t", "u")
    try:
        await asyncio.wait_for(queue._process_queue(lambda *_: asyncio.sleep(60)), 1)
    except TimeoutError:
        return sorted(numbers(queue))


async def _pause_after_a_round(side: Side, clock: Clock) -> Any:
    queue, peer = side.queue(clock, backoff=side.backoff(initial_delay=0.2, jitter_percent=0.0)), Peer(False, False)
    times = []

    async def send(*arguments: Any) -> Any:
        times.append(round(clock() - EPOCH, 1))
        return await peer(*arguments)

    await fill(queue, "t")
    await queue.start_retry_processor(send)
    await asyncio.sleep(10)
    await queue.stop_retry_processor()
    return times


async def _alternate_names(side: Side, clock: Clock) -> Any:
    backoff = side.module.ExponentialBackoff
    return outcome(lambda: backoff(base_delay=1.0, max_delay=30.0, exponential_base=2.0).get_delay(2))


async def _private_alias(side: Side, clock: Clock) -> Any:
    return outcome(lambda: side.queue(clock)._max_retries)


DIFFERENCES = [
    Difference(
        "order within a target",
        "a message that failed holds back the later ones to its target; v1.2 sends those first",
        _order_within_a_target,
        v1_2=[0, 1, 2, 0],
        native=[0, 0, 1, 2],
        compat=[0, 1, 2, 0],
    ),
    Difference(
        "slow target",
        "targets do not wait for each other; compat sends one by one, as v1.2 does",
        _slow_target,
        v1_2=["slow", "quick"],
        native=["quick", "slow"],
        compat=["slow", "quick"],
    ),
    Difference(
        "stop while sending",
        "what is being sent goes back to its place; v1.2 loses everything taken for the round",
        _stop_while_sending,
        v1_2=[],
        native=[0, 1, 2],
        compat=[0, 1, 2],
    ),
    Difference(
        "cancelled round",
        "the same where `_process_queue` itself is cancelled",
        _cancelled_round,
        v1_2=[],
        native=[0, 1],
        compat=[0, 1],
    ),
    Difference(
        "enqueue during a back-off",
        "a new message wakes the processor; v1.2 sleeps on, here until second 40",
        _enqueue_during_back_off,
        v1_2=[0],
        native=[0, 3],
        compat=[0, 3],
    ),
    Difference(
        "short back-off",
        "a retry comes when it is due; v1.2 sleeps for a second at least",
        _pause_after_a_round,
        v1_2=[0.0, 1.0, 2.0],
        native=[0.0, 0.4, 1.2],
        compat=[0.0, 0.4, 1.2],
    ),
    Difference(
        "plain send function",
        "its answer counts; v1.2 awaits it, which raises",
        _plain_send_function,
        v1_2=0,
        native=1,
        compat=1,
    ),
    Difference(
        "failed attempts",
        "counted; v1.2 never does",
        _failed_attempts,
        v1_2=0,
        native=1,
        compat=1,
    ),
    Difference(
        "jitter above the cap",
        "the cap holds for what is waited in the end",
        _jitter_above_the_cap,
        v1_2=True,
        native=False,
        compat=True,
    ),
    Difference(
        "huge retry count",
        "the longest delay",
        _huge_retry_count,
        v1_2="OverflowError",
        native=60.0,
        compat=60.0,
    ),
    Difference(
        "changed payload",
        "the message keeps what was enqueued",
        _changed_payload,
        v1_2=[1],
        native=[0],
        compat=[0],
    ),
    Difference(
        "limit",
        "100,000 waiting messages unless set otherwise (here 1); v1.2 has none",
        _limit,
        v1_2=2,
        native="QueueFull",
        compat=2,
    ),
    Difference(
        "processor that has ended",
        "is replaced; v1.2 refuses to start another",
        _ended_processor,
        v1_2=0,
        native=1,
        compat=1,
    ),
    Difference(
        "alternate names of the back-off",
        "some callers use them",
        _alternate_names,
        v1_2="TypeError",
        native=4.0,
        compat=4.0,
    ),
    Difference(
        "_max_retries",
        "some callers use it",
        _private_alias,
        v1_2="AttributeError",
        native=3,
        compat=3,
    ),
]
