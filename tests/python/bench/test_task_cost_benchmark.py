"""`python -m benchmarks.tasks.task_cost`."""

import pytest

from benchmarks import last_release
from benchmarks.tasks.task_cost import ROWS, main


@pytest.mark.released
def test_a_quick_run_prints_every_row(capsys):
    assert main([str(last_release.FOLDER), "--quick"]) is None
    assert [line.split(" | ")[0] for line in capsys.readouterr().out.splitlines()[2:4]] == [f"| {x}" for x in ROWS]
