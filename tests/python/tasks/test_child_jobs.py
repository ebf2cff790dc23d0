"""Tasks that submit jobs and wait for them, from threads and child processes, and as the manual shows it."""

import re
from pathlib import Path

import pytest
from child_tasks import Delegate
from task_steps import Step
from waiting import until

from peercore import SyncMesh
from peercore.errors import TaskCancelled
from peercore.mesh.tasks import job_state
from peercore.mesh.tasks.store import store
from peercore.tasks import Task


@pytest.fixture
def isolate_every_job(monkeypatch):
    monkeypatch.setattr(job_state, "DEATHS_UNTIL_ALONE", 0)


@pytest.mark.usefixtures("isolate_every_job")
@pytest.mark.parametrize(
    "wait",
    [
        pytest.param(lambda tasks, task: tasks.submit(task).result(), id="result"),
        pytest.param(lambda tasks, task: next(tasks.submit(task).events()).item, id="events"),
        pytest.param(lambda tasks, task: next(tasks.map([task])), id="map"),
    ],
)
def test_a_thread_that_waits_for_a_job_ends_its_isolation(wait):
    class Subagent(Task):
        def process(self):
            self.emit("found")
            return "found"

    class Agent(Task):
        def process(self):
            return wait(mesh.tasks, Subagent())

    with SyncMesh(None, create=True, listen=None) as mesh:
        mesh.tasks.serve(Agent, grace=0)
        mesh.tasks.serve(Subagent)
        assert mesh.tasks.submit(Agent()).result(timeout=20) == "found"


@pytest.mark.usefixtures("isolate_every_job")
@pytest.mark.parametrize(
    "processes", [False, pytest.param(True, marks=[pytest.mark.integration, pytest.mark.linux_only("processes=True")])]
)
async def test_a_wait_through_another_mesh_ends_the_isolation_too(team, processes):
    team.tasks.serve(Delegate, processes=processes, grace=0)
    team.tasks.serve(Step)
    parent = await team.tasks.submit(Delegate())
    await until(lambda: parent.progress)
    await (await team.submit("other")).result(timeout=20)
    assert (parent.status, parent.progress) == ("running", 0.5)


@pytest.mark.usefixtures("isolate_every_job")
async def test_reading_a_job_that_has_ended_is_no_wait(team):
    class Summary(Task):
        async def process(self):
            job = await self.mesh.tasks.get("ended")
            await job.result()
            async for _ in job.events():
                pass
            await self.progress(0.5)
            await team.gates["summary"].wait()

    team.tasks.serve(Step)
    team.tasks.serve(Summary, grace=0)
    await team.run("ended", id="ended")
    summary = await team.tasks.submit(Summary())
    await until(lambda: summary.progress)
    with pytest.raises(TimeoutError):
        await (await team.submit("other")).result(timeout=0.2)


async def test_the_manuals_child_job_survives_a_deployment_and_is_cancelled_with_its_parent(
    team, queue_url, monkeypatch
):
    class Research(Task):
        question: str

        async def process(self):
            team.starts.append(self.question)
            await team.gates[self.question].wait()
            return "findings"

    monkeypatch.setattr(store, "ROUND_S", 0.02)
    guide = (Path(__file__).parents[3] / "docs/mesh/tasks.md").read_text().partition("### Child jobs")[2]
    names = {"__name__": __name__}
    exec(re.search(r"```python\n(.*?)```", guide, re.S)[1], names)
    names["Research"] = Research
    turn = names["Turn"]

    web, old, new = [await team.meshes.join(team.boss, name, tasks_url=queue_url) for name in ("web", "old", "new")]
    await team.worker(cls=Research, concurrency=2)
    old.tasks.serve(turn, concurrency=2, grace=0)
    kept, stopped = [await web.tasks.submit(turn(name), id=name) for name in ("kept", "stopped")]
    await until(lambda: len(team.starts) == 2)
    await old.stop()
    new.tasks.serve(turn, concurrency=2, grace=0)

    await stopped.cancel()
    with pytest.raises(TaskCancelled):
        await (await web.tasks.get("stopped-research")).result(timeout=20)
    team.gates["kept"].set()
    assert await kept.result(timeout=20) == "findings"
    assert sorted(team.starts) == ["kept", "stopped"]
