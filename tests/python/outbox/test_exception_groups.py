"""`RetryLater` and `DoNotRetry` mean the same inside a task group, wherever they are understood."""

import pytest
from waiting import until

from peercore import Mesh
from peercore.errors import DoNotRetry, RetryLater, TaskFailed
from peercore.outbox.errors import ungrouped
from peercore.services.persistent_offline_queue import DeliveryWorker
from peercore.tasks import Task


def group(*errors):
    return ExceptionGroup("unhandled errors in a TaskGroup", errors)


def raise_next(errors):
    if errors:
        raise errors.pop(0)


def test_a_group_stands_for_its_errors_only_if_they_agree():
    longest, final = RetryLater(9), DoNotRetry("gone")
    assert ungrouped(group(RetryLater(1), group(longest))) is longest
    assert ungrouped(group(final, DoNotRetry())) is final
    for error in KeyError(), longest, group(longest, final), group(longest, KeyError()), group(final, KeyError()):
        assert ungrouped(error) is error


@pytest.mark.parametrize(
    ("error", "max_retries", "outcome"), [(RetryLater(60), 1, "postponed"), (DoNotRetry(), 5, "dead")], ids=repr
)
async def test_a_delivery_worker(queue, error, max_retries, outcome):
    async def send(message):
        raise group(error)

    await queue.enqueue("alice", "bob", "note", {}, max_retries=max_retries)
    async with DeliveryWorker(queue, send) as worker:
        await worker.idle()
    assert [name for name in ("postponed", "retried", "dead") if worker.stats()[name]] == [outcome]


async def test_a_message_handler():
    errors = [group(RetryLater(0)), group(RetryLater(0)), group(DoNotRetry("gone")), KeyError()]
    mesh = Mesh(None, create=True, name="ann", listen=None)
    mesh.on("note", lambda message: raise_next(errors), retries=1)

    async with mesh:
        await mesh.send("ann", "note")
        await until(lambda: mesh.get_stats()["mail_dead_letters"])
        (letter,) = await mesh.dead_letters()
    assert (letter.error, len(errors)) == ("DoNotRetry: gone", 1)


async def test_a_task_and_its_hook():
    errors = [group(RetryLater(0)), group(RetryLater(0)), group(DoNotRetry("gone")), KeyError()]
    hook_errors = [group(RetryLater(0)), group(RetryLater(0))]

    class Grouped(Task):
        async def process(self):
            raise_next(errors)

        async def failure(self, error):
            raise_next(hook_errors)

    async with Mesh(None, create=True, name="ann", listen=None) as mesh:
        mesh.tasks.serve(Grouped)
        with pytest.raises(TaskFailed, match="DoNotRetry: gone"):
            await (await mesh.tasks.submit(Grouped(), retries=1)).result()
        await until(lambda: not hook_errors)
    assert len(errors) == 1
