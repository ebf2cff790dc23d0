"""Plain misuse of a node's methods ends with an error that says what is wrong."""

from __future__ import annotations

import re
from datetime import timedelta
from pathlib import Path

import pytest
from node_pairs import identity, pair
from waiting import until

from peercore import Node
from peercore.node.errors import UnknownPeer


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
        with pytest.raises(TypeError, match=r"timeout must be a number, not \[5\]"):
            await left.request(right.peer_id, "echo", 1, timeout=[5])
        with pytest.raises(ValueError, match="above zero"):
            await left.request(right.peer_id, "echo", 1, timeout=0)


async def test_the_native_request_does_what_its_definition_does():
    async def outcome(method, *arguments, **options):
        try:
            return await method(left, *arguments, **options)
        except Exception as error:
            return type(error), str(error)

    native = Node.request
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


@pytest.mark.parametrize(
    ("spell", "cause"),
    [
        (str.upper, "in upper case"),
        ("{}\n".format, "a blank or a line break"),
        (" {}".format, "a blank or a line break"),
        (lambda peer_id: peer_id[:16], "it has 16 digits"),
        ("0x{}".format, "character 2 is not a hexadecimal digit"),
    ],
)
async def test_a_misspelt_peer_id_is_refused_with_its_cause(spell, cause):
    async with pair() as (left, right):
        typed, address = spell(right.peer_id), right.addresses[0]
        told = f"(?s){re.escape(typed)}.*{cause}"
        for node in (left, Node(identity(3))):
            with pytest.raises(ValueError, match=told):
                node.add_peer(typed, address)
        with pytest.raises(ValueError, match=told):
            await left.dial(address, typed)
        with pytest.raises(UnknownPeer, match=told):
            await left.send(typed, "note")


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("listen", 7400),
        ("listen", ("127.0.0.1", 7400)),
        ("connection_timeout", "10s"),
        ("max_idle_time", None),
        ("give_up_after", float("nan")),
        ("max_peers", -1),
        ("max_handlers", "many"),
        ("spin_us", 20_000),
        ("onion_relay", "false"),
        ("shared_memory", "no"),
    ],
)
def test_a_wrong_option_is_refused_with_its_name_and_value(name, value):
    with pytest.raises((TypeError, ValueError), match=f"^{name} must .* not {re.escape(repr(value))}$"):
        Node(identity(1), **{name: value})


async def test_what_comes_from_a_settings_file_is_read_as_meant():
    options = {"listen": " tcp://127.0.0.1:0\n", "give_up_after": "30", "max_queue_bytes": 1e6}
    async with pair(**options, max_idle_time=timedelta(minutes=5)) as (left, right):
        right.on("echo", lambda message: message.payload)
        left.add_peer(right.peer_id, f"{right.addresses[0]}\r\n")
        assert await left.request(right.peer_id, "echo", 1, timeout=timedelta(seconds=30)) == 1
        assert await left.broadcast_message("echo", 1, exclude_peers=right.peer_id) == {}


async def test_a_peer_is_followed_to_its_new_address_while_the_old_one_still_answers():
    async with pair() as (left, old), Node(identity(2)) as new:
        old.on("who", lambda _: "old")
        new.on("who", lambda _: "new")
        assert await left.request(old.peer_id, "who") == "old"
        left.add_peer(new.peer_id, new.addresses[0])
        await until(lambda: new.links and not old.links)
        assert await left.request(new.peer_id, "who") == "new"


async def test_a_dial_that_is_under_way_does_not_bring_the_old_address_back():
    async with pair() as (left, old), Node(identity(2)) as new:
        left.post(old.peer_id, "note", 1)
        left.add_peer(new.peer_id, new.addresses[0])
        await until(lambda: new.links and not old.links and not left.get_stats()["handshakes"])
        assert left.peers[new.peer_id] == new.addresses[0]


@pytest.mark.parametrize(("dials", "listens"), [(True, True), (False, True), (True, False)])
@pytest.mark.linux_only("A link over shared memory")
async def test_either_node_can_switch_shared_memory_off(dials, listens):
    async with Node(identity(1), None, shared_memory=dials) as left, Node(identity(2), shared_memory=listens) as right:
        await left.dial(right.addresses[0])
        port = int(right.addresses[0].rpartition(":")[2])
        established = f":{port:04X} 01 "  # as the remote port, followed by the state
        assert (established in Path("/proc/net/tcp").read_text()) != (dials and listens)  # noqa: ASYNC240
