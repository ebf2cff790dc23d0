"""Plain misuse of a node's methods ends with an error that says what is wrong."""

from __future__ import annotations

import pytest
from node_pairs import identity, pair

from peercore import Node


@pytest.mark.parametrize("method", ["send", "send_many", "post", "request"])
async def test_names_are_text(method):
    async with pair() as (left, right):

        async def call(*arguments):
            await getattr(left, method)(*arguments)

        with pytest.raises(TypeError, match=r"^peer_id must be a str, not int$"):
            await call(7, "note", [1])
        with pytest.raises(TypeError, match=r"^message_type must be a str, not NoneType$"):
            await call(right.peer_id, None, [1])


async def test_addresses_and_types_of_handlers_are_text():
    node = Node(identity(1))
    with pytest.raises(TypeError, match=r"^peer_id must be a str, not bytes$"):
        node.add_peer(b"x", "tcp://127.0.0.1:1")
    with pytest.raises(TypeError, match=r"^address must be a str, not tuple$"):
        node.add_peer("x", ("127.0.0.1", 1))
    with pytest.raises(TypeError, match=r"^message_type must be a str, not function$"):

        @node.on
        def handler(_):
            """Whoever forgets the type."""

    with pytest.raises(TypeError, match=r"^address must be a str, not int$"):
        await node.dial(7400)


async def test_a_request_may_have_any_time():
    async with pair() as (left, right):
        right.on("echo", lambda message: message.payload)
        assert await left.request(right.peer_id, "echo", 1, timeout=None) == 1
        with pytest.raises(TypeError, match="must be a string or a real number"):
            await left.request(right.peer_id, "echo", 1, timeout=[5])
        with pytest.raises(ValueError, match="above zero"):
            await left.request(right.peer_id, "echo", 1, timeout=0)


@pytest.mark.parametrize("name", ["send", "request"])
async def test_the_native_calls_do_what_their_definitions_do(name):
    async def outcome(method, *arguments, **options):
        try:
            return await method(left, *arguments, **options)
        except Exception as error:
            return type(error), str(error)

    native = getattr(Node, name)
    async with pair() as (left, right):
        right.on("*", lambda message: [message.type, message.payload])
        peer = right.peer_id
        calls = [((peer, kind, 1), {}) for kind in ("plain", "", "é", "x" * 256, 7)]
        calls += [((peer, "t"), {}), ((peer, "t", object()), {}), (("0" * 64, "t"), {}), ((None, "t"), {})]
        calls += [((peer, "t"), {"priority": priority}) for priority in ("urgent", "soon")]
        calls += [((peer, "t"), {"timeout": timeout}) for timeout in (None, 30, 30.5, "30", 0, -1.0, 10**400)]
        for arguments, options in calls:
            defined = await outcome(native.__wrapped_function__, *arguments, **options)
            assert await outcome(native, *arguments, **options) == defined
