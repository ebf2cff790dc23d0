"""Schedules through a rollback and the next upgrade."""

import pytest

from tests.python.release.team import LAST, NEW

pytestmark = pytest.mark.released

DECLARE = "mesh.tasks.schedule(Double(4), id='double', every=0.1, where='worker')"


@pytest.mark.parametrize("is_shared", [False, True])
async def test_a_rollback_finishes_a_scheduled_job_and_an_upgrade_resumes_the_schedule(team, queue_url, is_shared):
    url = queue_url if is_shared else None
    member = await team.start(NEW, "member", create=True, tasks_url=url)
    await member.ask(DECLARE)
    await member.until("mesh.tasks.get_stats()['waiting']", 1)
    [job_id] = await member.ask("list(mesh.tasks._submitter.jobs)")
    await member.stop()

    member = await team.start(LAST, "member", tasks_url=url)
    worker = await team.join(LAST, "worker", member)
    assert await member.ask(f"await (await mesh.tasks.get({job_id!r})).result()") == 8
    await member.stop()

    member = await team.start(NEW, "member", tasks_url=url)
    await member.ask(DECLARE)
    await member.until("mesh.tasks.get_stats()['done'] >= 2")
    await worker.until("bool(mesh._overview.read()['jobs'])")


async def test_an_upgrade_does_not_replace_the_waiting_job_of_an_unchanged_schedule(team):
    member = await team.start(LAST, "member", create=True)
    await member.ask(DECLARE)
    await member.until("mesh.tasks.get_stats()['waiting']", 1)
    [job_id] = await member.ask("list(mesh.tasks._submitter.jobs)")
    await member.stop()

    member = await team.start(NEW, "member")
    await member.ask(DECLARE)
    await member.until("mesh.tasks.get_stats()['schedules_skipping']", 1)
    await team.join(NEW, "worker", member)
    assert await member.ask(f"await (await mesh.tasks.get({job_id!r})).result()") == 8
