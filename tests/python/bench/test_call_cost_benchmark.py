"""`python -m benchmarks.mesh.call_cost`."""

from __future__ import annotations

import pytest

from benchmarks import last_release
from benchmarks.beside_release import verdict
from benchmarks.mesh.call_cost import ROWS, main
from peercore.bench.report import compared


def test_only_a_row_below_the_floor_fails() -> None:
    rows = [compared(f"{ours} ns", "old", {"peercore": [ours], "old": [80.0]}) for ours in (100.0, 104.0)]
    assert verdict(rows[:1]) is None
    assert verdict(rows) == "below 0.8 of the release's speed: 104.0 ns (0.77)"


@pytest.mark.released
def test_a_quick_run_prints_every_row(capsys: pytest.CaptureFixture[str]) -> None:
    assert main([str(last_release.FOLDER), "--quick"]) is None
    assert [line.split(" | ")[0] for line in capsys.readouterr().out.splitlines()[2:5]] == [f"| {x}" for x in ROWS]
