"""`python -m benchmarks.tasks.agent_jobs`."""

import pytest

from benchmarks.tasks.agent_jobs import main


@pytest.mark.extended
@pytest.mark.slow
@pytest.mark.parametrize(("part", "row"), [("tokens", "CPU per token"), ("keys", "under 10 keys")])
def test_a_quick_run_prints_the_rows(capsys, part, row):
    assert main([part, "--quick"]) is None
    assert row in capsys.readouterr().out
