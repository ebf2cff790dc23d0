"""`python -m benchmarks.persistent_offline_queue.recovery`."""

from pathlib import Path

import pytest

import peercore
from benchmarks.persistent_offline_queue.recovery import BACKLOGS, main


@pytest.mark.extended
@pytest.mark.integration
def test_a_quick_run_beside_itself_prints_the_rows(capsys):
    assert main([str(Path(peercore.__file__).parents[1]), "--quick"]) is None
    printed = capsys.readouterr().out
    assert all(name in printed for name in BACKLOGS)
