"""`python -m benchmarks.mesh.streams`."""

import pytest

from benchmarks.mesh.streams import FLOORS, main


@pytest.mark.extended
@pytest.mark.slow
def test_a_quick_run_prints_every_row(capsys):
    assert main(["--quick"]) is None
    assert [line.split(" | ")[0] for line in capsys.readouterr().out.splitlines()[2:5]] == [f"| {x}" for x in FLOORS]
