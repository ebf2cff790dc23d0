"""A `SyncMesh` that the exit stops. Python has shut its executors down by then, and so Django's async ORM fails."""

import subprocess
import sys

import pytest
from waiting import SAFETY_S

pytestmark = pytest.mark.integration

PROGRAM = """
import asyncio, atexit, sys, threading
from concurrent.futures import ThreadPoolExecutor
from peercore import SyncMesh
from peercore.tasks import Task

kind, is_first = sys.argv[1], sys.argv[2] == "first"
executor, has_begun, has_ended = ThreadPoolExecutor(1), threading.Event(), threading.Event()

async def query(*_):
    has_begun.set()
    try:
        while is_first:
            await asyncio.wrap_future(executor.submit(has_ended.wait, 0.01))
    finally:
        has_ended.set()

class Work(Task):
    success = query

    def process(self):
        pass

mesh = SyncMesh("state", create=True, listen=None)
mesh.start()
mesh.run(lambda inner: (inner.on("note", query), inner.tasks.serve(Work)))
if is_first:
    mesh.tasks.submit(Work()) if kind == "hook" else mesh.send(mesh.name, "note")
    atexit.register(has_ended.wait)  # so that the failure comes before the stop
assert has_begun.wait(30)
"""


@pytest.mark.parametrize("kind", ["hook", "mail"])
def test_what_fails_between_the_end_of_the_program_and_the_stop_comes_again(kind, tmp_path):
    def run(which):
        command = [sys.executable, "-c", PROGRAM, kind, which]
        return subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=SAFETY_S, check=True)

    assert "cannot schedule new futures" in run("first").stderr
    run("second")
