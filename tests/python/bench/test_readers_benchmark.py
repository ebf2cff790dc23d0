"""`python -m benchmarks.spaces.readers`."""

import pytest

from benchmarks.spaces.readers import main


@pytest.mark.extended
@pytest.mark.slow
def test_a_quick_run_prints_the_row(capsys):
    assert main(["--quick"]) is None
    assert "300 readers of other kinds" in capsys.readouterr().out
