"""`python -m benchmarks.connection_pool.idle_connections`."""

import subprocess
import sys
from pathlib import Path

import pytest

from benchmarks.connection_pool import idle_connections


@pytest.mark.extended
@pytest.mark.integration
@pytest.mark.usefixtures("nginx_server")
def test_a_quick_run_prints_the_row():
    # In a process of its own, because it raises the limit on open files.
    command = [sys.executable, "-m", idle_connections.__name__, "--quick"]
    printed = subprocess.check_output(command, cwd=Path(__file__).parents[3], text=True, timeout=120)
    assert idle_connections.ROW in printed
