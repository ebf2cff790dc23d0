"""A queue in a process that has run out of file descriptors."""

import contextlib
import re
import resource
import sqlite3

import pytest
from queue_files import pending, put
from waiting import until

from peercore.services.persistent_offline_queue import DeliveryWorker, PersistentOfflineQueue

NAMES_THE_CAUSE = "(?i)too many open files"


@contextlib.contextmanager
def no_descriptors():
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    # The standard streams take all three. With 0, even poll() would fail, which the POSIX build's poller calls.
    resource.setrlimit(resource.RLIMIT_NOFILE, (3, limits[1]))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, limits)


async def test_writes_and_reads_name_the_cause_and_work_again_afterwards(queue):
    stored = await put(queue)
    with no_descriptors():
        for call in (put, put, pending):  # the first lacks its journal, and the others their connection
            with pytest.raises(sqlite3.OperationalError, match=NAMES_THE_CAUSE):
                await call(queue)
    assert await pending(queue) == [stored]


async def test_a_reader_does_not_take_the_journal_for_a_crash(queue, queue_path):
    await put(queue)
    async with PersistentOfflineQueue(queue_path, read_only=True) as reader:
        await reader.get_stats()
        with no_descriptors(), pytest.raises(sqlite3.OperationalError, match=NAMES_THE_CAUSE):
            await reader.get_stats()


async def test_a_worker_does_not_blame_the_disk(queue, caplog):
    with contextlib.ExitStack() as shortage:

        async def send(message):
            if not caplog.records:
                shortage.enter_context(no_descriptors())
            return True

        await put(queue)
        async with DeliveryWorker(queue, send):
            await until(lambda: "cannot be written" in caplog.text)
            shortage.close()
    assert re.search(NAMES_THE_CAUSE, caplog.messages[0])
    assert not re.search("disk|space", "".join(caplog.messages).replace(str(queue.db_path), ""))
