"""Calls between the last release and this one."""

import pytest

from tests.python.release.team import MIXED

pytestmark = pytest.mark.released

COUNT = "async def count(method, params):\n    for number in range(params[0]):\n        yield number"


@pytest.mark.parametrize(("calling", "called"), MIXED)
async def test_either_release_reads_a_stream_and_a_long_text_of_the_other(team, calling, called):
    caller = await team.start(calling, "caller", create=True)
    callee = await team.join(called, "callee", caller)
    await callee.ask(f"exec({COUNT!r})")
    await callee.ask("mesh.register_agent('count', count)")
    assert await caller.ask("[each async for each in mesh.stream('callee:count', 'count', [3])]") == [0, 1, 2]
    assert await caller.ask("await mesh.call('callee:echo', 'echo', ['grün' * 50_000])") == ["grün" * 50_000]
