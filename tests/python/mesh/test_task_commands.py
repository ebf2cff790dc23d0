"""``peercore mesh worker`` and ``peercore mesh jobs``, in real processes."""

import asyncio
import json
from pathlib import Path

import pytest
from agent_mesh import next_json
from mesh_commands import ending, error_of, output_of, own_folders, run, started  # noqa: F401
from waiting import SAFETY_S, until

from peercore.cli.mesh.jobs import _as_text
from peercore.errors import TaskCancelled, TaskFailed
from peercore.tasks import Task

pytestmark = pytest.mark.integration

MODULE = """
import asyncio
from elsewhere import Imported
from peercore.tasks import Task

class Base(Task):
    path: str

class ReadFile(Base):
    async def process(self):
        await self.progress(0.5)
        await asyncio.sleep(0.2)
        return self.path.upper()
"""


class ReadFile(Task):
    path: str

    async def process(self):
        if not self.path:
            await self.progress(0.5)
            await asyncio.Event().wait()
        return await asyncio.to_thread(Path(self.path).read_text)


async def test_a_worker_serves_its_module_and_finishes_before_it_stops(meshes, tmp_path):
    (tmp_path / "work.py").write_text(MODULE)
    (tmp_path / "elsewhere.py").write_text(
        "from peercore.tasks import Task\nclass Imported(Task):\n  def process(self): ..."
    )
    server = await meshes.found()
    line = f"worker work --listen tcp://127.0.0.1:0 --label gpu=2 --label os=linux --join {await server.invite('w')}"
    async with started(line) as worker:
        assert (await next_json(worker))["tasks"] == ["ReadFile"]
        job = await server.tasks.submit(ReadFile("a"), needs={"gpu": 1})
        await until(lambda: job.progress)
        worker.terminate()
        status, output, errors = await ending(worker)
        assert (status, output, errors.count("\n")) == (0, "", 1)
        assert "runs work.ReadFile for the jobs of test_task_commands.ReadFile" in errors
    assert await asyncio.wait_for(job.result(), SAFETY_S) == "A"
    assert server.members["w"].labels == {"gpu": 2, "os": "linux"}


@pytest.mark.parametrize("is_shared", [False, pytest.param(True, marks=pytest.mark.soak)])
async def test_jobs_are_watched_shown_cancelled_and_repeated(meshes, monkeypatch, request, tmp_path, is_shared):
    url = request.getfixturevalue("queue_url") if is_shared else None
    monkeypatch.setenv("PEERCORE_TASKS_URL", url or "")
    monkeypatch.setenv("PEERCORE_HOME", "server")
    server = await meshes.found(tasks_url=url)
    server.tasks.serve(ReadFile, concurrency=2, grace=0)
    endless = await server.tasks.submit(ReadFile(""), id="endless")
    with pytest.raises(TaskFailed):
        await (await server.tasks.submit(ReadFile("later"), id="read")).result()

    async with started("jobs --watch") as watch:
        await asyncio.wait_for(watch.stdout.readuntil(b"server  [##########..........]  50%\nread "), SAFETY_S)
    shown = json.loads(await output_of("jobs show read"))
    assert (shown["fields"], shown["error"]["type"]) == ({"path": "later"}, "FileNotFoundError")

    assert "cannot cancel 'read', whose status is failed" in await error_of("jobs cancel read endless")
    with pytest.raises(TaskCancelled):
        await endless.result()
    (tmp_path / "later").write_text("there")
    await output_of("jobs repeat read")
    assert await (await server.tasks.get("read")).result() == "there"


@pytest.mark.slow
async def test_a_request_waits_for_a_member_that_is_not_running(meshes):
    server = await meshes.found()
    await server.tasks.submit(ReadFile(""), id="x")
    await server.stop()
    assert "no job 'y'" in await error_of("jobs cancel x y --home server")
    code, _, errors = await run("jobs cancel x --home server")
    assert (code, "is stored" in errors) == (0, True)
    [listed] = json.loads(await output_of("jobs --json --status waiting --home server"))
    assert (listed["id"], listed["request"]) == ("x", "cancel")
    with pytest.raises(TaskCancelled):
        await (await (await meshes.start("server")).tasks.get("x")).result()


async def test_a_job_that_is_to_be_repeated_is_listed_as_waiting_and_can_be_cancelled(meshes):
    server = await meshes.found()
    for job_id in ("again", "withdrawn", "untouched"):
        await (await server.tasks.submit(ReadFile(""), id=job_id)).cancel()
    await server.stop()
    assert (await run("jobs repeat again withdrawn --home server"))[0] == 0
    assert (await output_of("jobs --status waiting --home server")).count("cancelled, to repeat") == 2
    assert (await run("jobs cancel withdrawn --home server"))[0] == 0
    [listed] = json.loads(await output_of("jobs --json --status waiting --home server"))
    assert listed["id"] == "again"
    code, _, errors = await run("jobs cancel untouched --home server")
    assert (code, "whose status is cancelled" in errors, "is stored" in errors) == (1, True, False)

    server = await meshes.start("server")
    await until(lambda: "again" in server.tasks._submitter.jobs)  # it gets all requests at once
    assert [(await server.tasks.get(each)).status for each in ("again", "withdrawn")] == ["waiting", "cancelled"]


def test_a_watched_row_fits_the_terminal():
    job = {"id": "0" * 22 + "1d", "kind": "Summarise", "status": "running", "attempt": 1, "worker": "w" * 63}
    row = _as_text([job | {"progress": 0.5, "request": None}], {}, 80).splitlines()[1]
    assert row == "000~00001d  Summarise  running  1        www~wwwwww  [##########..........]  50%"


async def test_a_worker_refuses_a_package_with_two_classes_of_one_name(meshes, tmp_path):
    (package := tmp_path / "shop").mkdir()
    for name in ("drafts", "users"):
        (package / f"{name}.py").write_text("from peercore.tasks import Task\nclass Delete(Task): process = print")
    (package / "__init__.py").write_text("from .drafts import Delete as A\nfrom .users import Delete as B")
    line = f"worker shop --listen tcp://127.0.0.1:0 --join {await (await meshes.found()).invite('w')}"
    assert "cannot serve both shop.drafts.Delete and shop.users.Delete" in await error_of(line)


@pytest.mark.linux_only("processes=True")
async def test_a_worker_replaces_its_children_after_max_tasks_per_child(meshes, tmp_path):
    (tmp_path / "work.py").write_text(
        "import os\nfrom peercore.tasks import Task\nclass ReadFile(Task):\n  path: str\n  process = os.getpid"
    )
    server = await meshes.found()
    line = f"worker work --max-tasks-per-child 1 --listen tcp://127.0.0.1:0 --join {await server.invite('w')}"
    code, _, errors = await run(line)
    assert code == 2
    assert "requires --processes" in errors
    async with started(f"{line} --processes") as worker:
        await next_json(worker)
        assert len({pid async for pid in server.tasks.map([ReadFile("a"), ReadFile("b")])}) == 2


PARENT = """
from pathlib import Path
from peercore.tasks import Task

class Child(Task):
    def process(self):
        return "findings"

    def success(self, result):
        Path(self.id).touch()

class ReadFile(Task):
    path: str

    async def process(self):
        return await (await self.mesh.tasks.submit(Child(), id=self.path)).result()
"""


@pytest.mark.parametrize("is_shared", [False, True])
async def test_a_worker_shares_the_job_store_only_with_share_jobs(meshes, monkeypatch, queue_url, tmp_path, is_shared):
    (tmp_path / "work.py").write_text(PARENT)
    monkeypatch.setenv("PEERCORE_TASKS_URL", f'"{queue_url}"')
    server = await meshes.found(tasks_url=queue_url)
    line = f"worker work --ephemeral --listen tcp://127.0.0.1:0 --join {await server.invite('w')}"
    async with started(line + " --share-jobs" * is_shared) as worker:
        await next_json(worker)
        assert await (await server.tasks.submit(ReadFile("first"))).result(SAFETY_S) == "findings"
        if is_shared:
            assert await (await server.tasks.get("first")).result() == "findings"
            await server.tasks.submit(type("Child", (Task,), {"success": print})(), id="orphan", delay=1)
            await server.stop()
            await until((tmp_path / "orphan").exists)
        else:
            with pytest.raises(KeyError):
                await server.tasks.get("first")


async def test_share_jobs_requires_a_url(meshes, monkeypatch, tmp_path):
    (tmp_path / "work.py").write_text(PARENT)
    line = f"worker work --share-jobs --listen tcp://127.0.0.1:0 --join {await (await meshes.found()).invite('w')}"
    code, _, errors = await run(line)
    assert (code, "PEERCORE_TASKS_URL" in errors) == (2, True)
    monkeypatch.setenv("PEERCORE_TASKS_URL", "mysql://ann:secret@127.0.0.1/jobs")
    errors = await error_of(line)
    assert ("postgresql://" in errors, "secret" in errors) == (True, False)
