"""Two workers drain backlogs, into which transactions commit late, while they and the database are killed."""

import asyncio
import contextlib
import itertools
import math
import random
import subprocess
import sys
import time
from dataclasses import dataclass, field
from pathlib import Path

import asyncpg
import pytest
from waiting import SAFETY_S

from benchmarks.servers import postgres

pytestmark = pytest.mark.slow

WORKER = Path(__file__).with_name("order_worker.py")
RECIPIENTS = ("bob", "carol", "dave")
LATE_TRANSACTIONS = 6
STEPS, MESSAGES_PER_STEP = 10, 32  # a backlog takes over a second to drain, so a worker's period ends in it


@dataclass
class Transaction:
    """The times are those of the ledger's logical clock."""

    connection: asyncpg.Connection
    enqueued_at: dict[str, int] = field(default_factory=dict)  # by message id, from before each call
    committed_at: float = math.inf  # from after the commit


class Ledger:
    """What the application has enqueued, and what the workers have sent."""

    def __init__(self, path):
        self.path, self.clock, self.transactions = path, itertools.count(), []
        path.touch()

    async def begin(self, connection):
        await connection.execute("BEGIN")
        self.transactions.append(Transaction(connection))
        return self.transactions[-1]

    async def enqueue(self, transaction, count):
        """Enqueue `count` messages for each recipient."""
        now = next(self.clock)
        ids = [f"{recipient}/{now}/{number}" for number in range(count) for recipient in RECIPIENTS]
        transaction.enqueued_at |= dict.fromkeys(ids, now)
        await transaction.connection.execute(
            """SELECT peercore_enqueue('shop', split_part(id, '/', 1), 'note', '0', message_id => id)
            FROM unnest($1::text[]) id""",
            ids,
        )

    async def commit(self, transaction):
        await transaction.connection.execute("COMMIT")
        transaction.committed_at = next(self.clock)

    async def enqueue_and_commit(self, connection, count):
        transaction = await self.begin(connection)
        await self.enqueue(transaction, count)
        await self.commit(transaction)

    def committed(self):
        return {id_: each for each in self.transactions if each.committed_at < math.inf for id_ in each.enqueued_at}

    def arrivals(self):
        """Return the ids in the order of their first arrivals. A kill causes duplicates."""
        return list(dict.fromkeys(self.path.read_text().split()))

    async def until_arrived(self, count):
        give_up = time.monotonic() + SAFETY_S
        while len(self.arrivals()) < count:
            assert time.monotonic() < give_up, f"only {len(self.arrivals())} of {count} messages have arrived"
            await asyncio.sleep(0.02)

    def overtakers(self, recipient):
        """Return the messages that arrived before an earlier one of their transaction, or one committed before them."""
        committed, found = self.committed(), []
        arrivals = [each for each in self.arrivals() if each.startswith(f"{recipient}/")]
        for transaction in self.transactions:
            sent = [each for each in arrivals if committed[each] is transaction]
            enqueued = [each for each in transaction.enqueued_at if each in sent]
            found += [each for each, expected in zip(sent, enqueued, strict=True) if each != expected][:1]
        first_commit_of_later_ones = math.inf
        for each in reversed(arrivals):
            if first_commit_of_later_ones < committed[each].enqueued_at[each]:
                found.append(each)
            first_commit_of_later_ones = min(first_commit_of_later_ones, committed[each].committed_at)
        return found


async def drain_a_backlog(url, ledger, dice, halfway):
    """Interleave open transactions with a backlog. Commit them one by one while the workers drain it."""
    app, *others = [await asyncpg.connect(url) for _ in range(1 + LATE_TRANSACTIONS)]
    await app.execute("INSERT INTO peercore_peers SELECT unnest($1::text[]), 'offline', now()", RECIPIENTS)
    late = [await ledger.begin(connection) for connection in others]
    before = len(ledger.committed())
    for _ in range(STEPS):
        for transaction in dice.sample(late, LATE_TRANSACTIONS // 2):
            await transaction.connection.execute("SAVEPOINT step")
            await ledger.enqueue(transaction, dice.randint(1, 3))
        await ledger.enqueue_and_commit(app, MESSAGES_PER_STEP)
    backlog = len(ledger.committed()) - before
    await app.execute("DELETE FROM peercore_peers")
    try:
        for number, transaction in enumerate(late, 1):
            await ledger.until_arrived(before + backlog * number // (LATE_TRANSACTIONS + 1))
            await ledger.commit(transaction)
            await ledger.enqueue_and_commit(app, 1)
            if number == LATE_TRANSACTIONS // 2:
                await halfway()
                if app.is_closed():  # the database has restarted, and rolled the others back
                    break
        await ledger.until_arrived(len(ledger.committed()))
    finally:
        for connection in (app, *others):
            connection.terminate()


async def test_transactions_keep_their_order_and_nothing_is_lost(open_queue, tmp_path):
    ledger, dice, workers = Ledger(tmp_path / "ledger"), random.Random(1), []

    def start_worker():
        workers.append(subprocess.Popen([sys.executable, WORKER, server.url, ledger.path], stdin=subprocess.PIPE))
        stack.enter_context(workers[-1])
        stack.callback(workers[-1].kill)

    async def do_nothing():
        pass

    async def replace_the_workers():
        for _ in range(2):
            workers.pop(0).kill()
            start_worker()

    async def restart_the_database():
        server.kill()
        await asyncio.to_thread(server.start)

    with postgres("--fsync=off") as server, contextlib.ExitStack() as stack:
        async with open_queue(server.url) as queue:
            await queue.initialize()
        start_worker()
        start_worker()
        for halfway in (do_nothing, replace_the_workers, restart_the_database, do_nothing):
            await drain_a_backlog(server.url, ledger, dice, halfway)
        for worker in workers:
            worker.stdin.close()
        assert [worker.wait(SAFETY_S) for worker in workers] == [0, 0]
    assert set(ledger.arrivals()) == ledger.committed().keys()
    assert [each for recipient in RECIPIENTS for each in ledger.overtakers(recipient)] == []
