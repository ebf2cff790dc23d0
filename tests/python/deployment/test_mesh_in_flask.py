"""The manual's recipe for Flask under gunicorn, as it stands there."""

import asyncio
import json
import os
import re
import signal
import sys
import urllib.request
from pathlib import Path

import pytest
from meshes import meshes  # noqa: F401
from waiting import SAFETY_S, until

from benchmarks import servers
from peercore.tasks import Task

PAGE = Path(__file__).parents[3] / "docs/how-to/synchronous_code.md"


class Count(Task):
    text: str

    def process(self):
        return len(self.text.split())


@pytest.mark.slow
@pytest.mark.parametrize("options", [[], ["--preload", "--threads", "4"]], ids=["late", "preload"])
async def test_any_worker_serves_any_job_also_after_a_reload(meshes, queue_url, tmp_path, options):  # noqa: F811
    for name, text in re.findall(r'```python title="(.*?)"\n(.*?)```', PAGE.read_text(), re.S):
        (tmp_path / name).write_text(text)
    (tmp_path / "my_tasks.py").write_text("from peercore.tasks import Task\nclass Count(Task):\n    text: str\n")
    worker, port = await meshes.found(), servers.free_port()
    environment = {"TICKET": await worker.invite(uses=None), "TASKS_URL": queue_url}
    command = [sys.executable, "-m", "gunicorn", "web:app", "--workers", "2", "--bind", f"127.0.0.1:{port}"]
    command += ["--no-control-socket", "--timeout", str(SAFETY_S), *options]

    def ask(path, body=None):
        with urllib.request.urlopen(f"http://127.0.0.1:{port}{path}", body, timeout=SAFETY_S) as response:
            return json.load(response)

    async def result_of(job):
        while (shown := await asyncio.to_thread(ask, f"/jobs/{job['id']}"))["status"] != "done":
            await asyncio.sleep(0.5)
        return shown["result"]

    server = servers.Server(command, tmp_path, port, "", environment=environment)
    try:
        await asyncio.to_thread(server.start)
        await until(lambda: len(worker.members) == 3)
        first_workers = [each for each in worker.members.values() if not each.is_lasting]
        jobs = [await asyncio.to_thread(ask, "/jobs", b"word " * count) for count in range(8)]
        os.kill(server.process_id, signal.SIGHUP)
        await until(lambda: all(each.status == "left" for each in first_workers))
        worker.tasks.serve(Count)
        assert await asyncio.wait_for(asyncio.gather(*map(result_of, jobs)), SAFETY_S) == list(range(8))
    finally:
        server.kill()
    assert "Traceback" not in (log := (tmp_path / "server.log").read_text()), log
