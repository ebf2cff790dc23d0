"""Jobs between the last release and this one, on the wire and in a shared database."""

import pytest

from tests.python.release.team import LAST, MIXED, NEW

pytestmark = pytest.mark.released

AMOUNT = "__import__('decimal').Decimal"
TYPED_CLASS = f"type('Double', (Double,), {{'__module__': '__main__', '__annotations__': {{'number': {AMOUNT}}}}})"
TYPED_RESULT = """
from decimal import Decimal

class Price(peercore.tasks.Task):
    __module__ = "__main__"

    async def process(self) -> Decimal:
        return Decimal("1.5")
"""
RESULT = "await (await mesh.tasks.get({!r})).result()"
HELD = "sorted(mesh.tasks._submitter.jobs)"


@pytest.mark.parametrize(("first", "second"), MIXED)
async def test_either_release_takes_over_the_jobs_of_the_other(team, queue_url, first, second):
    heir = await team.start(second, "heir", create=True, tasks_url=queue_url)
    author = await team.join(first, "author", heir, tasks_url=queue_url)
    await author.ask("mesh.tasks.submit(Double([{'b': 1, 'a': 2}]), id='a', where='worker')")
    await author.stop()
    await heir.until(HELD, ["a"])
    await team.join(LAST, "worker", heir)
    assert await heir.ask(RESULT.format("a")) == [{"b": 1, "a": 2}] * 2


@pytest.mark.parametrize(("submitting", "working"), MIXED)
async def test_either_release_runs_a_typed_job_of_the_other_and_streams_its_output(team, submitting, working):
    submitter = await team.start(submitting, "submitter", create=True)
    worker = await team.join(working, "worker", submitter)
    body = "{'__module__': '__main__', 'process': lambda self: (yield str(2 * self.number))}"
    await worker.ask(f"mesh.tasks.serve(type('Double', ({TYPED_CLASS},), {body}))")
    await submitter.ask(f"mesh.tasks.submit({TYPED_CLASS}({AMOUNT}('1.5')), id='a', where='worker')")
    assert await submitter.ask("[each.item async for each in (await mesh.tasks.get('a')).events()]") == ["3.0"]


@pytest.mark.parametrize(("submitting", "working"), MIXED)
async def test_a_result_keeps_its_type_between_the_releases(team, submitting, working):
    submitter = await team.start(submitting, "submitter", create=True)
    worker = await team.join(working, "worker", submitter)
    for member in (submitter, worker):
        await member.ask(f"exec({TYPED_RESULT!r})")
    await worker.ask("mesh.tasks.serve(Price)")
    assert await submitter.ask("repr(await (await mesh.tasks.submit(Price())).result())") == "Decimal('1.5')"


@pytest.mark.parametrize(("author", "successor"), MIXED)
async def test_either_release_runs_and_repeats_a_job_that_an_heir_has_given_up(team, queue_url, author, successor):
    worker = await team.start(LAST, "worker", create=True)
    await worker.ask("mesh.tasks.serve(Double, allow=[])")
    heir = await team.join(NEW, "heir", worker, tasks_url=queue_url)
    web = await team.join(author, "web", worker, tasks_url=queue_url)
    await web.ask("mesh.tasks.submit(Double(4), id='a', where='worker')")
    await web.stop()
    await worker.ask("mesh.tasks.serve(Double, allow=['web', 'web2'])")
    await heir.until(HELD, ["a"])
    await heir.until(HELD, [])
    await team.join(successor, "web2", worker, tasks_url=queue_url)
    assert await heir.ask(RESULT.format("a")) == 8
    await heir.ask("await (await mesh.tasks.get('a')).repeat()")
    assert await heir.ask(RESULT.format("a")) == 8


async def test_an_older_submitter_gets_its_isolated_child_job_past_a_waiting_parent(team, queue_url):
    old = await team.start(LAST, "old", create=True, tasks_url=queue_url)
    worker = await team.join(NEW, "worker", old, tasks_url=queue_url)
    await old.ask("setattr(__import__('sys').modules['peercore.mesh.tasks.job_state'], 'DEATHS_UNTIL_ALONE', 0)")
    wait = "async def process(self): return await (await self.mesh.tasks.get('child')).result()"
    await worker.ask(f"exec({wait!r}, body := {{'__module__': '__main__'}})")
    await worker.ask("mesh.tasks.serve(type('Parent', (peercore.tasks.Task,), body))")
    child = "type('Child', (Double,), {'__module__': '__main__'})"
    await old.ask(f"mesh.tasks.submit({child}(4), id='child')")
    await old.ask("mesh.tasks.submit(type('Parent', (peercore.tasks.Task,), {'__module__': '__main__'})(), id='a')")
    await worker.until("mesh.tasks.get_stats()['working']", 1)
    await worker.ask(f"mesh.tasks.serve({child})")
    assert await old.ask(RESULT.format("a")) == 8


# Up to 0.12.0, `where` could be a function. Such a job was stored with the accepted peer ids, and no `has_worker_list`.
WITHOUT_WORKER_LIST = """
from peercore.mesh.tasks import tasks

def new_job(*arguments, original=tasks._new_job):
    job = original(*arguments)
    job.spec = job.spec._replace(has_worker_list=None)
    return job

tasks._new_job = new_job
"""


async def test_a_job_that_was_stored_with_a_where_function_keeps_to_the_members_that_it_accepted(team):
    member = await team.start(LAST, "member", create=True)
    chosen = await team.join(NEW, "chosen", member)
    peer_id = await chosen.ask("mesh.node.peer_id")
    await member.until("'chosen' in mesh.members")
    await chosen.stop()
    await member.ask(f"exec({WITHOUT_WORKER_LIST!r}, {{}})")
    await member.ask(f"mesh.tasks.submit(Double(4), id='a', where={peer_id!r})")
    await member.stop()

    member = await team.start(NEW, "member")
    await team.join(NEW, "other", member)
    await member.until("'where=' in str(mesh.tasks.overview(1))")
    await team.join(NEW, "chosen", member)
    assert await member.ask(RESULT.format("a")) == 8


async def test_the_dashboards_of_both_releases_list_each_others_jobs(team):
    old = await team.start(LAST, "old", create=True)
    new = await team.join(NEW, "new", old)
    for member in (old, new):
        await member.ask("mesh.tasks.submit(Double(4), id='a', where='nobody')")
    for member in (old, new):
        await member.until("sorted(job['member'] for job in mesh._overview.read()['jobs'])", ["new", "old"])
    assert await new.ask("mesh._overview.read()['job_totals']") == {"total": 2, "failed": 0, "is_complete": True}


async def test_the_last_releases_dashboard_asks_a_member_that_only_shares_a_store(team, queue_url):
    old = await team.start(LAST, "old", create=True)
    await team.join(NEW, "idle", old, tasks_url=queue_url)
    author = await team.join(NEW, "author", old, tasks_url=queue_url)
    await author.ask("mesh.tasks.submit(Double(4), id='a', where='nobody')")
    await author.stop()
    await old.until("mesh.members['author'].status", "left")
    await old.until("mesh._overview.read()['job_totals']", {"total": 1, "failed": 0, "is_complete": True})
