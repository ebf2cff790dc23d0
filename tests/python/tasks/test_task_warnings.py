"""Mistakes that would otherwise go unnoticed: a hung thread, and options that are set on the class."""

import threading
from datetime import timedelta

from waiting import until

from peercore.mesh.tasks import attempt
from peercore.tasks import Task


async def test_a_thread_that_outlasts_its_timeout_is_logged_and_counted(team, caplog, monkeypatch):
    monkeypatch.setattr(attempt, "_HUNG_AFTER_S", 0.2)
    supplier = threading.Event()

    class Hang(Task):
        def process(self):
            supplier.wait(60)

    team.tasks.serve(Hang)
    await team.tasks.submit(Hang(), id="poll-7", timeout=timedelta(milliseconds=100), retry_delay=timedelta(0))
    await until(lambda: team.tasks.get_stats()["hung"] == 1)
    for part in "'poll-7' is still running", "supplier.wait(60)", "processes=True":
        assert part in caplog.text
    supplier.set()
    await until(lambda: team.tasks.get_stats()["hung"] == 0)


async def test_an_option_as_a_class_attribute_is_warned_of_once(team, caplog):
    class Celerylike(Task):
        retries = 3
        timeout: float = 5

        @property
        def key(self):
            return "k"

        @classmethod
        def delay(cls):
            pass

        def process(self):
            pass

    await team.tasks.submit(Celerylike())
    team.tasks.serve(Celerylike)
    assert [each.split()[0] for each in caplog.messages if "no effect" in each] == ["Celerylike.retries"]
