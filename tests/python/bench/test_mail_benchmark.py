"""The benchmark of `mesh.send`."""

from pathlib import Path

import pytest

import peercore
from benchmarks.mesh.mail import hub_rows
from peercore.bench.scale import QUICK


@pytest.mark.extended
@pytest.mark.slow
def test_mail_through_a_hub_is_compared_with_a_release():
    (row,) = hub_rows(Path(peercore.__file__).parents[1], QUICK)
    assert row.ratio.median > 0
