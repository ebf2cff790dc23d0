"""`python -m benchmarks.tasks.task_cost`."""

from pathlib import Path

import pytest

from benchmarks.tasks.task_cost import FLOORS, main

RELEASED = Path(__file__).parents[3] / "build/released/0.7.0"


@pytest.mark.released
def test_a_quick_run_prints_every_row(capsys):
    assert main([str(RELEASED), "--quick"]) is None
    assert [line.split(" | ")[0] for line in capsys.readouterr().out.splitlines()[2:4]] == [f"| {x}" for x in FLOORS]
