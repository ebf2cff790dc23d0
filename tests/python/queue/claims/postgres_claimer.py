"""A worker's claims on PostgreSQL, one call at a time, and numbered messages for them."""

import asyncio

from queue_servers import sql

from peercore._core import Lease
from peercore.outbox.store import ClaimRequest
from peercore.queue.internals import QueueInternals

FILL = """INSERT INTO peercore_messages (message_id, sender_id, recipient_id, message_type, payload, priority,
    priority_tie, max_retries, created_at)
    SELECT n, 'alice', $1, 'note', n, 5, '', 5, '2026-01-01' FROM generate_series($2::int, $3::int) n"""


class Claimer:
    """Makes the calls of a worker, one batch at a time."""

    def __init__(self, queue, in_order=True, size=2, recipients=("bob",)):
        self.engine = QueueInternals(queue).engine
        self.request = ClaimRequest(30, 10, size, "", dict.fromkeys(recipients, False), in_order)
        self.held = []

    async def next_batch(self, lost=()):
        """Record the held messages as delivered and claim again, in one iteration of the loop. Return the payloads."""
        calls = [self.engine.complete([Lease("me", each) for each in self.held], None)[0]] if self.held else []
        *results, claim = await asyncio.gather(*calls, self.engine.claim("me", self.request, None)[0])
        assert [each for result in results for each in result] == list(lost)
        self.held = list(claim.messages)
        return [message.payload for message in self.held]

    async def drain(self):
        """Return the payloads of all remaining batches."""
        sent = []
        while batch := await self.next_batch():
            sent += batch
        return sent


async def filled(queue, url, count, recipient="bob"):
    await queue.initialize()
    sql(url, FILL, recipient, 1, count)
    return queue


async def index_entries_read(queue, app):
    """Close the queue, so that its connections report their statistics, and return the count for its schema."""
    await queue.close()
    others = "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND pid <> pg_backend_pid()"
    while await app.fetchval(others):
        await asyncio.sleep(0.01)
    return await app.fetchval("SELECT sum(idx_tup_read) FROM pg_stat_user_indexes")
