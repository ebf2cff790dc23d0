"""`python -m benchmarks.small_deployment`."""

import pytest

from benchmarks.small_deployment import FLOORS, main


@pytest.mark.soak
def test_a_quick_run_prints_the_rows(capsys):
    assert main(["--quick"]) is None
    printed = capsys.readouterr().out
    assert all(f"| {start} " in printed for start in FLOORS)
    assert "not installed" not in printed
