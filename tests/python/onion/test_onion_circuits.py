"""Circuits over onion relays, between nodes of this process."""

from __future__ import annotations

import asyncio
import contextlib
import math
from collections.abc import AsyncIterator
from typing import Any

import pytest
from node_pairs import identity
from onion_nodes import introduce, network
from waiting import until

from benchmarks.servers import reusable_address
from peercore import Node
from peercore.node.errors import MessageTooLarge, NodeClosed, RequestFailed, TooFewRelays, Unconfirmed, UnknownPeer
from peercore.onion import circuit as circuit_module
from peercore.onion.circuit import CELL
from peercore.onion.circuits import OPENING


@pytest.fixture
def hasty(monkeypatch: pytest.MonkeyPatch) -> None:
    """Circuits that notice soon when they are broken."""
    monkeypatch.setattr(circuit_module, "_PING_AFTER_S", 0.1)
    monkeypatch.setattr(circuit_module, "_LOST_AFTER_S", 0.5)


def carriers(nodes: list[Node]) -> list[Node]:
    """The nodes over which circuits lead."""
    return [node for node in nodes if node.get_stats()["circuits_carried"]]


@pytest.mark.integration
@pytest.mark.parametrize("hops", range(1, 6))
async def test_messages_and_answers_cross_any_number_of_relays(hops: int) -> None:
    async with network(7) as nodes:
        got: list[Any] = []
        nodes[6].on("note", got.append)
        nodes[6].on("echo", lambda message: message.payload)
        async with nodes[0].onion.open_circuit(nodes[6].peer_id, hops=hops) as circuit:
            assert all(await asyncio.gather(*(circuit.send("note", number) for number in range(200))))
            assert [message.payload for message in got] == list(range(200))
            assert got[0].anonymous
            assert got[0].sender == ""
            large = bytes(range(256)) * 2000
            assert await circuit.request("echo", large) == large
            assert len(carriers(nodes)) == hops
            assert sum(node.get_stats()["cells_carried"] for node in nodes) > hops * 1000
        await until(lambda: not carriers(nodes))  # they are told that it is over


async def test_messages_that_are_sent_together_share_cells() -> None:
    async with network(3) as nodes:
        got: list[Any] = []
        nodes[2].on("note", got.append)
        async with nodes[0].onion.open_circuit(nodes[2].peer_id, hops=1) as circuit:
            await circuit.send("note", -1)
            alone = sum(node.get_stats()["cells_carried"] for node in nodes)
            await asyncio.gather(*(circuit.send("note", number) for number in range(300)))
            together = sum(node.get_stats()["cells_carried"] for node in nodes) - alone
        assert [message.payload for message in got] == list(range(-1, 300))
        assert alone == 2  # it and its receipt wait for nobody
        assert together < 50


async def test_errors_are_those_of_other_messages() -> None:
    async with network(4) as nodes:
        nodes[3].on("fail", lambda _: 1 / 0)
        with pytest.raises(TooFewRelays):
            nodes[0].onion.open_circuit(nodes[3].peer_id, hops=5)
        with pytest.raises(UnknownPeer):
            nodes[0].onion.open_circuit("0" * 64)
        async with nodes[0].onion.open_circuit(nodes[3].peer_id, hops=2) as circuit:
            with pytest.raises(RequestFailed, match="ZeroDivisionError"):
                await circuit.request("fail")
            with pytest.raises(RequestFailed, match="no handler"):
                await circuit.request("other")
            with pytest.raises(MessageTooLarge):
                await circuit.send("note", bytes(3_000_000))
            with pytest.raises(TypeError):
                await circuit.send("note", object())

            late = asyncio.Event()
            nodes[3].on("late", lambda _: late.wait())
            with pytest.raises(Unconfirmed, match=r"within 0\.1 seconds"):
                await circuit.request("late", timeout=0.1)
            waiting = asyncio.ensure_future(circuit.request("late"))
            await asyncio.sleep(0.01)
        late.set()
        with pytest.raises(NodeClosed):
            await waiting
        with pytest.raises(NodeClosed):
            await circuit.send("note")


@pytest.mark.usefixtures("hasty")
async def test_waiting_for_room_counts_as_waiting(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(circuit_module, "_MAX_PENDING_BYTES", 1)
    async with network(3) as nodes:
        release = asyncio.Event()
        nodes[2].on("slow", lambda _: release.wait())
        async with nodes[0].onion.open_circuit(nodes[2].peer_id, hops=1) as circuit:
            first = asyncio.ensure_future(circuit.request("slow"))
            await until(lambda: circuit._pending)
            with pytest.raises(Unconfirmed, match="no room on the circuit"):
                await circuit.request("slow", timeout=0.05)
            second = asyncio.ensure_future(circuit.request("slow"))
            await asyncio.sleep(0)
            release.set()
            assert await asyncio.gather(first, second, circuit.request("slow")) == [True] * 3
            release.clear()
            rest = [asyncio.ensure_future(circuit.request("slow")) for _ in range(5)]
            await asyncio.sleep(0.01)
        assert all(isinstance(each, NodeClosed) for each in await asyncio.gather(*rest, return_exceptions=True))
        release.set()  # or the node's end would wait for the handler


async def test_all_who_wait_for_room_are_told_that_the_circuit_is_closed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(circuit_module, "_MAX_PENDING_BYTES", 1)
    async with network(3) as nodes:
        nodes[2].on("never", lambda _: asyncio.sleep(60))
        circuit = nodes[0].onion.open_circuit(nodes[2].peer_id, hops=1)
        waiting = [asyncio.ensure_future(circuit.request("never")) for _ in range(3)]
        await asyncio.sleep(0.1)
        circuit.close()
        waiting += [asyncio.ensure_future(circuit.request("never")) for _ in range(3)]
        ends = await asyncio.wait_for(asyncio.gather(*waiting, return_exceptions=True), 10)
        assert [type(end) for end in ends] == [NodeClosed] * 6
        await nodes[2].stop(timeout=0)  # its handler would be waited for


def test_who_waited_for_room_when_the_loop_was_closed_is_in_nobodys_way(monkeypatch: pytest.MonkeyPatch) -> None:
    async def begin() -> list[asyncio.Future[Any]]:
        nodes = [Node(identity(number), onion_relay=True) for number in (1, 2, 3)]
        for each in nodes:
            await each.start()
        introduce(nodes)
        nodes[2].on("never", lambda _: asyncio.sleep(60))
        circuit = nodes[0].onion.open_circuit(nodes[2].peer_id, hops=1)
        kept.extend(nodes)
        waiting = [asyncio.ensure_future(circuit.request("never")) for _ in range(2)]
        await asyncio.sleep(0.1)
        return waiting

    async def go_on() -> None:
        for each in kept:
            await each.start()
            await each.stop()

    kept: list[Node] = []
    monkeypatch.setattr(circuit_module, "_MAX_PENDING_BYTES", 1)
    loop = asyncio.new_event_loop()
    waiting = loop.run_until_complete(begin())
    loop.close()
    asyncio.run(go_on())
    assert not any(request.done() for request in waiting)


@pytest.mark.usefixtures("hasty")
async def test_a_relay_that_dies_is_replaced_and_nothing_is_lost_or_doubled() -> None:
    async with network(7) as nodes:
        got: list[int] = []

        @nodes[6].on("count")
        async def count(message: Any) -> int:
            got.append(message.payload)
            await asyncio.sleep(0.001)
            return -int(message.payload)

        async with nodes[0].onion.open_circuit(nodes[6].peer_id, hops=2) as circuit:
            asked = [asyncio.ensure_future(circuit.request("count", number)) for number in range(300)]
            await until(lambda: got)
            await carriers(nodes)[0].stop(0)
            assert await asyncio.gather(*asked) == [-number for number in range(300)]
            assert sorted(got) == list(range(300))
            assert nodes[0].onion.get_stats()["circuits_opened"] > 1


async def test_a_cell_that_a_relay_spoils_breaks_the_circuit_and_not_the_message() -> None:
    async with network(4) as nodes:
        got: list[Any] = []
        nodes[3].on("note", got.append)
        async with nodes[0].onion.open_circuit(nodes[3].peer_id, hops=2) as circuit:
            assert await circuit.send("note", 0)
            line = circuit._line
            assert line is not None
            forged = line.id.to_bytes(8, "big") + bytes(1016)
            assert nodes[0].onion._protocol.send_nowait(line.neighbour, CELL, forged)  # ahead of the next message
            for number in range(1, 5):
                assert await circuit.send("note", number)
        assert [message.payload for message in got] == list(range(5))
        assert nodes[0].onion.get_stats()["circuits_opened"] == 2
        assert nodes[3].onion.get_stats()["circuits_broken"] == 1


@pytest.mark.usefixtures("hasty")
async def test_a_circuit_that_was_idle_for_long_is_forgotten_and_begun_anew() -> None:
    async with network(4) as nodes:
        nodes[3].on("echo", lambda message: message.payload)
        async with nodes[0].onion.open_circuit(nodes[3].peer_id, hops=1) as circuit:
            assert await circuit.request("echo", 1) == 1
            for node in nodes:
                carrier = node.onion._circuits.carrier
                before = carrier.circuits
                carrier.drop_idle(1000)
                assert carrier.circuits == before
                carrier.drop_idle(-1)
            assert not carriers(nodes)
            assert await circuit.request("echo", 2) == 2
            assert nodes[0].onion.get_stats()["circuits_opened"] == 2


async def test_more_than_may_wait_takes_its_time() -> None:
    async with network(3) as nodes:
        sizes: list[int] = []
        nodes[2].on("note", lambda message: sizes.append(len(message.payload)))
        async with nodes[0].onion.open_circuit(nodes[2].peer_id, hops=1) as circuit:
            assert all(await asyncio.gather(*(circuit.send("note", bytes(2_000_000)) for _ in range(12))))
        assert sizes == [2_000_000] * 12
        assert nodes[0].onion.get_stats()["circuits_opened"] == 1


async def test_halves_of_messages_are_not_kept_without_end() -> None:
    async with network(2) as nodes:
        sender, target = nodes
        sender.add_peer(target.peer_id, target.addresses[0])
        path = [(bytes.fromhex(target.peer_id), *target.onion._codec.key, 0)]
        for number in range(20):
            circuit_id = (number + 1).to_bytes(8, "big")
            packet, stream = sender.onion._codec.open_circuit(path, b"session.", 2_000_000)
            stream.write(1, bytes(2_000_000))
            cells = stream.cut(number + 1)
            await sender.send(target.peer_id, OPENING, circuit_id + packet)
            await sender.send_many(target.peer_id, CELL, cells[:-1])
        stats = target.onion.get_stats()
        assert stats["circuits_accepted"] == 20
        assert 0 < stats["circuits_broken"] < 10  # 32 MB are kept


async def test_hostile_openings_and_cells_leave_nothing_behind() -> None:
    async with network(3) as nodes:
        heard: list[Any] = []
        nodes[0].add_peer(nodes[1].peer_id, nodes[1].addresses[0])
        nodes[0].onion._protocol.claim(
            CELL, lambda messages: heard.extend(message.payload for message in messages), together=True
        )
        packet = nodes[0].onion._codec.write([(bytes.fromhex(nodes[1].peer_id), *nodes[1].onion._codec.key, 0)], b"")
        for opening in (b"", b"12345678", b"12345678" + bytes(2048), b"12345678" + packet, "text", None, 7):
            await nodes[0].send(nodes[1].peer_id, OPENING, opening)
        for cell in (bytes(1024), b"87654321" * 128, b"12345678", b"", b"x", "text", None):
            await nodes[0].send(nodes[1].peer_id, CELL, cell)
        await until(lambda: len(heard) == 9)  # one for each that has to know that there is no such circuit
        assert set(heard) == {bytes(8), b"12345678", b"87654321"}
        assert not carriers(nodes)


async def test_only_relays_have_circuits_over_them() -> None:
    async with network(2) as nodes:
        nodes[1].onion._circuits._is_relay = False
        first = nodes[1].onion._codec
        path = [
            (bytes.fromhex(nodes[1].peer_id), *first.key, 0),
            (bytes.fromhex(nodes[0].peer_id), *nodes[0].onion._codec.key, 0),
        ]
        heard: list[Any] = []
        nodes[0].add_peer(nodes[1].peer_id, nodes[1].addresses[0])
        nodes[0].onion._protocol.claim(
            CELL, lambda messages: heard.extend(message.payload for message in messages), together=True
        )
        packet, _ = nodes[0].onion._codec.open_circuit(path, b"session.", 1000)
        await nodes[0].send(nodes[1].peer_id, OPENING, b"12345678" + packet)
        await until(lambda: heard == [b"12345678"])
        assert not carriers(nodes)


@pytest.mark.usefixtures("hasty")
async def test_a_peer_that_restarts_is_found_with_its_new_key() -> None:
    async with network(3) as nodes, Node(identity(9), reusable_address()) as before:
        introduce([*nodes, before])
        before.on("echo", lambda message: message.payload)
        async with nodes[0].onion.open_circuit(before.peer_id, hops=2) as circuit:
            assert await circuit.request("echo", 1) == 1
            at = before.addresses[0]
            await before.stop()
            async with Node(identity(9), listen=at) as after:
                introduce([*nodes, after])
                after.on("echo", lambda message: -message.payload)
                assert await circuit.request("echo", 2) == -2


@contextlib.asynccontextmanager
async def slow_way(address: str, bytes_per_s: int) -> AsyncIterator[str]:
    """Another address of a node, over a line that brings it so much."""
    host, port = address.removeprefix("tcp://").split(":")

    async def pump(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, rate: float) -> None:
        with contextlib.suppress(ConnectionError):
            while data := await reader.read(16_384):
                await asyncio.sleep(len(data) / rate)
                writer.write(data)
                await writer.drain()
        writer.close()

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        to_reader, to_writer = await asyncio.open_connection(host, int(port))
        await asyncio.gather(pump(reader, to_writer, bytes_per_s), pump(to_reader, writer, math.inf))

    server = await asyncio.start_server(serve, "127.0.0.1", 0, limit=16_384)
    yield f"tcp://127.0.0.1:{server.sockets[0].getsockname()[1]}"
    server.close()


@pytest.mark.usefixtures("hasty")
@pytest.mark.slow
async def test_a_large_message_may_take_its_time() -> None:
    async with network(3) as nodes:
        sender, relay, target = nodes
        target.on("size", lambda message: len(message.payload))
        async with slow_way(relay.addresses[0], 400_000) as address:
            sender.add_peer(relay.peer_id, address)
            async with sender.onion.open_circuit(target.peer_id, path=[relay.peer_id]) as circuit:
                assert await circuit.request("size", bytes(500_000)) == 500_000


async def test_the_end_of_a_node_ends_circuits_that_look_for_a_relay() -> None:
    async with network(2) as nodes, Node(identity(9)) as target:
        introduce([*nodes, target])
        circuit = nodes[0].onion.open_circuit(target.peer_id, hops=1)
        await nodes[1].stop()
        asked = asyncio.ensure_future(circuit.request("echo", 1, timeout=60))
        await until(lambda: circuit._line is None)
        await nodes[0].stop()
        with pytest.raises(NodeClosed):
            await asked


async def test_what_handlers_ask_over_a_circuit_is_answered_however_many_run() -> None:
    async with network(2) as nodes, Node(identity(9)) as target, Node(identity(10), max_handlers=4) as busy:
        introduce([*nodes, target, busy])
        nodes[0].add_peer(busy.peer_id, busy.addresses[0])
        target.on("size", lambda message: bytes(message.payload))
        async with busy.onion.open_circuit(target.peer_id, hops=1) as circuit:

            @busy.on("circuit")
            async def over_circuit(message: Any) -> int:
                return len(await circuit.request("size", message.payload))

            @busy.on("once")
            async def once(message: Any) -> int:
                answer = await busy.onion.request(target.peer_id, "size", message.payload, hops=1, max_answer=100_000)
                return len(answer)

            for way in ("circuit", "once"):
                asked = (nodes[0].request(busy.peer_id, way, 90_000) for _ in range(6))
                assert await asyncio.gather(*asked) == [90_000] * 6
