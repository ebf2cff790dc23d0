"""`python -m benchmarks.mesh.fleet`."""

import pytest

from benchmarks.mesh.fleet import ROWS, main


@pytest.mark.extended
@pytest.mark.integration
def test_a_quick_run_prints_every_row(capsys):
    assert main(["--quick"]) is None
    rows = capsys.readouterr().out.splitlines()[2:]
    assert [row.split("|")[1].strip() for row in rows] == [title for title, _, _ in ROWS.values()]


def test_an_unknown_row_gets_the_usage():
    assert main(["jobs"]).startswith("usage")
