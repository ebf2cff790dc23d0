"""The queue against a model in memory: random calls on two handles, cancellations, reopenings, a clock of its own."""

import asyncio
import shutil
import tempfile
from pathlib import Path

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, rule, run_state_machine_as_test
from queue_files import WallClock, execute, is_url, rows_of
from queue_model import Model, expiry
from queue_servers import new_schema

from peercore.services.persistent_offline_queue import MessageIdConflict, PersistentOfflineQueue

RECIPIENTS = st.sampled_from(["bob", "carol", "dävé"])
NUMBERS = st.integers(0, 11)
HANDLES = st.integers(0, 1)
MESSAGES = st.tuples(
    RECIPIENTS, st.integers(0, 2), st.sampled_from([1, 5, 9]), st.sampled_from([1, 3]), st.sampled_from([0.5, 72])
)


class QueueMachine(RuleBasedStateMachine):
    """Drives two queues on one file, and the model beside them."""

    journal_mode = "delete"

    def __init__(self, url=None):
        super().__init__()
        self.folder = Path(tempfile.mkdtemp())
        self.path = url or self.folder / "queue.db"
        self.loop = asyncio.new_event_loop()
        self.clock = WallClock()
        self.model = Model()
        self.queues = []

    def run(self, coroutine):
        return self.loop.run_until_complete(coroutine)

    @initialize()
    def open(self):
        self.queues = [self.make() for _ in range(2)]

    def make(self):
        return PersistentOfflineQueue(
            str(self.path), clock=self.clock, retry_jitter=0, journal_mode=self.journal_mode, busy_timeout=30.0
        )

    def teardown(self):
        for queue in self.queues:
            self.run(queue.close())
        assert is_url(self.path) or not self.path.exists() or execute(self.path, "PRAGMA integrity_check") == [("ok",)]
        self.loop.close()
        shutil.rmtree(self.folder)

    def name(self, number):
        return f"message {number}"

    def enqueue(self, handle, number, message):
        recipient, content, priority, max_retries, ttl_hours = message
        return self.queues[handle].enqueue(
            *("alice", recipient, "note", {"content": content}),
            priority=priority,
            max_retries=max_retries,
            ttl_hours=ttl_hours,
            message_id=self.name(number),
        )

    def put_in_model(self, number, message):
        recipient, content, priority, max_retries, ttl_hours = message
        now = self.clock.now
        return self.model.put(
            *(self.name(number), recipient, content, priority, max_retries),
            *(expiry(now, ttl_hours), now),
        )

    @rule(handle=HANDLES, number=NUMBERS, message=MESSAGES)
    def put(self, handle, number, message):
        stored = self.put_in_model(number, message)
        try:
            assert self.run(self.enqueue(handle, number, message)) == self.name(number)
            assert stored
        except MessageIdConflict:
            assert not stored

    @rule(handle=HANDLES, numbers=st.lists(NUMBERS, min_size=2, max_size=6, unique=True), message=MESSAGES)
    def put_several_at_once(self, handle, numbers, message):
        async def together():
            return await asyncio.gather(
                *(self.enqueue(handle, number, message) for number in numbers), return_exceptions=True
            )

        results = self.run(together())
        stored = [self.put_in_model(number, message) for number in numbers]
        assert [result == self.name(number) for number, result in zip(numbers, results, strict=True)] == stored

    @rule(handle=HANDLES, number=NUMBERS, message=MESSAGES, ticks=st.integers(0, 6))
    def put_and_cancel(self, handle, number, message, ticks):
        async def cancelled():
            task = asyncio.ensure_future(self.enqueue(handle, number, message))
            for _ in range(ticks):
                await asyncio.sleep(0)
            task.cancel()
            await asyncio.gather(task, return_exceptions=True)
            return await self.queues[handle].find(self.name(number))

        known = self.name(number) in self.model.messages
        if self.run(cancelled()) is not None and not known:
            assert self.put_in_model(number, message)

    @rule(handle=HANDLES, number=NUMBERS)
    def deliver(self, handle, number):
        self.model.deliver(self.name(number), self.clock.now)
        assert self.run(self.queues[handle].mark_delivered(self.name(number))) is None

    @rule(handle=HANDLES, number=NUMBERS)
    def fail(self, handle, number):
        expected = self.model.fail(self.name(number), self.clock.now)
        assert self.run(self.queues[handle].mark_failed(self.name(number), "error")) is expected

    @rule(handle=HANDLES, recipient=RECIPIENTS)
    def come_online(self, handle, recipient):
        self.model.offline.discard(recipient)
        listed = self.run(self.queues[handle].mark_peer_online(recipient))
        assert [message.message_id for message in listed] == self.model.pending(recipient, self.clock.now)

    @rule(handle=HANDLES, recipient=RECIPIENTS)
    def go_offline(self, handle, recipient):
        self.model.offline.add(recipient)
        self.run(self.queues[handle].mark_peer_offline(recipient))

    @rule(handle=HANDLES)
    def retry_list(self, handle):
        listed = self.run(self.queues[handle].get_messages_for_retry())
        assert [message.message_id for message in listed] == self.model.due(self.clock.now)

    @rule(handle=HANDLES, days=st.sampled_from([0, 1, 7]))
    def clean(self, handle, days):
        assert self.run(self.queues[handle].cleanup_expired(days)) == self.model.cleanup(self.clock.now, days)

    @rule(seconds=st.sampled_from([0.25, 1.0, 1.5, 5.0, 400.0, 1801.0, 90_000.0]))
    def wait(self, seconds):
        self.clock.advance(seconds)

    @rule(handle=HANDLES)
    def close(self, handle):
        self.run(self.queues[handle].close())

    @rule(handle=HANDLES)
    def reopen(self, handle):
        self.run(self.queues[handle].close())
        self.queues[handle] = self.make()

    @invariant()
    def agree(self):
        if not self.queues:
            return
        stats = self.run(self.queues[1].get_stats())
        assert tuple(vars(stats).values()) == self.model.numbers()
        rows = self.run(self.queues[0].records()) if is_url(self.path) else rows_of(self.path)
        states = {row["message_id"]: (row["status"], row["retry_count"]) for row in rows}
        assert states == {
            message_id: (message.status, message.retry_count) for message_id, message in self.model.messages.items()
        }


class WalQueueMachine(QueueMachine):
    journal_mode = "wal"


@pytest.fixture(params=["delete", "wal", pytest.param("postgres", marks=pytest.mark.integration)])
def machine(request):
    if request.param != "postgres":
        return WalQueueMachine if request.param == "wal" else QueueMachine
    server = request.getfixturevalue("postgres_server")
    return lambda: QueueMachine(new_schema(server))


@pytest.mark.integration
def test_queue_agrees_with_the_model(machine):
    run_state_machine_as_test(machine, settings=settings(max_examples=6, stateful_step_count=25))


@pytest.mark.soak
def test_queue_agrees_with_the_model_for_long(machine):
    run_state_machine_as_test(machine, settings=settings(max_examples=250, stateful_step_count=50))
