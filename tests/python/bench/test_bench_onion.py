"""The harness that measures onion routing refuses to compare unequal work."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from peercore.bench import onion
from peercore.bench.baseline import find, load_file
from peercore.bench.rounds import ResultsDiffer
from peercore.bench.scale import QUICK


def test_a_packet_that_does_not_arrive_is_no_packet() -> None:
    python = load_file(find().folder.parents[1] / "tests/data/onion/make_vectors.py")
    rows = onion.sender_rows(python, QUICK)
    assert rows[0].ours is not None
    lazy = SimpleNamespace(**{**vars(python), "make_packet": lambda *_: python.make_packet(*_)[:-1] + b"x"})
    with pytest.raises(ResultsDiffer, match="Python with cryptography does not arrive"):
        onion.sender_rows(lazy, QUICK)  # type: ignore[arg-type]
