"""The jobs and the export that release 0.11.0 has written still work. The folder's README describes them."""

import asyncio
import json
import shutil
from datetime import datetime, timedelta
from pathlib import Path

import asyncpg
import pytest
from mesh_commands import output_of, own_folders  # noqa: F401
from queue_command import call
from queue_servers import new_database

from peercore import Mesh
from peercore.errors import EventsPruned
from peercore.tasks import Task, TaskFailed

SAMPLES = Path(__file__).parents[2] / "data/release_0_11_0"
# Members delete jobs by their age, so the tests move these times on as if the dump had just been made.
REJUVENATE = """CREATE TEMPORARY TABLE elapsed AS
        SELECT date_part('epoch', now()) - max(settled_at) AS seconds FROM public.peercore_jobs;
    UPDATE public.peercore_jobs SET settled_at = settled_at + seconds FROM elapsed;
    UPDATE public.peercore_failed_jobs
        SET settled_at = settled_at + seconds, kept_from = kept_from + seconds FROM elapsed"""


class Charge(Task):
    cents: int

    async def process(self):
        return self.cents + sum(self.inputs)


class Story(Task):
    def process(self):
        yield "again"


@pytest.fixture
async def tasks(postgres_server, monkeypatch):
    """The jobs of the sample's member, which is running. The commands act for it."""
    url = new_database(postgres_server)
    connection = await asyncpg.connect(url)
    await connection.execute((SAMPLES / "jobs.sql").read_text() + REJUVENATE)
    await connection.close()
    folder = Path(shutil.copytree(SAMPLES / "member", "member"))
    (folder / "identity.pem").chmod(0o600)
    monkeypatch.setenv("PEERCORE_TASKS_URL", url)
    monkeypatch.setenv("PEERCORE_HOME", str(folder))
    async with Mesh(folder, listen=None, tasks_url=url) as mesh:
        yield mesh.tasks


@pytest.mark.integration
async def test_its_failed_jobs_are_shown_and_repeated(tasks):
    with pytest.raises(TaskFailed, match="the provider is down"):
        await (await tasks.get("recent")).result()
    shown = json.loads(await output_of("jobs show archived"))
    assert (shown["fields"], shown["error"]["type"]) == ({"cents": 10}, "OSError")
    tasks.serve(Charge)
    await output_of("jobs repeat --failed --since 3d")
    assert [await (await tasks.get(each)).result() for each in ("archived", "recent")] == [11, 20]


@pytest.mark.integration
async def test_its_keyed_jobs_run_one_at_a_time_and_before_a_new_one(tasks):
    steps = []

    class Step(Task):
        name: str

        async def process(self):
            steps.append(self.name)
            await asyncio.sleep(0.01)
            steps.append(self.name)

    new = await tasks.submit(Step("new"), key="order-7")
    tasks.serve(Step, concurrency=4)
    await new.result()
    assert steps == ["first", "first", "second", "second", "third", "third", "new", "new"]


@pytest.mark.integration
async def test_its_job_with_output_has_its_result_and_knows_that_the_items_are_gone(tasks):
    tasks.serve(Story)
    job = await tasks.get("story")
    assert await job.result() == "the end"
    with pytest.raises(EventsPruned):
        await anext(job.events())
    await job.repeat()
    assert [each.item async for each in job.events()] == ["again"]


async def test_its_export_keeps_a_messages_delay(open_queue, queue_path, wall_clock):
    export = SAMPLES / "export.jsonl"
    due = datetime.fromisoformat(json.loads(export.read_text().splitlines()[1])["next_retry_at"])
    assert await asyncio.to_thread(call, "import", queue_path, export) == 0
    wall_clock.now = due.timestamp() - 1
    assert [each.message_id for each in await open_queue().mark_peer_online("bob")] == ["receipt"]
    wall_clock.advance(2)
    _, reminder = await open_queue().mark_peer_online("bob")
    assert (reminder.message_id, reminder.payload) == ("reminder", {"text": "grün"})
    assert due + timedelta(hours=1) <= reminder.expires_at < due + timedelta(hours=1, seconds=2)
