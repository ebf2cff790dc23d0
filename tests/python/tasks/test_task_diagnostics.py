"""What a program learns when a job fails, takes long, or is submitted wrongly."""

import logging
import math

import pytest
from child_tasks import Act

from peercore.errors import TaskFailed
from peercore.mesh.tasks.retry_advice import read_advice


@pytest.mark.parametrize(
    "processes", [False, pytest.param(True, marks=[pytest.mark.integration, pytest.mark.linux_only("processes=True")])]
)
async def test_a_failed_attempt_logs_its_traceback_with_causes(team, caplog, processes):
    team.tasks.serve(Act, processes=processes)
    job = await team.tasks.submit(Act("fail_with_a_cause", "\nERROR forged \x1b[2J" + "x" * 50_000))
    with pytest.raises(TaskFailed):
        await job.result()
    [record] = [each for each in caplog.records if "has failed with LookupError" in each.getMessage()]
    entry = logging.Formatter().format(record)
    for expected in ("in process", "in fail_with_a_cause", "in raw_decode", "JSONDecodeError", "direct cause"):
        assert expected in entry
    assert all(line.startswith("  ") and line.isprintable() for line in entry.splitlines()[1:])
    assert len(entry) < 10_000


@pytest.mark.parametrize("has_ended", [False, True])
async def test_an_id_that_belongs_to_another_class_is_rejected(team, has_ended):
    job = await team.submit("a", id="order-7", key="customer")
    if has_ended:
        await job.cancel()
    assert (await team.submit("b", id="order-7")).status == job.status
    with pytest.raises(ValueError, match="the id 'order-7' belongs to a Step job, so the Act task was not submitted"):
        await team.tasks.submit(Act("pid"), id="order-7")
    assert team.tasks.get_stats()["submitted"] == 1


async def test_a_job_goes_on_after_the_timeout_of_result(team):
    job = await team.tasks.submit(Act("later"))
    for timeout in (0, 0.01):
        with pytest.raises(TimeoutError, match="is still waiting"):
            await job.result(timeout=timeout)
    with pytest.raises(ValueError, match="timeout"):
        await job.result(timeout=-1)
    team.tasks.serve(Act)
    assert await job.result(timeout=math.inf) == "awaited"
    assert await job.result(timeout=0) == "awaited"


@pytest.mark.parametrize("seconds", [-1, math.nan, math.inf, "1", None, True])
async def test_an_invalid_retry_delay_is_named(team, seconds):
    with pytest.raises((TypeError, ValueError), match="retry_delay must be"):
        await team.submit("a", retry_delay=seconds)


@pytest.mark.parametrize(("limit", "processes"), [(0, True), (1.5, True), (1, False)])
@pytest.mark.linux_only("processes=True")
async def test_an_invalid_max_tasks_per_child_is_named(team, limit, processes):
    with pytest.raises((TypeError, ValueError), match=r"max_tasks_per_child (must|requires)"):
        team.tasks.serve(Act, processes=processes, max_tasks_per_child=limit)


@pytest.mark.parametrize(
    ("field", "advice"),
    [(2.5, 2.5), ("never", "never"), (-1.0, 0.1), (math.nan, 0.1), (math.inf, 365 * 86400), ("soon", None), ([], None)],
)
def test_the_retry_advice_of_a_worker_is_bounded(field, advice):
    assert read_advice(field) == advice
