"""`python -m benchmarks.tasks.processes`."""

import pytest

from benchmarks.tasks.processes import main


@pytest.mark.extended
@pytest.mark.slow
def test_a_quick_run_prints_the_row(capsys):
    assert main(["--quick"]) is None
    assert "processes=True" in capsys.readouterr().out
