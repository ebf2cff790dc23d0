"""The harness that measures the CBOR codec refuses to compare unequal work."""

from __future__ import annotations

import importlib

import pytest

from peercore.bench import cbor
from peercore.bench.rounds import ResultsDiffer


def test_a_codec_with_other_results_is_refused() -> None:
    encoders, decoders = cbor.codecs(importlib.import_module("cbor2"), None)
    cbor.same_results(encoders, decoders)
    with pytest.raises(ResultsDiffer, match="other bytes"):
        cbor.same_results({**encoders, cbor.CBOR2: lambda value: b""}, decoders)
    with pytest.raises(ResultsDiffer, match="cbor2 does not read"):
        cbor.same_results(encoders, {**decoders, cbor.CBOR2: lambda data: None})


def test_packages_that_are_not_there_are_left_out() -> None:
    encoders, decoders = cbor.codecs(None, None)
    assert list(encoders) == list(decoders) == [cbor.OURS]
