"""Tasks while members stop, seem dead, or lose and damage frames."""

import asyncio
import random
from contextlib import suppress

import pytest
from task_steps import Step
from waiting import until

from peercore import Mesh, cbor
from peercore.errors import NodeClosed, NotPermitted
from peercore.tasks import Task

pytestmark = pytest.mark.integration


async def test_a_stopping_worker_finishes_what_it_can_and_hands_back_the_rest(team):
    first = await team.worker("first", concurrency=2, grace=0.2)
    short, long = await team.submit("short", waits=True), await team.submit("long", waits=True)
    await until(lambda: len(team.running) == 2)
    asyncio.get_running_loop().call_soon(team.gates["short"].set)
    await first.stop()
    assert (short.status, long.status) == ("done", "waiting")
    team.gates["long"].set()
    await first.start()
    assert await long.result() == ["long", "first", 2]


async def test_the_end_of_a_workers_loop_costs_no_retry(team):
    class Endless(Task):
        async def process(self):
            await self.progress(0.5)
            await asyncio.Event().wait()

    async def serve():
        async with Mesh(None, join=ticket, listen=None) as worker:
            worker.tasks.serve(Endless)
            await asyncio.Event().wait()

    async def main():
        serving = asyncio.create_task(serve())
        await until(lambda: job.progress or serving.done())

    ticket, job = await team.boss.invite(), await team.tasks.submit(Endless())
    await asyncio.to_thread(asyncio.run, main())
    assert (job.status, team.tasks.get_stats()["attempts"]) == ("waiting", 1)


async def test_a_restarted_submitter_computes_nothing_again(team):
    await team.worker(concurrency=2)
    jobs = [await team.submit(name, waits=True) for name in "ab"]
    last = await team.submit("c", after=jobs, where="worker")
    waiter = asyncio.create_task(last.result())
    await until(lambda: len(team.running) == 2)
    team.tasks._submitter._unsaved.clear()  # as after a crash
    await team.boss.stop()
    with pytest.raises(NodeClosed):
        await waiter
    team.gates["a"].set()
    team.tasks.serve(Step)
    await team.boss.start()
    await (await team.tasks.get(jobs[0].id)).result()
    team.gates["b"].set()
    assert await last.result() == ["c", "worker", 1, ["a", "worker", 1], ["b", "worker", 1]]
    assert team.starts == ["a", "b", "c"]
    await until(lambda: len(team.hooks) == 3)


@pytest.mark.parametrize("restarts", [False, True])
async def test_a_second_submit_does_not_widen_a_list_of_workers(team, restarts):
    await team.worker("other")
    await team.submit("a", id="a", where=["chosen"])
    if restarts:
        await team.boss.stop()
        await team.boss.start()
    job = await team.submit("a", id="a", where=["other"])
    assert await team.run("later") == ["later", "other", 1]
    await team.worker("chosen")
    assert await job.result() == ["a", "chosen", 1]


async def test_removal_moves_a_workers_tasks_and_ends_a_submitters(team):
    gone = await team.worker("gone")
    await team.submit("ours", waits=True)
    await until(lambda: team.running)
    team.tasks.serve(Step, grace=0)
    await gone.tasks.submit(Step("theirs", True))
    await until(lambda: ("theirs", "boss") in team.running)
    await team.boss.remove("gone")
    await until(lambda: ("ours", "boss") in team.running and gone.is_removed)
    with pytest.raises(NotPermitted):
        await gone.tasks.submit(Step("more"))


async def test_a_submitter_that_ignores_an_offer_holds_up_nobody(team, monkeypatch):
    worker, offers = await team.worker(), []
    monkeypatch.setattr(team.tasks._submitter.dispatcher, "_on_offer", lambda *offer: offers.append(offer))
    await team.submit("stuck")
    await until(lambda: offers)
    assert len([each async for each in worker.tasks.map(map(Step, range(10)))]) == 10
    assert len(offers) == 1


async def test_damaged_items_raise_only_value_error(team):
    worker = (await team.worker()).tasks._worker
    await team.run("before")
    dispatcher, key, rng = team.tasks._submitter.dispatcher, ["id", 1, 1], random.Random(0)
    items = [["run", key, "Step.process", {"gpu": 0}, False, 1.0, b"\xa0", [b"\0"], None, None, "m"]]
    items += [["drop", key], ["watch", key]]
    items += [["pass", True, ["gpu"]], ["report", key, "failed", 0.5, b"\x80"], ["held", key, True], ["ready"]]
    items += [["offer", {"Step.process": 1}, {"gpu": 1}, True]]
    odd = [None, -1, 10**5000, float("nan"), "", b"", [], [[]], {1: 2}, {"gpu": 10**5000}, {"gpu": []}, ["", [], 1]]
    for _ in range(3000):
        item = list(rng.choice(items))
        item[rng.randrange(len(item))] = rng.choice(odd + item)
        for side, sessions in ((worker, worker._clients), (dispatcher, dispatcher.workers)):
            with suppress(ValueError):
                side._on_item(*sessions.values(), cbor.decode(cbor.encode(item)))
    dispatcher.reopen(*dispatcher.workers)
    await team.run("after")


async def test_a_worker_learns_no_scope_that_counts_at_another(team, queue_url):
    workers = [await team.worker(name) for name in "ab"]
    owner = await team.meshes.join(team.boss, "owner", tasks_url=queue_url)
    for name in "ab":
        await (await owner.tasks.submit(Step(name), where=name)).result()
    scopes = {each.tasks._worker._clients[owner.node.peer_id].scope[1] for each in workers}
    assert len(scopes - {owner.tasks._store.scope}) == 2


async def test_a_removed_submitters_jobs_in_postgresql_are_taken_over(team, queue_url, monkeypatch):
    monkeypatch.setattr("peercore.mesh.tasks.store.store.ROUND_S", 0.02)
    await team.worker()
    gone, heir = [await team.meshes.join(team.boss, name, tasks_url=queue_url) for name in ("gone", "heir")]
    first = await gone.tasks.submit(Step("a", True))
    waiting = asyncio.create_task((last := await gone.tasks.submit(Step("b"), after=[first])).result())
    await until(lambda: team.running)
    await team.boss.remove("gone")
    with pytest.raises(NotPermitted):
        await waiting
    await until(lambda: heir.tasks.get_stats()["running"])
    team.gates["a"].set()
    assert await (await heir.tasks.get(last.id)).result() == ["b", "worker", 1, ["a", "worker", 1]]
