"""The benchmark of `mesh.send`."""

from pathlib import Path

import pytest

import peercore
from benchmarks.mesh.mail import measure
from peercore.bench.scale import QUICK


@pytest.mark.slow
def test_each_row_has_a_ratio():
    rows = measure(Path(peercore.__file__).parents[1], QUICK)
    assert [row.ratio.median > 0 for row in rows] == [True] * 3
