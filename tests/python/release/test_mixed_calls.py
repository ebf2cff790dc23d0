"""Calls between the last release and this one."""

import pytest

from tests.python.release.team import MIXED

pytestmark = pytest.mark.released

COUNT = "async def count(method, params):\n    for number in range(params[0]):\n        yield number"
TRACING = """
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider

trace.set_tracer_provider(TracerProvider())

async def trace_id(method, params):
    return trace.get_current_span().get_span_context().trace_id

async def trace_ids_at_both_ends():
    with trace.get_tracer("test").start_as_current_span("root") as root:
        return root.get_span_context().trace_id, await mesh.call("callee:trace_id", "get")

mesh.register_agent("trace_id", trace_id)
"""


@pytest.mark.parametrize(("calling", "called"), MIXED)
async def test_either_release_reads_a_stream_and_a_long_text_of_the_other(team, calling, called):
    caller = await team.start(calling, "caller", create=True)
    callee = await team.join(called, "callee", caller)
    await callee.ask(f"exec({COUNT!r})")
    await callee.ask("mesh.register_agent('count', count)")
    assert await caller.ask("[each async for each in mesh.stream('callee:count', 'count', [3])]") == [0, 1, 2]
    assert await caller.ask("await mesh.call('callee:echo', 'echo', ['grün' * 50_000])") == ["grün" * 50_000]


@pytest.mark.parametrize(("calling", "called"), MIXED)
async def test_a_trace_follows_a_call_to_the_other_release(team, calling, called):
    caller = await team.start(calling, "caller", create=True)
    callee = await team.join(called, "callee", caller)
    for member in (caller, callee):
        await member.ask(f"exec({TRACING!r})")
    sent, received = await caller.ask("trace_ids_at_both_ends()")
    assert sent == received != 0
