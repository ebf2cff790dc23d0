"""The drop-in `binary_protocol`, against the cbor2 package and v1.2's codec on it."""

import collections
import enum
import json
import struct
from datetime import UTC, date, datetime, timedelta, timezone
from decimal import Decimal
from types import MappingProxyType
from uuid import UUID

import cbor2
import pytest
from baseline_modules import baseline
from hypothesis import given, settings
from hypothesis import strategies as st

from peercore.services import binary_protocol as ours
from peercore.services.binary_protocol import BinaryMessage, CBORCodec, MessageType, ProtocolVersion

TIME = datetime(2026, 1, 2, 3, 4, 5, tzinfo=UTC)
ZONES = st.sampled_from([UTC, timezone(timedelta(hours=-3.5)), timezone(timedelta(seconds=7203))])
TIMES = st.datetimes(datetime(2, 1, 1), datetime(9998, 1, 1), timezones=ZONES)
KEYS = st.text() | st.integers() | st.binary() | st.uuids() | st.decimals(allow_nan=False, allow_infinity=False)
VALUES = st.recursive(
    KEYS | st.none() | st.booleans() | st.floats(allow_nan=False) | TIMES | st.dates() | st.sets(KEYS, max_size=4),
    lambda inner: st.lists(inner, max_size=4) | st.dictionaries(KEYS, inner, max_size=4),
    max_leaves=12,
)


def framed(body):
    return struct.pack(">I", len(body)) + body


def test_the_frame_that_v1_2_wrote():
    message = BinaryMessage(MessageType.TASK, {"f": 1.5}, ProtocolVersion.V1_2, "i", "s", TIME, b"\1")
    frame = bytes.fromhex("00000042 a7 617612 617407 6170a16166fb3ff8000000000000 6274737819")
    frame += b"2026-01-02T03:04:05+00:00" + bytes.fromhex("6269646169 61736173 637369674101")
    assert CBORCodec().encode(message) == frame
    assert CBORCodec().decode(frame + b"more") == message


@pytest.mark.integration
@settings(max_examples=150)
@given(VALUES, TIMES | st.datetimes())
def test_writes_and_reads_what_cbor2_does(value, time):
    v12 = baseline("binary_protocol")
    frame = v12.CBORCodec().encode(v12.BinaryMessage(v12.MessageType.DATA, {"x": value}, timestamp=time))
    message = BinaryMessage(MessageType.DATA, {"x": value}, timestamp=time)
    assert CBORCodec().encode(message) == frame
    assert CBORCodec().decode(frame) == message


@pytest.mark.parametrize(
    "value",
    [
        *(float("nan"), Decimal("sNaN"), Decimal("-Infinity"), Decimal("-0"), Decimal("1" * 30), 2**64, -(2**64) - 1),
        *(enum.IntEnum("Level", "LOW").LOW, (1, 2), frozenset({3, 1}), bytearray(b"a"), memoryview(b"ab"), range(2)),
        *(collections.deque([UUID(int=1)]), MappingProxyType({"b": 1, "a": date(2020, 1, 2)})),
    ],
    ids=lambda value: type(value).__name__,
)
def test_rare_values_have_the_bytes_of_cbor2(value):
    assert cbor2.dumps(value) + b"\x62ts" in ours.encode_simple(MessageType.DATA, value)


@pytest.mark.integration
def test_what_has_no_encoding_raises():
    itself = collections.deque()
    itself.append(itself)
    for value, error, text in [
        (object(), TypeError, "type object"),
        (datetime(2026, 1, 1), ValueError, r"frame\['p'\]\['x'\]: .* time zone"),
        (itself, ValueError, "nested deeper"),
        (bytes(ours.MAX_FRAME_BYTES), ValueError, "exceeds the maximum"),
    ]:
        with pytest.raises(error, match=text):
            ours.encode_simple(MessageType.DATA, {"x": value})


def test_a_dict_that_is_emptied_while_it_is_written_is_refused():
    class Emptying(date):
        def isoformat(self):
            payload.clear()
            return super().isoformat()

    payload = {"a": Emptying(2020, 1, 1), "b": [1]}
    with pytest.raises(ValueError, match="changed while"):
        ours.encode_simple(MessageType.DATA, payload)


def test_either_codec_reads_both_formats():
    message = BinaryMessage(MessageType.CHAT, {"text": "é"}, sender_id="a", timestamp=TIME)
    frame = CBORCodec(False).encode(message)
    fields = {"v": 18, "t": 8, "p": {"text": "é"}, "ts": TIME.isoformat(), "s": "a"}
    assert frame == framed(json.dumps(fields).encode())
    assert CBORCodec().decode(frame) == CBORCodec(False).decode(CBORCodec().encode(message)) == message


def test_only_type_and_payload_are_needed():
    message = CBORCodec().decode(memoryview(framed(cbor2.dumps({"t": 1, "p": {}, "other": 1}))))
    assert (message.version, message.timestamp.tzinfo) == (ProtocolVersion.V1_2, UTC)


@pytest.mark.parametrize(
    "fields",
    [
        *(
            [],
            {"t": 1},
            {"t": 9, "p": {}},
            {"t": [], "p": {}},
            {"t": 1, "p": {}, "v": 19},
            {"t": 1, "p": {}, "ts": "x"},
        ),
        *({"t": 1, "p": cbor2.CBORTag(*each)} for each in [(37, b"x"), (37, 1), (4, ["1", 2]), (4, [0, 10**5000])]),
        *({"t": 1, "p": cbor2.CBORTag(*each)} for each in [(4, [2**63, 1]), (1004, 1), (99, 1)]),
    ],
    ids=lambda _: "",
)
def test_an_invalid_frame_is_none(fields):
    assert CBORCodec().decode(framed(cbor2.dumps(fields))) is None


def test_a_frame_that_is_cut_short_is_none_and_a_damaged_one_never_raises():
    codec = CBORCodec()
    frame = ours.encode_simple(MessageType.DATA, {"a": [Decimal("1.5"), UUID(int=1), {date(2020, 1, 2)}]})
    for at in range(len(frame)):
        assert codec.decode(frame[:at]) is None
        for byte in range(0, 256, 3):
            assert isinstance(codec.decode(frame[:at] + bytes([byte]) + frame[at + 1 :]), BinaryMessage | None)


@pytest.mark.parametrize("piece", [1, 7, 10_000])
async def test_a_stream_is_split_into_messages_and_bad_frames_are_skipped(piece):
    handler, got = ours.create_binary_protocol_handler(), []
    frames = [handler.encode_message(kind, {"n": n}, "a", "i") for n, kind in enumerate(MessageType)]
    stream = (framed(b"\xff") + framed(b"")).join(frames)

    async def on_task(message):
        got.append((message.payload, message.sender_id, message.message_id))

    handler.register_handler(MessageType.TASK, on_task)
    messages = [each for at in range(0, len(stream), piece) for each in handler.feed_data(stream[at : at + piece])]
    for message in messages:
        await handler.process_message(message)
    assert [each.message_type for each in messages] == list(MessageType)
    assert got == [({"n": 6}, "a", "i")]
    counts = {"encode_count": 8, "decode_count": 8, "cbor_available": True, "compression_enabled": True}
    assert handler.codec.get_stats() == counts


def test_an_excessive_length_raises_after_the_messages_before_it():
    handler, frame = ours.BinaryProtocolHandler(), ours.encode_simple(MessageType.ACK, {})
    assert len(handler.feed_data(frame + b"\x04\0\0\1")) == 1
    with pytest.raises(ValueError, match="67108865 bytes"):
        handler.feed_data(b"")
    assert len(handler.feed_data(frame)) == 1


def test_sizes_are_compared_with_plain_json():
    sizes = CBORCodec().compare_size(BinaryMessage(MessageType.TASK, {"f": 1.5}, timestamp=TIME))
    assert sizes == {"cbor": 55, "json": 139, "savings": 84, "savings_percent": 60.4}


def test_payloads():
    assert ours.build_heartbeat_payload("a", TIME) == {
        "entity_id": "a",
        "timestamp": str(TIME).replace(" ", "T"),
        "type": "heartbeat",
    }
    assert list(ours.build_handshake_payload("a", b"\1").values()) == ["a", "01", ["1.2"], "handshake_request"]
    task = ours.build_task_payload("1", "sum", {})
    assert datetime.fromisoformat(task.pop("created_at")).tzinfo == UTC
    assert task == {"task_id": "1", "task_type": "sum", "parameters": {}, "priority": 5}
