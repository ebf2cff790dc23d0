"""The streams under sessions, and what a peer may send in place of the protocol."""

import asyncio
import random

import pytest
from agent_mesh import Probe, damaged

from peercore import Identity, Node, cbor
from peercore.agents import rpc
from peercore.agents.stream import CANCEL, CREDIT, MESSAGE, Stream, StreamClosed


async def test_a_sender_waits_for_its_reader_and_a_cancelled_send_sends_nothing():
    near, far = Stream.pair()
    await near.send(large := bytes(2 << 20))
    blocked = asyncio.create_task(near.send(b"cancelled"))
    await asyncio.sleep(0)
    assert blocked.cancel()
    last = asyncio.create_task(near.send(b""))
    assert await far.receive() == large
    await last
    near.close("done")
    assert await far.receive() == b""
    with pytest.raises(StreamClosed, match="done"):
        await far.receive()


@pytest.mark.parametrize(
    "frames",
    [[(MESSAGE, b"")] * 5000, [(MESSAGE, bytes(17 << 20))], [(CREDIT, 1)], [(MESSAGE, "text")], [(CANCEL, None)]],
    ids=["window", "size", "credit", "type", "kind"],
)
async def test_frames_beyond_the_rules_end_the_stream(frames):
    stream = Stream(1)
    for sequence, frame in enumerate(frames, 1):
        stream.on_frame(sequence, *frame)
    with pytest.raises(StreamClosed):
        await stream.send(b"")


async def test_frames_of_a_later_release_are_skipped():
    stream = Stream(1)
    for frame in (1, 99, None), (0, 98, None), (2, MESSAGE, b"next"):
        stream.on_frame(*frame)
    assert await stream.receive() == b"next"
    assert stream.can_send()


async def test_messages_of_all_sizes_keep_their_order_on_a_link_with_little_room(start_node):
    far = await start_node(agents={"a": Probe()}, max_queue_bytes=1 << 20)
    session = await (await start_node(far, max_queue_bytes=1 << 20))._open_session(f"{far.node_id}:a")
    sizes = [5 << 20, 1, 100_000, 0]
    for number, size in enumerate(sizes):
        await session.send(rpc.encode({"id": number, "method": "echo", "params": ["x" * size]}))
    assert [len(rpc.decode(await session.receive())["result"]["params"][0]) for _ in sizes] == sizes
    for noise, code in (
        (b"\xff", -32700),
        (b"[" * 100_000, -32700),
        (b"[]", -32600),
        (b'{"id":{},"method":""}', -32600),
    ):
        await session.send(noise)
        assert rpc.decode(await session.receive())["error"]["code"] == code


async def test_malformed_messages_fail_no_handler(start_node):
    far, choose = await start_node(agents={"a": Probe()}, allow=lambda _: True), random.Random(1)
    async with Node(Identity.create(), None) as near:
        await near.dial(far.address)
        token = rpc.unpack(await near.request(far.node_id, rpc.HELLO, [rpc.VERSION, bytes(8), None]), "")
        values = [token, token, 0, 1, 4, True, 0.0, None, "a", b"", bytes(8), b"{}", [], {}, [[b"x", 0.0]], [b"", b""]]
        types = [rpc.HELLO, rpc.CHECK, rpc.CALL, rpc.OPEN, rpc.UP, rpc.DOWN]
        for _ in range(3000):
            payload = choose.choices(values, k=choose.randrange(6)) or choose.choice(values)
            await near.request(far.node_id, choose.choice(types), payload)
            near.post(far.node_id, choose.choice([rpc.UP, rpc.DOWN]), cbor.encode(payload))
    assert far.node.get_stats()["handlers_failed"] == 0


@pytest.mark.parametrize("seed", range(5))
async def test_a_session_outlives_damaged_messages(start_node, seed):
    node, choose = await start_node(agents={"a": Probe()}), random.Random(seed)
    session = await node._open_session("a")
    samples = [
        {"jsonrpc": "2.0", "id": 1, "method": "echo", "params": {"a": 1}},
        {"jsonrpc": "2.0", "id": 1, "result": {}},
        {"jsonrpc": "2.0", "method": "notifications/cancelled", "params": {"requestId": 1}},
    ]
    for _ in range(300):
        await session.send(damaged(choose.choice(samples), choose))
        await session.send(b'{"id": "next", "method": "echo"}')
        while (response := rpc.decode(await session.receive()))["id"] != "next":
            assert ("result" in response) != ("error" in response)
        assert "result" in response


@pytest.mark.integration
@pytest.mark.parametrize("seed", range(5))
def test_only_a_refusal_among_damaged_responses_says_that_the_call_has_not_run(seed):
    choose, error = random.Random(seed), {"code": 1, "message": "m", "data": {"may_have_run": False}}
    for _ in range(2000):
        status, body = choose.choice([rpc.ERROR, rpc.REFUSED, rpc.STALE, 99, "2", None]), damaged(error, choose)
        response = choose.choice(
            [[status, body]] * 5 + [[status, choose.choice([None, 1, "{}", [], {1: 1}])], [status], body]
        )
        with pytest.raises(rpc.RpcError) as raised:
            rpc.unpack(response, "far")
        if isinstance(data := raised.value.data, dict) and data.get("may_have_run") is False:
            assert response[0] == rpc.REFUSED


@pytest.mark.integration
def test_the_limit_counts_text_as_utf8():
    text = "é" * (7 << 20)
    assert rpc.decode(rpc.encode([text])) == [text]
