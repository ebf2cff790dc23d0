"""`python -m benchmarks.connection_pool.everyday`."""

import pytest

from benchmarks.connection_pool.everyday import FLOORS, main


@pytest.mark.extended
@pytest.mark.integration
@pytest.mark.usefixtures("nginx_server")
def test_a_quick_run_prints_the_rows(capsys):
    assert main(["--quick"]) is None
    printed = capsys.readouterr().out
    assert all(name in printed for name in FLOORS)
