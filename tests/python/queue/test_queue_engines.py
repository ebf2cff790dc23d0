"""The queue's rules exist in C++ for a file, and in Python for PostgreSQL. The same calls get the same results."""

import random
from datetime import UTC, datetime
from types import SimpleNamespace

import pytest
from queue_servers import sql

from peercore._core import Lease
from peercore.outbox.store import ALONE, SUSPECT, Claim, ClaimRequest
from peercore.postgres.libpq import parse_url
from peercore.queue.engine import Engine, Filter, NewMessage
from peercore.queue.errors import MessageIdConflict, QueueFull
from peercore.queue.file_engine import FileEngine
from peercore.queue.handle import BEFORE_ALL_ROWS
from peercore.queue.options import QueueOptions
from peercore.queue.postgres.claim_sql import FUNCTION_NAME
from peercore.queue.postgres.engine import PostgresEngine
from peercore.queue.records import IMPORTED, attempt, normalized

pytestmark = pytest.mark.integration

SECOND = 1_000_000
TIMEOUT_S = 60
PEERS = ["bob", "carol", "dävé"]
IDS = [f"message {number}" for number in range(16)]
ALL_ROWS = Filter(status=None, recipient_id=None, created_before=None, message_ids=[])
COUNTERS_OF_COMMITS = {"commits", "largest_batch", "busy_waits"}


class Recorded:
    """An engine that records the names of the methods that were used."""

    def __init__(self, engine):
        self._engine, self.used = engine, set()

    def __getattr__(self, name):
        self.used.add(name)
        return getattr(self._engine, name)


class Program:
    """Random calls of one engine. Each step returns its results without row ids, which the engines choose freely."""

    def __init__(self, engine, seed, options):
        self.watch = options.expiry_watch
        self.engine, self.dice, self.at = Recorded(engine), random.Random(seed), 1_800_000_000 * SECOND

    async def step(self):
        pick = self.dice.choice
        self.at += pick([0, 0, 1, 3, 40]) * SECOND + 1000
        self.id, self.peer, self.owner = pick(IDS), pick(PEERS), pick(["one", "two"])
        self.flag, self.limit = pick([False, True]), pick([1, 2, 100])
        frequent = [self.enqueue, self.enqueue, self.fail, self.claim]
        rare = [self.deliver, self.set_peer, self.peer_online, self.take_due, self.renew, self.release, self.postpone]
        rare += [self.delete, self.replay, self.import_record, self.list_messages, self.inspect, self.expire]
        step = pick([*3 * frequent, *rare, self.promote])
        try:
            result = await step()
        except (MessageIdConflict, QueueFull) as error:
            result = repr(error)
        while await self.engine.sweep_orphans(1000)[0]:  # only a file keeps a deleted message's attempts until then
            pass
        return step.__name__, result, [row | {"id": 0} for row in await self.engine.records(ALL_ROWS, 0, 100)[0]]

    async def enqueue(self):
        pick = self.dice.choice
        ttl, priority = pick([100, 10_000]) * SECOND, pick([1, 5, 5, 1.5, "high", None])
        message = NewMessage(ttl, self.id, "alice", self.peer, "note", '{"n": 1}', priority, pick([1, 3, 9]))
        message = message._replace(delay_us=pick([0, 0, 0, 2, 200]) * SECOND)
        future, ticket = self.engine.enqueue(message, self.at)
        return await future, self.engine.withdraw(ticket)

    async def promote(self):
        await self.engine.promote(self.at)[0]

    async def deliver(self):
        message = SimpleNamespace(message_id=self.id, recipient_id="", expires_at=None)
        had_lease = not await self.engine.complete([Lease(self.owner, message)], self.at)[0]
        if not had_lease:
            await self.engine.mark_delivered(self.id, self.at)[0]
        return had_lease

    async def fail(self):
        owner, final = self.owner if self.flag else "", self.dice.random() < 0.2
        options = {"owner": owner, "jitter": 0.5, "final": final, "is_refusal": self.dice.random() < 0.3}
        return await self.engine.mark_failed(self.id, "no", self.at, **options)[0]

    async def postpone(self):
        cause = self.dice.choice(["", "no", "büsy"]), self.dice.random() < 0.3
        return await self.engine.postpone(self.id, self.owner if self.flag else "", 20.5, self.at, None, *cause)[0]

    async def set_peer(self):
        return await self.engine.set_peer(self.peer, self.flag, self.at)[0]

    async def peer_online(self):
        owner = self.owner if self.flag else ""
        return await self.engine.peer_online(self.peer, self.limit, owner, 30, self.at, True)[0]

    async def take_due(self):
        return await self.engine.take_due(self.limit, self.flag, self.owner, 30, self.at, True)[0]

    async def claim(self):
        """Follow a scan to its end, since the engines may pause it at different recipients."""
        named = self.dice.choice([{}, {self.peer: False}, {self.peer: True}])
        request = ClaimRequest(30, self.dice.choice([1, 10]), self.limit, "", named, self.flag)
        request = request._replace(bytes_per_recipient=self.dice.choice([1, 10, 2**62]))
        if self.dice.random() < 0.3:
            request = request._replace(excluded=[self.peer], due_by={self.peer: self.at / SECOND - 30})
        messages, corrupt, suspects = [], [], []
        while True:
            claim = Claim(*await self.engine.claim(self.owner, request, self.at)[0])
            assert len({message.recipient_id for message in claim.messages}) <= request.recipients
            messages += claim.messages
            corrupt += claim.corrupt
            suspects += [(key, give_up, key in claim.repeat_suspects) for key, give_up in claim.suspects]
            if not claim.cursor:
                return messages, corrupt, suspects, claim.next_due
            request = request._replace(after=claim.cursor)

    async def renew(self):
        mark = self.dice.choice(["", SUSPECT, ALONE])
        return sorted(await self.engine.renew(self.owner, IDS, 30, self.at, mark)[0])

    async def release(self):
        return await self.engine.release(self.owner, self.dice.sample(IDS, 8))[0]

    async def delete(self):
        if self.flag:
            return await self.engine.cleanup(60 * SECOND, self.at, BEFORE_ALL_ROWS, 1000)[0]
        filter_ = ALL_ROWS | {"status": self.dice.choice(["pending", "failed", "scheduled"]), "recipient_id": self.peer}
        return await self.engine.purge(filter_, BEFORE_ALL_ROWS, 1000)[0]

    async def expire(self):
        """Watch only during this step, because the two engines share the watch."""
        self.watch.add()
        while await self.engine.expire(self.limit, self.at)[0]:
            pass
        self.watch.remove()
        return sorted(iter(self.watch.take, None))

    async def replay(self):
        return await self.engine.replay(ALL_ROWS | {"status": "failed"}, self.at + 1000 * SECOND, self.at)[0]

    async def import_record(self):
        time = datetime.fromtimestamp(self.at // SECOND, UTC).isoformat(" ")
        record = {"message_id": self.id, "sender_id": "alice", "recipient_id": self.peer, "message_type": "note"}
        record |= {"payload": '{"n": 1}' if self.flag else "{damaged", "created_at": time[:19], "verbatim": True}
        record |= self.dice.choice([{}, {"status": "scheduled", "next_retry_at": self.at + 50 * SECOND}])
        values = list(normalized(record).values())
        return await self.engine.import_records(list(IMPORTED), [values], {self.id: [(time, "earlier")]})[0]

    async def list_messages(self):
        engine, peer, at = self.engine, self.peer, self.at
        rows = await engine.all_pending_rows(peer, at)[0]
        return (
            await engine.pending(peer, self.limit, at)[0],
            await engine.fetch(await engine.pending_rows(peer, at)[0], at)[0],
            [message for row in rows for message in await engine.fetch_any(row, at)[0]],
            await engine.due(self.limit, self.flag, at)[0],
            await engine.dead(peer if self.flag else None, self.limit)[0],
            await engine.find(self.id)[0],
        )

    async def inspect(self):
        engine = self.engine
        return (
            await engine.attempts(self.id)[0],
            [(row["message_id"], attempt(row)) for row in await engine.attempt_records(0, 1000)[0]],
            {row["id"]: row["status"] for row in await engine.peer_records()[0]},
            await engine.count(ALL_ROWS | {"created_before": self.at - 50 * SECOND}, BEFORE_ALL_ROWS)[0],
            await engine.stats()[0],
            await engine.totals()[0],
        )

    async def end(self):
        engine = self.engine
        assert engine.now() == pytest.approx(datetime.now(UTC).timestamp(), abs=TIMEOUT_S)
        return (
            await engine.compact()[0],
            engine.blocking_open().result(TIMEOUT_S),
            engine.blocking_totals().result(TIMEOUT_S),
            set(engine.take_unreadable()),
            engine.take_displaced(),
            {name: count for name, count in engine.counters().items() if name not in COUNTERS_OF_COMMITS},
            await engine.close()[0],
        )


@pytest.mark.parametrize(
    ("seed", "options"),
    [
        (1, QueueOptions()),
        (2, QueueOptions(max_messages=6, respect_backoff=True, precise_created_at=True, text_timestamps=True)),
        (3, QueueOptions(max_messages_per_recipient=2, on_full="drop_oldest", return_expired=True, keep_failed=True)),
    ],
)
@pytest.mark.parametrize("has_function", [True, False])
async def test_every_operation_gives_the_same_result_on_both_engines(seed, options, has_function, tmp_path, queue_url):
    if not has_function:  # a function that is not ours is neither called nor replaced
        sql(queue_url, f"CREATE FUNCTION {FUNCTION_NAME}() RETURNS int LANGUAGE sql AS 'SELECT 1'")
    file = Program(FileEngine(str(tmp_path / "queue.db"), options), seed, options)
    server = Program(PostgresEngine(parse_url(queue_url), options, lambda _: None, owner=file), seed, options)
    try:
        for program in (file, server):
            await program.engine.open()[0]
            program.engine.listen()
        for number in range(300):
            assert await file.step() == await server.step(), f"step {number}"
        assert await file.end() == await server.end()
    finally:
        file.engine.finish()
        server.engine.finish()
    assert file.engine.used == server.engine.used == {name for name in vars(Engine) if not name.startswith("_")}
