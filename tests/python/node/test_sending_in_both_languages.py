"""`Node.post` and `Node.request` have the same outcomes in the core and in their Python bodies."""

from __future__ import annotations

from typing import Any

import pytest
from node_pairs import pair
from waiting import until

from peercore import Node

PAYLOADS = [None, 1, "text", b"bytes", {"list": [1.5, None]}, object()]
POSTS = [("echo", each) for each in PAYLOADS] + [("echo",), ("echo", 1, 2), (7, 1), ("", 1)]
REQUESTS = [("echo", each) for each in PAYLOADS] + [("echo",), ("fail", 1), (7, 1), ("", 1)]
KEYWORDS = [{}, {"timeout": None}, {"timeout": 0}, {"timeout": "soon"}, {"priority": "high"}, {"compress": False}]


async def outcomes(method: Any, calls: list[tuple[Any, ...]], keywords: dict[str, Any]) -> list[Any]:
    received = []

    def echo(message: Any) -> Any:
        received.append(message.payload)
        return message.payload

    found: list[Any] = []
    async with pair() as (left, right):
        right.on("echo", echo)
        right.on("fail", lambda _: 1 / 0)
        right._handlers.end_grace_period()  # in which a request without a handler would wait for one
        await left.dial(right.addresses[0])
        for peer_id in (right.peer_id, "not a peer id"):
            for call in calls:
                try:
                    found.append(await method(left, peer_id, *call, **keywords))
                except Exception as error:
                    found.append((type(error), str(error)))
        await left.send(right.peer_id, "echo", "last")
        await until(lambda: "last" in received)
    return [*found, received]


async def test_a_post_has_the_same_outcome() -> None:
    assert await outcomes(Node.post, POSTS, {}) == await outcomes(Node.post.__wrapped_function__, POSTS, {})


@pytest.mark.parametrize("keywords", KEYWORDS, ids=str)
async def test_a_request_has_the_same_outcome(keywords: dict[str, Any]) -> None:
    in_python = await outcomes(Node.request.__wrapped_function__, REQUESTS, keywords)
    assert await outcomes(Node.request, REQUESTS, keywords) == in_python
