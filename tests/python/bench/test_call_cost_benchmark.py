"""`python -m benchmarks.mesh.call_cost`."""

from __future__ import annotations

import pytest

from benchmarks import last_release
from benchmarks.mesh.call_cost import FLOORS, main, verdict
from peercore.bench.report import compared


def test_each_row_is_judged_by_its_own_floor() -> None:
    rows = [compared(name, "old", {"peercore": [100.0], "old": [135.0]}) for name in FLOORS]
    assert verdict(rows[:2]) is None
    assert verdict(rows) == "below the floor: peercore mesh call, the whole command (1.35, not 1.4)"


@pytest.mark.released
def test_a_quick_run_prints_every_row(capsys: pytest.CaptureFixture[str]) -> None:
    assert main([str(last_release.FOLDER), "--quick"]) is None
    assert [line.split(" | ")[0] for line in capsys.readouterr().out.splitlines()[2:5]] == [f"| {x}" for x in FLOORS]
