"""`python -m benchmarks.postgres_queue`."""

import pytest

from benchmarks.postgres_queue.__main__ import FLOORS, main
from benchmarks.postgres_queue.files import EXPORT, IMPORT
from benchmarks.postgres_queue.workloads import WORKLOADS


@pytest.mark.extended
@pytest.mark.slow
def test_a_quick_run_has_every_row(capsys):
    assert main(["--quick"]) is None
    printed = capsys.readouterr().out
    assert FLOORS.keys() >= WORKLOADS.keys()
    assert all(name in printed for name in (IMPORT, EXPORT, *(each.name for each in WORKLOADS.values())))
