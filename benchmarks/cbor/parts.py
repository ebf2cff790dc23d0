"""The CBOR codec beside cbor2 and msgspec."""

from __future__ import annotations

from functools import partial

from peercore import cbor
from peercore.bench import cbor as shipped
from peercore.bench.cbor import MESSAGE, Codec, codec_rows
from peercore.bench.harness import Parts, installed
from peercore.bench.rounds import ResultsDiffer


def rivals() -> dict[str, Codec | None]:
    """Return the other packages' codecs. Raises ResultsDiffer unless cbor2 gives our bytes."""
    cbor2, msgpack = installed("cbor2"), installed("msgspec.msgpack")
    if cbor2 and cbor2.dumps(MESSAGE, canonical=True) != cbor.encode(MESSAGE):
        raise ResultsDiffer("cbor2 encodes the message as other bytes")
    return {
        "cbor2": (partial(cbor2.dumps, canonical=True), cbor2.loads) if cbor2 else None,
        "msgspec's msgpack": (msgpack.Encoder().encode, msgpack.Decoder().decode) if msgpack else None,
    }


BENCH = shipped.BENCH
PARTS: Parts = {"codec": lambda bench: codec_rows(bench, shipped.JSON | rivals())}
