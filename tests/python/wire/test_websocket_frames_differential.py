"""Compares our WebSocket framing with that of the `websockets` package, on seeded random frames and without sockets."""

import asyncio
import random

import pytest
from websockets.frames import Close, Frame, Opcode
from websockets.protocol import Protocol, Side

from peercore import _core

MAX_MESSAGE_BYTES = 100_000
# Both sides of each boundary: a machine word, the 7-bit and 16-bit lengths, and the limit.
SIZES = [*range(18), 124, 125, 126, 127, 128, 4097, 65_535, 65_536, 65_537, MAX_MESSAGE_BYTES]
PROTOCOL_ERROR = 1002
INVALID_PAYLOAD = 1007
TOO_BIG = 1009

pytestmark = pytest.mark.parametrize("side", Side, ids=lambda side: side.name)


def opposite(side):
    return Side.CLIENT if side is Side.SERVER else Side.SERVER


class Recorder(_core.WebSocketStream):
    """Our side of a connection. It is its own transport, and records what it receives and writes."""

    def __init__(self, side):
        super().__init__(asyncio.get_running_loop(), memoryview(bytearray(1)), MAX_MESSAGE_BYTES, side is Side.SERVER)
        self.events = []
        self.written = []
        self.write = self.written.append
        self._attach(self, -1)
        self._set_callback(self.events.append)

    def _on_pong(self, _code, payload):
        self.events.append(("pong", payload))

    def _on_close(self, code, reason):
        self.events.append(("close", code, reason.decode()))

    def _on_error(self, code, _text):
        self.events.append(("error", code))


class Peer:
    """Makes random frames for `receiver`, including those that neither implementation would write."""

    def __init__(self, receiver, seed):
        self.masks = receiver is Side.SERVER
        self.random = random.Random(seed)

    def frame(self, opcode, payload=b"", *, fin=True, reserved=0, wrong_mask=False, length_bytes=None):
        size = len(payload)
        if length_bytes is None:
            length_bytes = 0 if size < 126 else 2 if size < 65_536 else 8
        masked = self.masks != wrong_mask
        short_length = {0: size, 2: 126, 8: 127}[length_bytes]
        header = bytes([fin << 7 | reserved << 4 | opcode, masked << 7 | short_length])
        if length_bytes:
            header += size.to_bytes(length_bytes, "big")
        if not masked:
            return header + payload
        key = self.random.randbytes(4)
        repeated_key = (key * (size // 4 + 1))[:size]
        xored = int.from_bytes(payload, "big") ^ int.from_bytes(repeated_key, "big")
        return header + key + xored.to_bytes(size, "big")

    def payload(self, opcode, size):
        if opcode is not Opcode.TEXT:
            return self.random.randbytes(size)
        characters = "".join(self.random.choices("abü€😀", k=3)).encode()
        return (characters * (size // len(characters))).ljust(size)

    def message(self, size):
        """Return the frames of a valid message, perhaps fragmented and with control frames between them."""
        opcode = self.random.choice([Opcode.TEXT, Opcode.BINARY])
        rest = self.payload(opcode, size)
        frames = []
        while self.random.random() < 0.4:
            cut = self.random.randint(0, len(rest))
            frames.append(self.frame(opcode, rest[:cut], fin=False))
            rest = rest[cut:]
            opcode = Opcode.CONT
            # `websockets` counts a control frame against what remains of the message's limit.
            if size < MAX_MESSAGE_BYTES and self.random.random() < 0.5:
                control = self.random.choice([Opcode.PING, Opcode.PONG])
                frames.append(self.frame(control, self.random.randbytes(self.random.choice([0, 1, 9, 125]))))
        return [*frames, self.frame(opcode, rest)]

    def split(self, frames):
        """Return the frames' bytes in random pieces. Many cuts are in headers, and some pieces span several frames."""
        data = b"".join(frames)
        cuts = {self.random.randrange(len(data)) for _ in range(3)}
        start = 0
        for frame in frames:
            cuts.update(self.random.sample(range(start, start + 16), self.random.choice([0, 0, 1, 3, 16])))
            start += len(frame)
        ordered = sorted(cuts)
        return [data[begin:end] for begin, end in zip([0, *ordered], [*ordered, len(data)], strict=True)]


def read_by_us(side, pieces):
    """Return the events, and the payloads of the pings that were answered."""
    stream = Recorder(side)
    for piece in pieces:
        stream.feed(piece)
    peer = Protocol(opposite(side))
    peer.receive_data(b"".join(stream.written))
    return stream.events, [frame.data for frame in peer.events_received() if frame.opcode is Opcode.PONG]


def read_by_websockets(side, frames):
    """Return the same as `read_by_us`. The package's protocol layer leaves reassembly and decoding to its caller."""
    protocol = Protocol(side, max_size=MAX_MESSAGE_BYTES)
    protocol.receive_data(b"".join(frames))
    events = []
    pings = []
    fragments = []
    for frame in protocol.events_received():
        if frame.opcode is Opcode.PING:
            pings.append(frame.data)
        elif frame.opcode is Opcode.PONG:
            events.append(("pong", frame.data))
        elif frame.opcode is Opcode.CLOSE:
            events.append(("close", protocol.close_rcvd.code, protocol.close_rcvd.reason))
        else:
            fragments.append(frame)
            if frame.fin:
                message = b"".join(fragment.data for fragment in fragments)
                try:
                    events.append(message.decode() if fragments[0].opcode is Opcode.TEXT else message)
                except UnicodeDecodeError:
                    return [*events, ("error", INVALID_PAYLOAD)], pings
                fragments.clear()
    if protocol.parser_exc is not None:
        events.append(("error", protocol.close_sent.code))
    return events, pings


def violations(peer):
    """Yield close codes, each with frames that must cause it."""
    for reserved in range(1, 8):
        yield PROTOCOL_ERROR, [peer.frame(Opcode.BINARY, b"x", reserved=reserved)]
    for opcode in sorted(set(range(16)) - set(Opcode)):
        yield PROTOCOL_ERROR, [peer.frame(opcode)]
    for opcode in Opcode:
        yield PROTOCOL_ERROR, [peer.frame(opcode, wrong_mask=True)]
    for opcode in (Opcode.PING, Opcode.PONG, Opcode.CLOSE):
        yield PROTOCOL_ERROR, [peer.frame(opcode, fin=False)]
        yield PROTOCOL_ERROR, [peer.frame(opcode, b"\x03\xe8".ljust(126))]
    for code in (0, 999, 1004, 1005, 1006, 1015, 2999, 5000):
        yield PROTOCOL_ERROR, [peer.frame(Opcode.CLOSE, code.to_bytes(2, "big"))]
    yield PROTOCOL_ERROR, [peer.frame(Opcode.CLOSE, b"\x03")]
    yield PROTOCOL_ERROR, [peer.frame(Opcode.CONT, b"x")]
    yield PROTOCOL_ERROR, [peer.frame(Opcode.TEXT, b"x", fin=False), peer.frame(Opcode.TEXT, b"y")]
    for text in (b"\xff", b"\xc0\x80", b"\xed\xa0\x80", b"\xe2\x82"):
        yield INVALID_PAYLOAD, [peer.frame(Opcode.TEXT, text)]
        yield INVALID_PAYLOAD, [peer.frame(Opcode.CLOSE, b"\x03\xe8" + text)]
    yield TOO_BIG, [peer.frame(Opcode.BINARY, bytes(MAX_MESSAGE_BYTES + 1))]
    yield TOO_BIG, [peer.frame(Opcode.BINARY, bytes(MAX_MESSAGE_BYTES), fin=False), peer.frame(Opcode.CONT, b"x")]


@pytest.mark.parametrize("seed", range(10))
async def test_valid_frames_give_the_same_events(side, seed):
    peer = Peer(side, seed)
    frames = [frame for size in peer.random.sample(SIZES, len(SIZES)) for frame in peer.message(size)]
    farewell = peer.random.choice([b"", Close(1000, "").serialize(), Close(4999, "€" * 41).serialize()])
    frames.append(peer.frame(Opcode.CLOSE, farewell))
    events, pings = read_by_us(side, peer.split(frames))
    assert (events, pings) == read_by_websockets(side, frames)
    assert events[-1][0] == "close"


@pytest.mark.parametrize("seed", range(3))
async def test_invalid_frames_give_the_same_close_code(side, seed):
    peer = Peer(side, seed)
    for code, invalid in violations(peer):
        frames = [*peer.message(200), *invalid, *peer.message(5)]
        events, pings = read_by_us(side, peer.split(frames))
        assert (events, pings) == read_by_websockets(side, frames)
        assert events[-1] == ("error", code)


@pytest.mark.parametrize(("size", "length_bytes"), [(0, 2), (125, 2), (0, 8), (65_535, 8)])
async def test_a_length_must_have_its_shortest_form(side, size, length_bytes):
    """RFC 6455, section 5.2, requires this, but `websockets` does not check it."""
    peer = Peer(side, seed=0)
    frame = peer.frame(Opcode.BINARY, bytes(size), length_bytes=length_bytes)
    assert read_by_us(side, peer.split([frame])) == ([("error", PROTOCOL_ERROR)], [])


async def test_written_frames_are_the_same_but_for_the_masking_key(side):
    peer = Peer(side, seed=0)
    stream = Recorder(side)
    expected = []
    for size in SIZES:
        for opcode in (Opcode.TEXT, Opcode.BINARY):
            payload = peer.payload(opcode, size)
            await stream.send(payload.decode() if opcode is Opcode.TEXT else payload)
            expected.append(Frame(opcode, payload))
    stream._send_control(Opcode.PING, b"p" * 125)
    expected.append(Frame(Opcode.PING, b"p" * 125))
    stream._send_close(4000, b"done")
    expected.append(Frame(Opcode.CLOSE, Close(4000, "done").serialize()))

    reader = Protocol(opposite(side))
    for written, frame in zip(stream.written, expected, strict=True):
        reader.receive_data(written)
        assert reader.events_received() == [frame]
        # With equal contents, an equal size means the same form of the length.
        assert len(written) == len(frame.serialize(mask=side is Side.CLIENT))
