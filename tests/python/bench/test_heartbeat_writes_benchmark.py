"""`python -m benchmarks.distributed_registry.heartbeat_writes`."""

from pathlib import Path

import pytest

import peercore
from benchmarks.distributed_registry.heartbeat_writes import main


@pytest.mark.extended
@pytest.mark.integration
def test_a_quick_run_beside_itself_counts_a_save_on_each_side(capsys):
    assert main([str(Path(peercore.__file__).parents[1]), "--quick"]) is None
    assert "peercore wrote 0.3 MB" in capsys.readouterr().out
