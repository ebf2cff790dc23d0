"""The two ends of a stream of items, without a link between them."""

import asyncio

import pytest

from peercore import cbor
from peercore.agents.items import BYTES, END, ITEMS, Items, Reader, Writer
from peercore.agents.rpc import RpcError
from peercore.base import clock

ONE, TWO = (1, ITEMS, [cbor.encode(1)]), (2, BYTES, [b"two"])


async def outcome_of(*frames):
    """Return the items and the error's text of a call that succeeds after these frames."""
    reader, got = Reader("a", None), []
    reader.connect(lambda *frame: None)

    async def call():
        for frame in frames:
            reader.on_frame(*frame)

    try:
        async for item in Items(reader, call):
            got.append(item)
    except RpcError as error:
        return got, error.message
    return got, ""


async def test_frames_are_put_in_order_and_unknown_kinds_are_skipped():
    assert await outcome_of((4, END, []), TWO, (0, 99, None), (3, 99, {}), ONE) == ([1, b"two"], "")


@pytest.mark.parametrize(
    ("frames", "text"),
    [
        ([], "cut off"),
        ([(3, END, [])], "cut off"),
        ([ONE], "twice"),
        ([(-1, ITEMS, [])], "twice"),
        ([(2, ITEMS, b"x")], "malformed"),
        ([(2, BYTES, ["text"])], "malformed"),
        ([(2, ITEMS, [b"\xff"]), (3, END, [])], "cannot be read"),
        ([(3, BYTES, [bytes(16 << 20)]), (4, BYTES, [bytes(16 << 20)])], "window"),
    ],
)
async def test_a_faulty_writer_ends_the_stream_with_an_error(frames, text):
    got, error = await outcome_of(ONE, *frames)
    assert (got, text in error) == ([1], True)


@pytest.mark.parametrize(("shares_frames", "sizes"), [(True, [1, 99, 100, 0]), (False, [1] * 200 + [0])])
async def test_items_that_are_ready_together_share_a_frame(monkeypatch, shares_frames, sizes):
    monkeypatch.setattr(clock, "monotonic", lambda: 1.0)
    sent = []

    def post(sequence, kind, parts):
        sent.append(len(parts))
        writer.on_frame(0, kind, None)

    async def items():
        for number in range(200):
            if number == 100:
                await asyncio.sleep(0)
            yield number

    await (writer := Writer(post)).run(items(), shares_frames)
    assert sent == sizes
