"""The queue on a Python that has its own copy of SQLite, as uv's has. A renamed copy of the library imitates that."""

import _sqlite3
import json
import os
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor, wait
from pathlib import Path

import pytest
from queue_files import execute, rows_of
from stack_process import TIMEOUT_S, python

from benchmarks import last_release
from peercore.services.persistent_offline_queue import PersistentOfflineQueue
from tests.python.deployment import two_sqlite_scenarios as scenarios
from tests.python.deployment.two_sqlite_scenarios import MESSAGES_PER_WRITER
from tests.python.queue.queue_process import BASELINE, NATIVE, QueueProcess

pytestmark = pytest.mark.integration

LIBRARY = b"libsqlite3.so"
HAS_SHARED_SQLITE = hasattr(_sqlite3, "__file__") and LIBRARY in Path(_sqlite3.__file__).read_bytes()


@pytest.fixture(scope="module")
def two_copies(tmp_path_factory):
    """The environment variables that give Python's sqlite3 module a library of its own."""
    if not HAS_SHARED_SQLITE:
        return {}
    folder = tmp_path_factory.mktemp("sqlite")
    mappings = Path("/proc/self/maps").read_text().splitlines()
    library = next(line.split()[-1] for line in mappings if LIBRARY.decode() in line)
    for source, name in ((library, "libsqliteX.so.0"), (library, "libsqliteX.so"), (_sqlite3.__file__, "_sqlite3.so")):
        (folder / name).write_bytes(Path(source).read_bytes().replace(LIBRARY, b"libsqliteX.so"))
    return {
        name: os.pathsep.join(filter(None, [str(folder), os.environ.get(name)]))
        for name in ("LD_LIBRARY_PATH", "PYTHONPATH")
    }


@pytest.fixture(params=["delete", "wal"])
def journal(request):
    return request.param


@pytest.fixture
async def path(tmp_path, journal):
    """The file of an empty queue."""
    async with PersistentOfflineQueue(tmp_path / "queue.db", journal_mode=journal):
        return tmp_path / "queue.db"


def run(scenario, path, journal, environ):
    done = python(scenarios.__file__, scenario.__name__, path, journal, environ=environ)
    assert done.returncode == 0, done.stderr
    return done.stdout.strip()


def assert_intact(path, messages):
    assert execute(path, "PRAGMA integrity_check") == [("ok",)]
    assert len(rows_of(path)) == messages


@pytest.mark.parametrize("side", [BASELINE, pytest.param(NATIVE, marks=pytest.mark.released, id="released")])
def test_queues_the_application_and_another_process_share_a_file(path, journal, two_copies, side, monkeypatch):
    with monkeypatch.context() as patch:
        if side == NATIVE:
            assert last_release.FOLDER.exists(), "run make released"
            patch.setenv("PYTHONPATH", str(last_release.FOLDER))
        other = QueueProcess(side, path)
    with other, ThreadPoolExecutor(1) as thread:
        stored = other.call("put_many", "bob", 1, "other")
        application = thread.submit(run, scenarios.share_the_file, path, journal, two_copies)
        while wait([application], timeout=0.02).not_done:
            stored += other.call("put_many", "bob", 1, "other")
        application.result()
    assert_intact(path, 2 * MESSAGES_PER_WRITER + len(stored))


def test_closing_a_queue_keeps_the_applications_locks(path, journal, two_copies):
    run(scenarios.close_during_a_transaction, path, journal, two_copies)


def test_a_forked_child_and_its_parent_both_write(path, journal, two_copies):
    run(scenarios.fork_and_write, path, journal, two_copies)
    assert_intact(path, 2 * MESSAGES_PER_WRITER)


@pytest.mark.parametrize("journal", ["wal"])  # in which an idle queue holds locks
def test_a_child_does_not_keep_the_locks_of_its_dead_parent(path, journal, two_copies):
    command = [sys.executable, scenarios.__file__, scenarios.die_before_the_child.__name__, path, journal]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen(command, env=os.environ | two_copies, **pipes) as parent:
        assert parent.stdout.readline() == b"forked\n"
        assert parent.wait(TIMEOUT_S) == 0
        for name in (path, f"{path}-shm"):
            with open(name, "rb") as file:
                assert scenarios.lock_owner(file) is None


@pytest.mark.skipif(not HAS_SHARED_SQLITE, reason="this Python never shares its SQLite")
@pytest.mark.parametrize("journal", ["wal"])
def test_only_a_process_with_two_copies_uses_ofd_locks(path, journal, two_copies):
    assert run(scenarios.print_lock_kind, path, journal, two_copies) == "ofd"
    assert run(scenarios.print_lock_kind, path, journal, {}) == "posix"


def test_doctor_does_not_warn_about_two_copies(two_copies):
    report = json.loads(python("-m", "peercore", "doctor", "--json", environ=two_copies).stdout)
    assert not [warning for warning in report["warnings"] if "two copies" in warning]
