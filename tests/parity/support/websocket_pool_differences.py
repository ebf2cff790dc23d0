"""Where the native connection pool differs from v1.2 over WebSockets on purpose: what each gives, and why.

See connection_pool_differences.py, which has those over HTTP.
"""

from __future__ import annotations

import asyncio
from typing import Any

from connection_pool_sides import Side, Socket, outcome
from difference import Difference


async def _pings(side: Side) -> Any:
    pool, socket = side.sockets("p", heartbeat_interval=0.02), Socket()
    await pool.accept_connection("p", socket)
    await asyncio.sleep(0.1)
    return {message["type"] for message in socket.sent}


async def _above_the_rate(side: Side) -> Any:
    pool = side.sockets("p")
    await pool.accept_connection("p", Socket())
    for number in range(120):
        await pool.send_message("p", {"n": number})
    found = await outcome(pool.send_message("p", {"n": 120}))
    return "ImportError" if found == "ModuleNotFoundError" else found


async def _unsent(side: Side) -> Any:
    pool, socket = side.sockets("p"), Socket()
    for number in range(3):
        await pool.send_message("p", {"n": number})
    await pool.accept_connection("p", Socket(failing=("send_json",)))
    await pool.send_message("p", {"n": 3})
    await pool.accept_connection("p", socket)
    await asyncio.sleep(0.01)
    return [[message["n"] for message in each] for each in (socket.sent, pool._message_queues["p"])]


async def _unknown_ids(side: Side) -> Any:
    pool = side.sockets()
    await pool.send_message("stranger", {"n": 1})
    return [message["n"] for message in pool._message_queues.get("stranger", ())]


async def _recovered(side: Side) -> Any:
    pool = side.sockets("p", failure_threshold=1, recovery_timeout=0.02)
    await pool._circuit_breakers["p"].record_failure()
    await asyncio.sleep(0.05)
    return [await pool.accept_connection("p", Socket()) for _ in range(6)]


async def _old_heartbeats(side: Side) -> Any:
    pool = side.sockets("p")
    await pool.accept_connection("p", Socket())
    await asyncio.sleep(0)
    first = pool._heartbeat_tasks["p"]
    await pool.accept_connection("p", Socket())
    await asyncio.sleep(0.01)
    ended = first.done()
    first.cancel()
    return ended


async def _failed_replacement(side: Side) -> Any:
    pool, first = side.sockets("p"), Socket()
    await pool.accept_connection("p", first)
    await outcome(pool.accept_connection("p", Socket(failing=("accept",))))
    return first.calls, pool.is_connected("p")


async def _slow_neighbour(side: Side) -> Any:
    pool, gate = side.sockets("slow", "quick"), asyncio.Event()

    class Slow(Socket):
        async def accept(self) -> None:
            await gate.wait()

    slow = asyncio.create_task(pool.accept_connection("slow", Slow()))
    await asyncio.sleep(0)
    found = await outcome(asyncio.wait_for(pool.accept_connection("quick", Socket()), 0.1))
    gate.set()
    await slow
    return found


async def _dead_socket(side: Side) -> Any:
    pool = side.sockets("p")
    await pool.accept_connection("p", Socket(failing=("send_json",)))
    await pool.send_message("p", {})
    return pool.is_connected("p")


async def _handler_error(side: Side) -> Any:
    async def handler(message: Any) -> None:
        raise LookupError(message["n"])

    pool = side.sockets()
    pool.register_peer("p", "ws://p", handler)
    await pool.accept_connection("p", Socket({"n": 1}))
    return await outcome(pool.receive_message("p"))


async def _broken_socket(side: Side) -> Any:
    pool = side.sockets("p")
    await pool.accept_connection("p", Socket(ConnectionResetError()))
    return await pool.receive_message("p"), pool.is_connected("p")


async def _rate_of_a_peer(side: Side) -> Any:
    try:
        return side.sockets().register_peer("p", "ws://p", max_messages_per_minute=5).max_messages_per_minute
    except TypeError:
        return "TypeError"


async def _cancelled_send(side: Side) -> Any:
    class Cancelled(Socket):
        async def send_json(self, data: Any, mode: str = "text") -> None:
            raise asyncio.CancelledError

    pool = side.sockets("p")
    await pool.accept_connection("p", Cancelled())
    try:
        return type((await pool.broadcast({}))["p"]).__name__
    except asyncio.CancelledError:
        return "raised"


async def _offline_messages_and_the_rate(side: Side) -> Any:
    pool, socket = side.sockets("p"), Socket()
    for number in range(120):
        await pool.send_message("p", {"n": number})
    await pool.accept_connection("p", socket)
    found = await outcome(pool.send_message("p", {"n": 120}))
    return "ImportError" if found == "ModuleNotFoundError" else found


async def _configs_after_stop(side: Side) -> Any:
    pool = side.sockets("p")
    await pool.stop()
    return len(pool._configs)


DIFFERENCES = [
    Difference(
        "pings", "sent; v1.2's heartbeat ends at the first", _pings, v1_2=set(), native={"ping"}, compat={"ping"}
    ),
    Difference(
        "more than 120 messages a minute",
        "a subclass of the documented exception, which v1.2 cannot import",
        _above_the_rate,
        v1_2="ImportError",
        native="PeerRateLimitExceeded",
        compat="PeerRateLimitExceeded",
    ),
    Difference(
        "messages that could not be sent",
        "not kept; v1.2 keeps them, but never sends them",
        _unsent,
        v1_2=[[], [0, 1, 2, 3]],
        native=[[], []],
        compat=[[], [0, 1, 2, 3]],
    ),
    Difference(
        "messages to ids nobody registered",
        "not kept",
        _unknown_ids,
        v1_2=[1],
        native=[],
        compat=[1],
    ),
    Difference(
        "sockets after the breaker recovered",
        "accepted; v1.2 keeps every slot and refuses from the third on",
        _recovered,
        v1_2=[True, True, False, False, False, False],
        native=[True] * 6,
        compat=[True] * 6,
    ),
    Difference(
        "heartbeat of a replaced socket",
        "ends with it",
        _old_heartbeats,
        v1_2=False,
        native=True,
        compat=True,
    ),
    Difference(
        "accept() that fails on replacement",
        "the old socket stays; v1.2 has closed it by then",
        _failed_replacement,
        v1_2=(["accept", "close"], True),
        native=(["accept"], True),
        compat=(["accept"], True),
    ),
    Difference(
        "accept() of another peer that is slow",
        "nobody waits for it",
        _slow_neighbour,
        v1_2="TimeoutError",
        native=True,
        compat=True,
    ),
    Difference(
        "socket that cannot send",
        "disconnected",
        _dead_socket,
        v1_2=True,
        native=False,
        compat=False,
    ),
    Difference(
        "handler that raises",
        "the caller hears of it",
        _handler_error,
        v1_2=None,
        native="LookupError",
        compat="LookupError",
    ),
    Difference(
        "socket that cannot receive",
        "disconnected; in v1.2 a loop of receives spins",
        _broken_socket,
        v1_2=(None, True),
        native=(None, False),
        compat=(None, False),
    ),
    Difference(
        "max_messages_per_minute of register_peer",
        "honoured",
        _rate_of_a_peer,
        v1_2=120,
        native=5,
        compat=5,
    ),
    Difference(
        "send cancelled in a broadcast",
        "passed on; in v1.2 the exception is the result",
        _cancelled_send,
        v1_2="CancelledError",
        native="raised",
        compat="raised",
    ),
    Difference(
        "messages to an offline peer, and the rate",
        "only what is sent counts",
        _offline_messages_and_the_rate,
        v1_2="ImportError",
        native=True,
        compat=True,
    ),
    Difference("settings after stop()", "forgotten", _configs_after_stop, v1_2=1, native=0, compat=0),
]
