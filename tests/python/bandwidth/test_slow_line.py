"""A real router with a queue."""

from __future__ import annotations

import pytest

from benchmarks.bandwidth.line import DEVICE, RATE, play, slow_line

pytestmark = pytest.mark.integration


@pytest.mark.usefixtures("namespaces")
def test_status_reports_take_less_of_the_line_than_their_cbor() -> None:
    with slow_line() as line:
        sizes = play(line, "reports", count=3000, device=DEVICE, node={"shared_compression": True})
    assert sizes["line"] < 0.6 * sizes["cbor"]


@pytest.mark.slow
@pytest.mark.usefixtures("namespaces")
def test_the_background_yields_to_plain_tcp() -> None:
    with slow_line() as line:
        assert 0 < play(line, "beside_tcp", seconds=5, priority="background") < RATE / 4
