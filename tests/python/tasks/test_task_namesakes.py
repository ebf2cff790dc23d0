"""Task classes of one name, and classes that move to another module."""

import sys
from types import SimpleNamespace

import pytest
from task_steps import Step
from waiting import until

from peercore.base.log_throttle import LogThrottle
from peercore.mesh.tasks import classes
from peercore.tasks import Task


@pytest.fixture(autouse=True)
def _no_earlier_namesakes(monkeypatch):
    classes.CLASSES.pop("Delete", None)
    monkeypatch.setattr(classes, "_logged", set())
    monkeypatch.setattr(classes, "_log_throttle", LogThrottle(30, 60))


def define(module, outer=""):
    body = {"process": lambda self: module + outer, "failure": lambda self, _: Step.team.hooks.append(module + outer)}
    return type("Delete", (Task,), body | {"__module__": module, "__qualname__": f"{outer}Delete"})


async def cancel_after_a_restart(team, job):
    await team.boss.stop()
    await team.boss.start()
    assert await job.cancel()


async def test_serve_refuses_a_namesake_from_another_module_and_keeps_the_first(team):
    team.tasks.serve(define("drafts"))
    team.tasks.serve(reloaded := define("drafts"))
    with pytest.raises(ValueError, match=r"both drafts\.Delete and users\.Delete"):
        team.tasks.serve(define("users"))
    assert await (await team.tasks.submit(reloaded())).result() == "drafts"


async def test_a_namesake_within_one_module_is_served_with_a_warning(team, caplog):
    team.tasks.serve(define("shop", "Drafts."))
    team.tasks.serve(define("shop", "Users."))
    assert "serves shop.Users.Delete in place of shop.Drafts.Delete" in caplog.text


async def test_a_second_class_from_one_factory_is_served_with_a_warning(team, caplog):
    team.tasks.serve(first := define("shop", "make.<locals>."))
    team.tasks.serve(first, concurrency=2)
    assert "in place of" not in caplog.text
    team.tasks.serve(define("shop", "make.<locals>."))
    assert "in place of shop.Delete" in caplog.text


async def test_a_script_is_no_other_module_than_its_import(team, monkeypatch):
    monkeypatch.setitem(sys.modules, "__mp_main__", SimpleNamespace(__file__="/srv/shop.py"))
    team.tasks.serve(define("__mp_main__"))
    team.tasks.serve(define("shop"))
    assert list(classes.CLASSES["Delete"]) == ["shop"]


async def test_a_worker_warns_once_that_it_runs_a_namesake(team, caplog):
    await team.worker(cls=define("users"))
    task = define("drafts")()
    del classes.CLASSES["Delete"]["drafts"]  # the worker's process has never imported it
    assert [each async for each in team.tasks.map([task] * 2)] == ["users"] * 2
    lines = [each for each in caplog.records if "runs users.Delete for the jobs of drafts.Delete" in each.message]
    assert [each.levelname for each in lines] == ["WARNING"]


def test_a_subclass_of_the_same_name_stands_in_without_a_warning(caplog):
    classes.warn_if_origin_differs(type("Delete", (define("drafts"),), {"__module__": "worker"}), "drafts")
    assert not caplog.text


@pytest.mark.parametrize(("own", "other"), [(["drafts"], ["users"]), (["shop", "Drafts."], ["shop", "Users."])])
async def test_a_stored_job_gets_the_hook_of_its_own_class(team, own, other):
    job = await team.tasks.submit(define(*own)())
    define(*other)
    await cancel_after_a_restart(team, job)
    await until(lambda: team.hooks == ["".join(own)])


async def test_a_class_may_move(team, caplog):
    job = await team.tasks.submit(define("old")())
    del classes.CLASSES["Delete"]
    define("new")
    await cancel_after_a_restart(team, job)
    await until(lambda: team.hooks == ["new"])
    assert "uses new.Delete as the class for the jobs of old.Delete" in caplog.text


async def test_a_hook_stays_due_among_namesakes_until_its_module_is_imported(team, caplog):
    job = await team.tasks.submit(define("drafts")())
    del classes.CLASSES["Delete"]
    define("users")
    define("orders")
    await cancel_after_a_restart(team, job)
    await until(lambda: "each of users, orders has a Delete" in caplog.text)
    define("drafts")
    await until(lambda: team.hooks == ["drafts"])


def test_a_job_without_a_module_gets_the_latest_class_and_a_warning_if_there_are_several(caplog):
    assert define("drafts") is classes.find("Delete", None)
    assert not caplog.text
    assert define("users") is classes.find("Delete", None)
    assert "from an unknown module" in caplog.text
