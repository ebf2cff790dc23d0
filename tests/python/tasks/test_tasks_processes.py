"""Attempts in child processes."""

import asyncio
import importlib
import os
import signal
import subprocess
import sys
from decimal import Decimal
from pathlib import Path

import child_tasks
import pytest
from child_tasks import Act, Halve
from waiting import SAFETY_S, until

from peercore import SyncMesh
from peercore.errors import TaskFailed
from peercore.tasks import Task

pytestmark = [pytest.mark.integration, pytest.mark.linux_only("processes=True")]

SCRIPT = """
import asyncio, multiprocessing, os
from peercore import Mesh
from peercore.tasks import Task

class Pid(Task):
    def process(self):
        with multiprocessing.get_context("spawn").Pool(1) as pool:
            return pool.apply(os.getppid)

async def main():
    async with Mesh(None, create=True, listen=None) as mesh:
        mesh.tasks.serve(Pid, processes=True)
        print(await (await mesh.tasks.submit(Pid())).result() != os.getpid())
"""
GUARD = 'if __name__ == "__main__":\n    '


def is_running(pid):
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] != "Z"
    except OSError:
        return False


async def run(team, what, **options):
    return await (await team.tasks.submit(Act(what), **options)).result()


async def begin(team, path, **options):
    """Return a job that waits, with the ids of its process and of the program that it has started."""
    job = await team.tasks.submit(Act("wait", str(path)), **options)
    await until(lambda: job.progress == 0.5)
    return job, [int(each) for each in path.read_text().split()]


async def test_one_child_runs_attempt_after_attempt_and_ends_with_the_mesh(team):
    team.tasks.serve(Act, processes=True)
    first = await team.tasks.submit(Act("pid"))
    pid = await first.result()
    assert await run(team, "describe", id="a", after=[first]) == ["a", 1, "boss", [pid], "1.5"]
    assert (await run(team, "later"), await run(team, "start_and_end_a_program")) == ("awaited", True)
    with pytest.raises(TaskFailed, match="SystemExit"):
        await run(team, "leave")
    with pytest.raises(TaskFailed, match="processes=True runs it in a child"):
        await run(team, "use_mesh")
    with pytest.raises(TaskFailed, match="LookupError"):
        await run(team, "fail")
    assert await run(team, "pid") == pid != os.getpid()
    await team.boss.stop()
    assert not is_running(pid)


@pytest.mark.parametrize(
    "what", ["a_task", "a_timer", "a_thread", "a_program", "an_orphan", "an_alarm", "work_in_the_executor"]
)
async def test_what_a_failed_attempt_has_left_running_ends_with_its_child(team, tmp_path, what):
    team.tasks.serve(Act, processes=True)
    pid = await run(team, "use_the_executor" if "executor" in what else "pid")
    with pytest.raises(TaskFailed, match="LookupError"):
        await (await team.tasks.submit(Act(f"leave_{what}", str(tmp_path / "cleaned up")))).result()
    assert not is_running(pid)
    assert (tmp_path / "cleaned up").exists() == (what == "a_task")
    assert await run(team, "pid") != pid


async def test_an_attempt_that_closes_the_childs_loop_fails_no_later_one(team):
    team.tasks.serve(Act, processes=True)
    acts = "close_the_loop", "close_the_loop", "unset_the_loop", "close_the_loop", "use_the_executor"
    assert len({await run(team, each) for each in acts}) == 1


@pytest.mark.parametrize("processes", [False, True])
async def test_a_task_fails_with_the_error_of_a_package_that_lacks_a_module(team, tmp_path, monkeypatch, processes):
    monkeypatch.syspath_prepend(tmp_path)
    (tmp_path / "broken_package").mkdir()
    (tmp_path / "broken_package/__init__.py").write_text("import broken_package.native")
    team.tasks.serve(Act, processes=processes)
    job = await team.tasks.submit(Act("import_a_broken_package"))
    with pytest.raises(TaskFailed, match=r"No module named 'broken_package\.native'") as failure:
        await job.result(20)
    assert failure.value.type == "ModuleNotFoundError"


async def test_typed_values_reach_a_child_and_come_back(team):
    team.tasks.serve(Halve, processes=True)
    assert await (await team.tasks.submit(Halve(Decimal(3)))).result() == Decimal("1.5")


async def test_a_worker_whose_children_cannot_import_the_class_leaves_its_jobs(team, tmp_path, monkeypatch, capfd):
    monkeypatch.syspath_prepend(tmp_path)
    text = "from peercore.tasks import Task\nclass Late(Task):\n    def process(self):\n        return 1\n"
    (tmp_path / "late_tasks.py").write_text(text)
    cls = importlib.import_module("late_tasks").Late
    (tmp_path / "late_tasks.py").write_text("import peercore\npeercore.SyncMesh(None, create=True).start()\n")
    team.tasks.serve(cls, processes=True)
    job = await team.tasks.submit(cls())
    await until(lambda: "refuses such jobs" in str(team.tasks.overview(1)))
    assert "start the mesh only in" in capfd.readouterr().err
    await team.worker(cls=cls)
    assert await job.result() == 1


async def test_a_crash_fails_only_its_attempt(team, tmp_path):
    team.tasks.serve(Act, processes=True, concurrency=2)
    beside, _ = await begin(team, tmp_path / "ids")
    for what, cause in ("crash", "killed by SIGSEGV"), ("vanish", "exited with code 3"):
        with pytest.raises(TaskFailed, match=cause) as failure:
            await run(team, what)
        assert failure.value.type == "ProcessDied"
    assert await run(team, "crash", retries=1) is None
    os.kill(idle := await run(team, "pid"), signal.SIGKILL)
    await until(lambda: not is_running(idle))
    assert await run(team, "pid") != idle
    (tmp_path / "ids").unlink()
    assert await beside.result() == 1


@pytest.mark.parametrize("cause", ["cancel", "timeout", "stop"])
async def test_the_child_is_killed_with_its_programs(team, tmp_path, cause):
    team.tasks.serve(Act, processes=True, grace=0)
    job, pids = await begin(team, tmp_path / "ids", timeout=2 if cause == "timeout" else None)
    if cause != "timeout":
        await (job.cancel() if cause == "cancel" else team.boss.stop())
    await until(lambda: not any(map(is_running, pids)))
    if cause != "stop":
        with pytest.raises(TaskFailed, match="cancelled" if cause == "cancel" else "more than 2 s"):
            await job.result()
        assert await run(team, "pid", timeout=0.2) not in pids  # which is less than a child's start


@pytest.mark.parametrize("ending", [signal.SIGTERM, signal.SIGKILL])
async def test_the_commands_children_ignore_signals_and_never_outlive_it(team, tmp_path, ending):
    command = [sys.executable, "-m", "peercore", "mesh", "worker", child_tasks.__file__, "--processes", "--ephemeral"]
    command += ["--join", await team.boss.invite(), "--listen", "tcp://127.0.0.1:0"]
    with await asyncio.to_thread(subprocess.Popen, command, stdout=subprocess.DEVNULL) as worker:
        try:
            job, pids = await begin(team, tmp_path / "ids")
            for number in (signal.SIGTERM, signal.SIGINT):
                os.kill(pids[0], number)
            worker.send_signal(ending)
            if ending == signal.SIGTERM:
                (tmp_path / "ids").unlink()
                assert await job.result() == 1
            await until(lambda: worker.poll() is not None and not any(map(is_running, pids)))
        finally:
            worker.kill()


async def test_a_class_that_a_child_cannot_import_is_refused(team):
    class Local(Task):
        def process(self):
            pass

    with pytest.raises(TypeError, match="import Local, but it is not defined at the top level"):
        team.tasks.serve(Local, processes=True)


@pytest.mark.parametrize(
    ("arguments", "start", "expected"),
    [
        (["program.py"], GUARD, "True"),
        (["program.py"], f"Mesh(None, create=True).tasks.serve(Pid, processes=True)\n{GUARD}", "True"),
        (["-m", "program"], GUARD, "True"),
        (["program.py"], "", "would run again in each child"),
        (["program.py"], f"{GUARD}class Pid(Pid): pass\n    ", "defined under"),
        (["-"], GUARD, "not defined in a file"),
    ],
)
async def test_a_class_in_the_programs_script(tmp_path, arguments, start, expected):
    (tmp_path / "program.py").write_text(text := f"{SCRIPT}\n{start}asyncio.run(main())\n")
    options = {"cwd": tmp_path, "input": text, "capture_output": True, "text": True, "timeout": SAFETY_S}
    done = await asyncio.to_thread(subprocess.run, [sys.executable, *arguments], **options)
    assert expected in (done.stdout + done.stderr).splitlines()[-1]


@pytest.mark.parametrize("processes", [False, True])
def test_a_synchronous_task_controls_its_retries(processes):
    with SyncMesh(None, create=True, listen=None) as mesh:
        mesh.tasks.serve(Act, processes=processes)
        hopeless = mesh.tasks.submit(Act("give_up"), retries=3, retry_delay=0)
        assert list(mesh.tasks.map([Act("postpone_once")], retry_delay=600)) == [2]
        with pytest.raises(TaskFailed, match="attempt 1"):
            hopeless.result(SAFETY_S)


async def test_a_crash_does_not_inherit_the_retry_later_of_an_earlier_attempt(team):
    team.tasks.serve(Act, processes=True)
    with pytest.raises(TaskFailed, match="ProcessDied"):
        await run(team, "postpone_and_vanish")
    assert team.tasks.get_stats()["attempts"] == 2


def test_a_child_exits_gracefully_after_max_tasks_per_child(tmp_path):
    with SyncMesh(None, create=True, listen=None) as mesh:
        mesh.tasks.serve(Act, processes=True, max_tasks_per_child=2)
        first, second, third = mesh.tasks.map([Act("note_the_exit", str(tmp_path))] * 3)
        assert first == second != third
        assert not is_running(first)
        assert (tmp_path / str(first)).exists()


DJANGO_WORKER = """
import os, django
from django.conf import settings
from peercore import SyncMesh

os.environ["DJANGO_SETTINGS_MODULE"] = "site_settings"
{setup}
from site_tasks import Check

with SyncMesh(None, create=True, listen=None) as mesh:
    mesh.tasks.serve(Check, processes=True)
    print(mesh.tasks.submit(Check()).result())
"""
DJANGO_TASKS = """
from django.apps import apps
from peercore.tasks import Task

CAN_IMPORT_MODELS = apps.ready

class Check(Task):
    def process(self):
        return CAN_IMPORT_MODELS
"""


@pytest.mark.parametrize(
    ("setup", "is_set_up"),
    [
        ("django.setup()", True),
        ("", False),
        ("settings.configure(); django.setup()", False),
        ("django.setup(); os.remove('site_settings.py')", False),
    ],
)
def test_a_child_sets_django_up_if_its_worker_did_so_from_a_module(tmp_path, setup, is_set_up):
    pytest.importorskip("django")
    (tmp_path / "site_settings.py").write_text("SECRET_KEY = 'test'")
    (tmp_path / "site_tasks.py").write_text(DJANGO_TASKS)
    (tmp_path / "manage.py").write_text(DJANGO_WORKER.format(setup=setup))
    output = subprocess.check_output([sys.executable, "manage.py"], cwd=tmp_path, text=True, timeout=SAFETY_S)
    assert output == f"{is_set_up}\n"


DJANGO_APP = """
import django.apps, sys

class Config(django.apps.AppConfig):
    name = "site_app"

    def ready(self):
        {ready}
"""
DJANGO_TASKS_WITH_MODEL = """
import django, sqlite3, sys
from peercore.tasks import Task

sys.modules["site_driver"] = sqlite3  # as pymysql.install_as_MySQLdb() does
{setup}
from django.contrib.contenttypes.models import ContentType

class Check(Task):
    def process(self):
        return ContentType._meta.app_config.label
"""


@pytest.mark.parametrize(
    ("ready", "worker_setup", "module_setup"),
    [
        ("import site_driver", "", "django.setup()"),
        ("import site_tasks", "", "django.setup()"),
        ("sys.modules['__main__'].SyncMesh", "django.setup()", ""),
    ],
    ids=["the module prepares the setup", "the setup imports the module", "ready() fails only in a child"],
)
def test_a_task_can_use_models_after_the_automatic_setup_has_failed(tmp_path, ready, worker_setup, module_setup):
    pytest.importorskip("django")
    (tmp_path / "site_settings.py").write_text("INSTALLED_APPS = ['django.contrib.contenttypes', 'site_app.Config']")
    (tmp_path / "site_app.py").write_text(DJANGO_APP.format(ready=ready))
    (tmp_path / "site_tasks.py").write_text(DJANGO_TASKS_WITH_MODEL.format(setup=module_setup))
    (tmp_path / "manage.py").write_text(DJANGO_WORKER.format(setup=worker_setup))
    output = subprocess.check_output([sys.executable, "manage.py"], cwd=tmp_path, text=True, timeout=SAFETY_S)
    assert output == "contenttypes\n"
