"""The CBOR codec beside cbor2 and msgspec, and `CBORCodec` beside v1.2's."""

from __future__ import annotations

from datetime import UTC, datetime
from functools import partial
from pathlib import Path

from peercore import cbor
from peercore.bench import cbor as shipped
from peercore.bench.baseline import load_file
from peercore.bench.cbor import MESSAGE, Codec, call_ns, codec_rows
from peercore.bench.harness import PEERCORE, Bench, Parts, installed
from peercore.bench.report import Row, compared
from peercore.bench.rounds import ResultsDiffer, Side, interleave
from peercore.services import binary_protocol


def rivals() -> dict[str, Codec | None]:
    """Return the other packages' codecs. Raises ResultsDiffer unless cbor2 gives our bytes."""
    cbor2, msgpack = installed("cbor2"), installed("msgspec.msgpack")
    if cbor2 and cbor2.dumps(MESSAGE, canonical=True) != cbor.encode(MESSAGE):
        raise ResultsDiffer("cbor2 encodes the message as other bytes")
    return {
        "cbor2": (partial(cbor2.dumps, canonical=True), cbor2.loads) if cbor2 else None,
        "msgspec's msgpack": (msgpack.Encoder().encode, msgpack.Decoder().decode) if msgpack else None,
    }


def frame_rows(bench: Bench) -> list[Row]:
    """Measure `CBORCodec` on a task message. Raises ResultsDiffer unless both sides write and read the same."""
    theirs = "v1.2 on cbor2"
    modules = {PEERCORE: binary_protocol}
    if installed("cbor2"):
        modules[theirs] = load_file(Path(__file__).parents[1] / "baseline" / "binary_protocol.py")
    now, calls = datetime.now(UTC), bench.scale.pick(1_000, 500)
    sides: dict[str, list[Side]] = {"encode": [], "decode": []}
    frames = set()
    for name, module in modules.items():
        codec = module.CBORCodec()
        message = module.BinaryMessage(
            module.MessageType.TASK, MESSAGE["payload"], message_id=MESSAGE["id"], sender_id="agent-7", timestamp=now
        )
        frames.add(frame := codec.encode(message))
        if len(frames) > 1 or codec.decode(frame) != message:
            raise ResultsDiffer(f"{name} writes another frame, or does not read its own")
        sides["encode"].append(Side(name, partial(call_ns, codec.encode, message, calls)))
        sides["decode"].append(Side(name, partial(call_ns, codec.decode, frame, calls)))
    return [
        compared(f"CBORCodec.{way}, {len(frame)} B", theirs, interleave(each, bench.rounds, bench.scale.pick(10, 1)))
        for way, each in sides.items()
    ]


BENCH = shipped.BENCH
PARTS: Parts = {"codec": lambda bench: codec_rows(bench, shipped.JSON | rivals()), "frames": frame_rows}
