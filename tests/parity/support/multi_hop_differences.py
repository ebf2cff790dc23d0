"""Where the native multi-hop router differs from v1.2 on purpose: what each gives, and why.

Everything not listed here is the same on both sides; the parity tests hold the two to that.
"""

from __future__ import annotations

import asyncio
from typing import Any

from difference import Difference
from hop_nodes import collector
from multi_hop_sides import Side, incoming, outcome, settled


async def _hand_over(side: Side) -> Any:
    router = side.router("b", None, 1)
    router.add_route("d", "c", 2, ["c", "d"])
    await router.handle_incoming_message("a", incoming())
    await settled()
    statuses = [message.status.value for message in router._message_queue.values()]
    taken = await router.send_message("d", {}) is not None
    await router.stop()
    return statuses, taken


async def _duplicates_at_the_destination(side: Side) -> Any:
    router = side.plain("d")
    got = collector(router)
    for _ in range(3):
        await router.handle_incoming_message("a", incoming())
    return len(got)


async def _delivery_counted(side: Side) -> Any:
    router = side.plain("d")
    collector(router)
    await router.handle_incoming_message("a", incoming())
    return router.get_stats()["messages_delivered"]


async def _max_retries(side: Side) -> Any:
    router = side.plain("a")
    router.add_route("d", "d", 1, ["d"], True)
    message_id = await router.send_message("d", {})
    return router._message_queue[message_id].max_retries


async def _failed_send(side: Side) -> Any:
    side.away.add("d")
    router = side.router("a")
    router.add_route("d", "d", 1, ["d"], True)
    message_id = await router.send_message("d", {})
    await settled()
    status = router._message_queue[message_id].status.value
    await router.stop()
    return status


async def _back_to_the_sender(side: Side) -> Any:
    router = side.router("b")
    router.add_route("d", "a", 1, ["a", "d"])
    await router.handle_incoming_message("a", incoming())
    await settled()
    await router.stop()
    return [hop for hop, _ in side.sent]


async def _ttl_of_zero(side: Side) -> Any:
    router = side.plain("a")
    router.add_route("d", "d", 1, ["d"])
    await router.send_message("d", {}, 0)
    return [message.ttl for message in router._message_queue.values()]


async def _greedy_sender(side: Side) -> Any:
    router = side.router("b")
    side.away.add("c")
    router.add_route("d", "c", 1, ["c", "d"])
    await router.handle_incoming_message("a", incoming(ttl=10**6, max_hops=10**6))
    (message,) = router._message_queue.values()
    await settled()
    await router.stop()
    return message.ttl, message.max_hops


async def _others_in_a_full_queue(side: Side) -> Any:
    router = side.plain("b", None, 2)
    router.add_route("d", "c", 1, ["c", "d"])
    for number in range(5):
        await router.handle_incoming_message("a", incoming(f"m{number}"))
    return len(router._message_queue)


async def _no_id(side: Side) -> Any:
    router = side.plain("b")
    router.add_route("d", "c", 1, ["c", "d"])
    return await router.handle_incoming_message("a", incoming(None))


async def _malformed(side: Side) -> Any:
    router = side.plain("b")
    return [await outcome(router.handle_incoming_message("a", message)) for message in _MALFORMED]


_MALFORMED: list[Any] = [{"forward": "x"}, incoming(ttl="soon"), "text"]


async def _plain_handler(side: Side) -> Any:
    router, got = side.plain("d"), []
    router.register_handler("default", got.append)
    await router.handle_incoming_message("a", incoming())
    return len(got), router.get_stats()["messages_delivered"]


async def _worse_word_of_the_same_hop(side: Side) -> Any:
    router = side.plain("a")
    router.add_route("d", "c", 1, ["c"])
    router.add_route("d", "c", 5, ["c"])
    return router.get_route("d").metric


async def _started_twice(side: Side) -> Any:
    router = side.plain("a")
    before = asyncio.all_tasks()
    await router.start()
    session = getattr(router, "_session", None)
    await router.start()
    await router.stop()
    await settled()
    left = len(asyncio.all_tasks() - before)
    for task in asyncio.all_tasks() - before:
        task.cancel()
    if session is not None:
        await session.close()
    return left


DIFFERENCES = (
    Difference(
        "messages handed over",
        "they would use up the queue for an hour",
        _hand_over,
        (["forwarding"], False),
        ([], True),
        (["forwarding"], False),
    ),
    Difference("duplicates at their destination", "a message counts once", _duplicates_at_the_destination, 3, 1, 1),
    Difference("deliveries to handlers", "the counter's name promises it", _delivery_counted, 0, 1, 1),
    Difference(
        "a failed send",
        "v1.2 never looks at it again",
        _failed_send,
        "forwarding",
        "pending",
        "forwarding",
    ),
    Difference("max_retries of a message", "it is retried until it expires", _max_retries, 3, 2**31 - 1, 3),
    Difference("a route that leads back", "the sender would drop it", _back_to_the_sender, ["a"], [], []),
    Difference("ttl=0", "0 seconds are no hour", _ttl_of_zero, [3600], [], [3600]),
    Difference(
        "ttl and hops that others ask for",
        "nobody else decides how long we keep what",
        _greedy_sender,
        (10**6 - 1, 10**6),
        (3599, 10),
        (10**6 - 1, 10**6),
    ),
    Difference("messages of others in a full queue", "the limit is a limit", _others_in_a_full_queue, 5, 2, 2),
    Difference("a message without id", "the next one would be its duplicate", _no_id, True, False, False),
    Difference(
        "malformed messages",
        "the sender's fault is not the caller's",
        _malformed,
        ["AttributeError", "TypeError", "AttributeError"],
        [False] * 3,
        [False] * 3,
    ),
    Difference("plain handlers", "both kinds are natural", _plain_handler, (1, 0), (1, 1), (1, 1)),
    Difference(
        "a hop's worse word about a route",
        "the older one is not true any more",
        _worse_word_of_the_same_hop,
        1,
        5,
        1,
    ),
    Difference("start() twice", "the first tasks would run for ever", _started_twice, 2, 0, 0),
)
