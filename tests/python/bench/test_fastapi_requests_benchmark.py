"""`python -m benchmarks.rate_limiter.fastapi_requests`."""

import asyncio
from contextlib import closing

import pytest

from benchmarks.rate_limiter.fastapi_requests import FLOORS, GUARDED, guarded_sides, main
from benchmarks.run_scale import run_scale

pytestmark = [pytest.mark.integration, pytest.mark.extended]


def test_a_quick_run_prints_the_rows(capsys):
    assert main(["--quick"]) is None
    printed = capsys.readouterr().out
    assert all(name in printed for name in FLOORS)


def test_each_guarded_row_has_a_side_with_its_name():
    with closing(asyncio.new_event_loop()) as loop, guarded_sides(run_scale(is_quick=True), loop) as sides:
        assert [side.name for side in sides.values() if side.sample() > 0] == list(sides) == list(GUARDED)
