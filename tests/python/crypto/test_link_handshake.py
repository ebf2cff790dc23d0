"""The handshake of links and the records after it, against another implementation of Noise."""

import asyncio
import contextlib
from collections.abc import AsyncIterator

import pytest
from node_pairs import identity
from noise_peer import NoisePeer, read_example
from waiting import SAFETY_S, until

from peercore import Node, cbor
from peercore.base.url import parse_url
from peercore.node.errors import HandshakeError, WrongPeerError

SEED, STATIC = bytes(range(32)), bytes(range(32, 64))
HELLO, PING, TIMED_PONG, REKEY, DATA = b"\x01", b"\x02", b"\x0b", b"\x04", b"\x10"
END_FOR_A_VIOLATION = b"\x07\x04"
RECORD_BYTES = 16384


class Connection:
    """The other implementation's end of a connection with a node."""

    def __init__(self, peer: NoisePeer, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.peer, self.reader, self.writer = peer, reader, writer

    async def read(self) -> bytes:
        length = await asyncio.wait_for(self.reader.readexactly(2), SAFETY_S)
        return length + await self.reader.readexactly(int.from_bytes(length, "big"))

    def send(self, frames: bytes) -> None:
        self.writer.write(self.peer.seal(frames))

    async def expect(self, part: bytes) -> bytes:
        """Return the next record that holds these bytes."""
        while part not in (record := self.peer.open(await self.read())):
            pass
        return record

    async def shake_hands(self, messages: int = 3) -> None:
        for turn in range(messages):
            if self.peer.initiator == (turn != 1):
                self.writer.write(self.peer.write())
            else:
                self.peer.read(await self.read())

    async def link(self) -> None:
        await self.shake_hands()
        lane = b"\0\0\0\x80\x80\x40"  # nothing has been sent, and the window is 1 MiB
        hello = b"s" * 16 + bytes(16) + b"\x01" + lane * 11
        self.send(HELLO + bytes([len(hello)]) + hello)
        assert self.peer.open(await self.read()).startswith(HELLO)


@pytest.fixture
async def node() -> AsyncIterator[Node]:
    async with Node(identity(1)) as node:
        yield node


@contextlib.asynccontextmanager
async def connect(node: Node, peer: NoisePeer, wanted: str | None = None) -> AsyncIterator[Connection]:
    """Let the initiator dial. If that is the node, the end of the block raises what its dial has raised."""
    dials = []
    if peer.initiator:
        reader, writer = await asyncio.open_connection("127.0.0.1", parse_url(node.addresses[0]).port)
    else:
        accepted = asyncio.Queue()
        server = await asyncio.start_server(lambda *ends: accepted.put_nowait(ends), "127.0.0.1", 0)
        with contextlib.closing(server):
            address = f"tcp://127.0.0.1:{server.sockets[0].getsockname()[1]}"
            dials.append(asyncio.create_task(node.dial(address, wanted or peer.peer_id)))
            reader, writer = await accepted.get()
    with contextlib.closing(writer):
        yield Connection(peer, reader, writer)
        await asyncio.gather(*dials)


def test_the_worked_example_is_what_others_make() -> None:
    example = read_example()
    sides = [
        NoisePeer(
            side == "initiator",
            example[f"{side}_identity"][0],
            example[f"{side}_static"][0],
            example[f"{side}_ephemeral"][0],
            int.from_bytes(example[f"{side}_features"][0], "big"),
        )
        for side in ("initiator", "responder")
    ]
    initiator, responder = sides
    assert [side.payload for side in sides] == example["initiator_payload"] + example["responder_payload"]
    assert [bytes.fromhex(side.peer_id) for side in sides] == example["initiator_peer_id"] + example[
        "responder_peer_id"
    ]
    for number, message in enumerate(example["message"]):
        writer, reader = (responder, initiator) if number == 1 else (initiator, responder)
        assert writer.write() == message
        reader.read(message)
    assert [initiator.seal(b"first"), initiator.seal(b"second")] == example["initiator_record"]
    assert [responder.seal(b"first")] == example["responder_record"]
    initiator.noise.rekey_outbound_cipher()
    assert [initiator.seal(b"third")] == example["initiator_record_after_rekey"]


@pytest.mark.parametrize("initiator", [True, False], ids=["initiator", "responder"])
async def test_a_node_links_with_another_implementation(node: Node, initiator: bool) -> None:
    theirs, got = NoisePeer(initiator, SEED, STATIC, features=3 | 1 << 31), []
    node.on("t", got.append)
    async with connect(node, theirs) as connection:
        await connection.link()
        assert theirs.seen == node.peer_id
        message = b"\0\x01t" + cbor.encode("text")
        connection.send(b"")
        connection.send(DATA + bytes([len(message) + 1, len(message)]) + message)
        await until(lambda: got)
        assert (got[0].sender, got[0].payload) == (theirs.peer_id, "text")

        connection.send(b"\x80\0" * (RECORD_BYTES // 2))  # frames of a later version fill the largest record
        connection.send(REKEY)
        theirs.noise.rekey_outbound_cipher()
        connection.send(PING + b"\x55")
        await connection.expect(TIMED_PONG + b"\x55")

        sending = asyncio.ensure_future(node.send(theirs.peer_id, "t", b"x" * 500, compress=False))
        await connection.expect(b"x" * 500)
        sending.cancel()
        node.remove_peer(theirs.peer_id)


async def test_a_stranger_is_refused(node: Node) -> None:
    theirs = NoisePeer(False, SEED, STATIC)
    with pytest.raises(WrongPeerError, match=theirs.peer_id):
        async with connect(node, theirs, wanted="0" * 64) as connection:
            await connection.shake_hands(2)


async def test_a_node_without_the_required_features_is_told_to_upgrade(node: Node) -> None:
    with pytest.raises(HandshakeError, match=r"before 0\.6\.0: upgrade it"):
        async with connect(node, NoisePeer(False, SEED, STATIC, features=0)) as connection:
            await connection.shake_hands()


async def test_a_signature_of_somebody_else_is_refused(node: Node) -> None:
    theirs = NoisePeer(False, SEED, STATIC)
    theirs.payload = NoisePeer(False, SEED, bytes(32)).payload
    with pytest.raises(HandshakeError, match="has not signed its static key"):
        async with connect(node, theirs) as connection:
            await connection.shake_hands(2)


@pytest.mark.parametrize("fault", ["changed", "repeated"])
async def test_changed_and_repeated_records_end_the_link(node: Node, fault: str) -> None:
    async with connect(node, NoisePeer(True, SEED, STATIC)) as connection:
        await connection.link()
        record = connection.peer.seal(PING + b"\x55")
        connection.writer.write(record * 2 if fault == "repeated" else record[:-1] + bytes([record[-1] ^ 1]))
        await connection.expect(END_FOR_A_VIOLATION)
        await until(lambda: not node.links)
