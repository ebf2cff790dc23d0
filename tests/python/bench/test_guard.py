"""`make bench-guard`: the comparison with a release."""

from __future__ import annotations

from pathlib import Path

import pytest

from benchmarks import last_release
from benchmarks.guard import ROWS, measure, verdict
from peercore.bench.report import compared
from peercore.bench.scale import QUICK


def test_only_a_row_below_the_floor_fails() -> None:
    rows = [compared(f"{ours} ns", "old", {"peercore": [ours], "old": [80.0]}) for ours in (40.0, 100.0, 104.0)]
    assert verdict(rows[:2]) is None
    assert verdict(rows) == "below 0.8 of the release's speed: 104.0 ns (0.77)"


@pytest.mark.released
def test_every_row_runs_on_the_release() -> None:
    assert [row.name for row in measure(last_release.FOLDER, QUICK) if row.ratio] == list(ROWS)


@pytest.mark.released
def test_a_folder_without_the_package_is_not_compared_with_ourselves(tmp_path: Path) -> None:
    with pytest.raises(ValueError, match="expected peercore from"):
        measure(tmp_path, QUICK)
