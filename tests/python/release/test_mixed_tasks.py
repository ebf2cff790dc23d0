"""Jobs between an earlier release and this one: on the wire, in a shared database, and in a folder."""

import pytest

from tests.python.release.team import LAST, MIXED, NEW, OLD

pytestmark = pytest.mark.released

OTHER_BODY = "{'__module__': '__main__', '__annotations__': {'n': int}, 'process': lambda self: 0}"
OTHER_CLASS = f"type('Double', (peercore.tasks.Task,), {OTHER_BODY})"
AMOUNT = "__import__('decimal').Decimal"
TYPED_CLASS = f"type('Double', (Double,), {{'__module__': '__main__', '__annotations__': {{'number': {AMOUNT}}}}})"
RESULT = "await (await mesh.tasks.get({!r})).result()"
HELD = "sorted(mesh.tasks._submitter.jobs)"
REFUSALS = "[why for each in mesh.tasks._submitter.dispatcher.workers.values() for _, why in each.refusals.values()]"


async def test_a_new_worker_leaves_a_job_of_the_old_release_that_its_class_cannot_take(team):
    old = await team.start(OLD, "old", create=True)
    new = await team.join(NEW, "new", old)
    await new.ask(f"mesh.tasks.serve({OTHER_CLASS})")
    await old.ask("mesh.tasks.submit(Double(4), id='a', where='new')")
    await old.until("mesh.tasks.get_stats()['attempts'] >= 2")
    assert await old.ask("mesh.tasks.get_stats()['attempts']") < 10
    await new.ask("mesh.tasks.serve(Double)")
    assert await old.ask(RESULT.format("a")) == 8


@pytest.mark.parametrize(("first", "second"), [*MIXED, (NEW, NEW)])
async def test_either_release_takes_over_the_jobs_of_the_other(team, queue_url, first, second):
    heir = await team.start(second, "heir", create=True, tasks_url=queue_url)
    author = await team.join(first, "author", heir, tasks_url=queue_url)
    await author.ask("mesh.tasks.submit(Double([{'b': 1, 'a': 2}]), id='a', where='worker')")
    await author.stop()
    await heir.until(HELD, ["a"])
    await team.join(OLD, "worker", heir)
    assert await heir.ask(RESULT.format("a")) == [{"b": 1, "a": 2}] * 2


async def test_a_job_without_a_signature_passes_no_allow_until_its_upgraded_author_takes_it_back(team, queue_url):
    heir = await team.start(NEW, "heir", create=True, tasks_url=queue_url)
    author = await team.join(OLD, "author", heir, tasks_url=queue_url)
    await heir.ask("mesh.tasks.serve(Double, allow=['author'])")
    await author.ask("mesh.tasks.submit(Double(4), id='a', where='heir', delay=3)")
    await author.stop()
    await heir.until(REFUSALS, ["its allow= does not admit their author, who is unknown"])
    author = await team.start(NEW, "author", tasks_url=queue_url)
    assert await author.ask(RESULT.format("a")) == 8


async def test_the_old_release_leaves_a_large_job_in_the_folder_alone(team):
    member = await team.start(NEW, "member", create=True)
    await member.ask("mesh.tasks.submit(Double('x' * 200_000), id='large', where='worker')")
    await member.ask("mesh.tasks.submit(Double(4), id='small', where='worker')")
    await member.stop()
    member = await team.start(OLD, "member")
    await team.join(NEW, "worker", member)
    assert await member.ask(RESULT.format("small")) == 8
    await member.stop()
    member = await team.start(NEW, "member")
    assert await member.ask(f"len({RESULT.format('large')})") == 400_000


async def test_the_old_release_gets_no_typed_job_but_a_typed_input(team, queue_url):
    old = await team.start(OLD, "old", create=True, tasks_url=queue_url)
    new = await team.join(NEW, "new", old, tasks_url=queue_url)
    await new.ask(f"mesh.tasks.serve({OTHER_CLASS})")
    await new.ask(f"mesh.tasks.submit({TYPED_CLASS}({AMOUNT}('1.5')), id='typed')")
    await new.ask(f"mesh.tasks.submit({TYPED_CLASS}({AMOUNT}(1)), id='never', where='old')")
    await new.until("'the worker old runs 0.7.0, which takes no typed values' in str(mesh.tasks.overview(9))")
    await new.ask("mesh.tasks.submit(Double(4), id='plain', where='old', delay=3)")
    await new.stop()
    assert await old.ask(RESULT.format("plain")) == 8
    assert await old.ask(HELD) == []
    new = await team.start(NEW, "new", tasks_url=queue_url)
    await new.ask(f"mesh.tasks.serve({TYPED_CLASS})")
    assert await new.ask(RESULT.format("typed")) == "3.0"
    after = "[await mesh.tasks.get('typed')]"
    await new.ask(f"await mesh.tasks.submit(Double(5), id='next', where='old', after={after})")
    assert await new.ask(RESULT.format("next")) == 10


@pytest.mark.parametrize(("author", "successor"), [(LAST, NEW), (NEW, LAST)])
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


def serve_raising(error):
    """Return an expression that serves a `Double` whose every attempt raises `error`."""
    process = f"lambda self: exec({'from peercore import errors; raise ' + error!r})"
    return f"mesh.tasks.serve(type('Double', (Double,), {{'__module__': '__main__', 'process': {process}}}))"


@pytest.mark.parametrize("release", [OLD, "0.9.0"])
async def test_an_older_owner_takes_retry_later_and_do_not_retry_for_ordinary_failures(team, release):
    owner = await team.start(release, "owner", create=True)
    worker = await team.join(NEW, "worker", owner)
    await worker.ask("__import__('logging').disable(30)")  # the team takes a logged traceback for a bug
    await worker.ask(serve_raising("errors.DoNotRetry() if self.attempt == 1 else errors.RetryLater(600)"))
    await owner.ask("mesh.tasks.submit(Double(4), id='a', where='worker', retries=2)")
    await owner.until("mesh.tasks.get_stats()['failed']", 1)
    stats = await owner.ask("mesh.tasks.get_stats()")
    assert stats["attempts"] == 3
    assert stats["invalid"] == 0


async def test_retry_delay_works_with_an_older_worker_and_after_a_rollback(team):
    remaining = "mesh.tasks._submitter.jobs['a'].remaining_delay()"
    worker = await team.start("0.9.0", "worker", create=True)
    owner = await team.join(NEW, "owner", worker)
    await worker.ask(serve_raising("OSError()"))
    await owner.ask("mesh.tasks.submit(Double(4), id='a', where='worker', retries=1, retry_delay=1000)")
    await owner.until(f"{remaining} > 600")
    await owner.stop()
    owner = await team.start("0.9.0", "owner")
    assert await owner.ask(remaining) > 600


async def test_jobs_with_a_key_wait_during_a_rollback(team):
    member = await team.start(NEW, "member", create=True)
    for name in "abc":
        await member.ask(f"mesh.tasks.submit(Double(4), id={name!r}, where='worker', key='k')")
    await member.stop()
    member = await team.start("0.10.0", "member")
    await team.join("0.10.0", "worker", member)
    assert await member.ask("await (await mesh.tasks.get('a')).cancel()")
    assert await member.ask("await (await mesh.tasks.submit(Double(1), where='worker', delay=1)).result()") == 2
    assert await member.ask("mesh.tasks.get_stats()['attempts']") == 1
    await member.stop()
    member = await team.start(NEW, "member")
    assert await member.ask(RESULT.format("c")) == 8


@pytest.mark.parametrize(("owner", "worker", "items"), [("0.10.0", "reader", [1, 2]), (NEW, "old", [])])
async def test_output_beside_a_release_that_has_none(team, queue_url, owner, worker, items):
    reader = await team.start(NEW, "reader", create=True, tasks_url=queue_url)
    body = "{'__module__': '__main__', 'process': lambda self: (yield from [1, 2])}"
    await reader.ask(f"mesh.tasks.serve(type('Double', (Double,), {body}))")
    await team.join("0.10.0", "old", reader)
    submitter = await team.join(owner, "submitter", reader, tasks_url=queue_url)
    await submitter.ask(f"mesh.tasks.submit(Double(4), id='a', where={worker!r})")
    assert await reader.ask("[each.item async for each in (await mesh.tasks.get('a')).events()]") == items
    assert await submitter.ask("mesh.tasks.get_stats()['invalid']") == 0


async def test_an_older_submitter_gets_its_isolated_child_job_past_a_waiting_parent(team, queue_url):
    old = await team.start("0.11.0", "old", create=True, tasks_url=queue_url)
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
