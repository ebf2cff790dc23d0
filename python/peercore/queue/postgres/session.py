"""One connection to the queue's database. Operations receive it as their `db` argument.

The base class `Session` connects, runs statements and transactions, and records the start of an outage in
`_outage_since`. It calls `_open_tables` for each new connection. This subclass adds what is specific to the queue: its
tables, its notifications, and the extension of leases that their owners could not renew during an outage.
"""

from __future__ import annotations

import asyncio
import json
from collections import Counter
from collections.abc import Collection, Iterable
from datetime import datetime

from peercore.postgres.server import Server
from peercore.postgres.session import Session, logger
from peercore.queue.messages import QueuedMessage
from peercore.queue.options import QueueOptions
from peercore.queue.postgres import claim_sql, extras, rows, schema
from peercore.queue.postgres.positions import Positions

_MAX_NOTIFY_BYTES = 7900  # PostgreSQL's limit is 8000
_MAX_UNREADABLE = 10_000

_READER_SETTINGS = {"plan_cache_mode": "force_custom_plan"}
# A queue's size changes faster than its statistics, and a plan made for an empty table must do for a full one.
_WRITER_SETTINGS = {
    "plan_cache_mode": "force_generic_plan",
    **dict.fromkeys(("enable_seqscan", "enable_bitmapscan", "enable_hashjoin", "enable_mergejoin"), "off"),
}
# It compresses large payloads several times as fast as the default. A server may lack it, or have its own setting.
_HAS_LZ4 = """SELECT 'lz4' = ANY(enumvals) FROM pg_settings
    WHERE name = 'default_toast_compression' AND source = 'default'"""
_FIRST_EXPIRED = """SELECT expires_at FROM peercore_messages WHERE status = 'pending' AND expires_at <= now()
    ORDER BY expires_at LIMIT 1"""
_FIRST_SCHEDULED = "SELECT min(due_at) FROM peercore_scheduled"
_HAS_RESTARTED = "SELECT true FROM peercore_queue WHERE server_started <> pg_postmaster_start_time()"
_RECORD_RESTART = """UPDATE peercore_queue SET server_started = pg_postmaster_start_time()
    WHERE server_started <> pg_postmaster_start_time() RETURNING true"""
# Workers retry at least every 5 s, so 7 s gives each of them a chance to renew its leases.
_EXTEND_LEASES = """UPDATE peercore_messages SET lease_until = now() + interval '7 s' WHERE id = ANY(ARRAY(
    SELECT id FROM peercore_messages WHERE lease_until BETWEEN $1 AND now() + interval '7 s' FOR UPDATE SKIP LOCKED))"""


class QueueSession(Session):
    """One of an engine's connections. Only the one that `writes` migrates and repairs the tables."""

    # The base class uses these two to recognize and explain an id sequence that is behind the table's rows.
    _serial_key = "peercore_messages_pkey"
    _sequence_remedy = "open the queue once as the owner"

    def __init__(self, server: Server, options: QueueOptions, *, writes: bool) -> None:
        super().__init__(server, _WRITER_SETTINGS if writes else _READER_SETTINGS, options.busy_timeout)
        self.options = options
        self._writes = writes
        self.queue_id = 0  # the OID of `peercore_queue`, which identifies the queue's locks and channel
        self.created_at_unit = "microseconds" if options.precise_created_at else "second"  # for date_trunc
        self.has_scheduled_table = False  # whether this user could use it at the last check
        self.has_claim_function = False  # whether this user could use it when the connection was opened
        self.positions = Positions()
        self.lacks_due_index = asyncio.Event()  # set by a claim that would have gained from it
        self._may_use_scheduled = extras.may_use_table(options.read_only)
        self.counted: Counter[str] = Counter()  # the current operation's events, which the engine adds up
        self.expired: list[str] = []  # the ids that the engine reports to the `ExpiryWatch` after the current operation
        self.unreadable: dict[int, str] = {}  # message ids by row id
        self.last_free_id = 0  # `admission` may insert up to this row id without checking limits; 0 if unknown
        self.is_scheduled_unused = False  # `scheduled.IS_UNUSED` when `last_free_id` was set
        self.recount_at = 0.0  # the monotonic time before which `admission` does not count all rows again

    @property
    def channel(self) -> str:
        """Where new messages are announced."""
        return f"peercore_{self.queue_id & 0xFFFFFFFF}"

    @property
    def is_utf8(self) -> bool:
        """Whether the database's encoding is UTF-8. In any other, a payload has to be stored with escapes."""
        return bool(self.connection.get_settings().server_encoding == "UTF8")

    @property
    def may_use_claim_function(self) -> bool:
        """Whether `plain_claim` may call its function. After an outage, a claim has to extend the leases first."""
        return self.has_claim_function and self.has_scheduled_table and self._outage_since is None

    async def _open_tables(self) -> None:
        self.queue_id, path = await self.run(schema.open_tables(self, was_open=bool(self.queue_id)))
        has_lz4 = self._writes and await self.run(self.connection.fetchval(_HAS_LZ4))
        defaults = {"default_toast_compression": "lz4"} if has_lz4 else {}
        await self._configure(defaults | self.url.parameters.settings | {"search_path": path})
        self.last_free_id = 0
        self.positions = Positions()  # a failover may have lost commits
        if self._writes and not self.options.read_only:
            subscriber = self._refuse_subscriber("peercore_messages", "Use the publisher or read_only=True")
            await self._run_optional(subscriber, "tell whether a subscription fills its tables")
            await self._run_optional(schema.add_replica_identity(self), "prepare its tables for logical replication")
            await self.run(self._advance_sequences("id", "peercore_messages", "peercore_attempts"))
            await self._run_optional(self._record_restart(), "extend the leases after the server's restart")
            await self._run_optional(extras.create(self), "create peercore_scheduled and peercore_enqueue")
            await self._run_optional(extras.create_claim_function(self), f"create {claim_sql.FUNCTION_NAME}")
            self.has_claim_function = await self.run(extras.has_claim_function(self))
        await self.run(self._open_scheduled_table())

    async def _open_scheduled_table(self) -> None:
        may_use = await self.connection.fetchval(self._may_use_scheduled)
        self.has_scheduled_table = bool(may_use)
        if self._writes and may_use is False:
            logger.warning("%s: this user lacks rights on peercore_scheduled, and ignores delayed messages", self.url)
        if self._writes and may_use and not self.options.read_only:
            await extras.advance_sequence(self)

    async def find_scheduled_table(self) -> bool:
        """Return whether the table of scheduled messages can be used. Another user may add it at any time."""
        if not self.has_scheduled_table:
            self.has_scheduled_table = bool(await self.connection.fetchval(self._may_use_scheduled))
        return self.has_scheduled_table

    async def _record_restart(self) -> None:
        """Extend all leases if this is the first session to notice that the server has restarted."""
        if await self.connection.fetchval(_HAS_RESTARTED):
            async with self.transaction():
                if await self.connection.fetchval(_RECORD_RESTART):  # a new process has seen no outage itself
                    self._outage_since = rows.EARLIEST
                    await self.extend_leases_after_outage()

    async def now(self, given_us: int | None) -> datetime:
        """Return the time of the queue's `clock` if it has one, else the server's: those of hosts may differ."""
        return rows.instant(given_us) or await self.server_time()

    async def now_and_first_scheduled(self, given_us: int | None) -> tuple[datetime, datetime | None]:
        """Return `now`, and when the first scheduled message is due, in one round trip."""
        first_due = None
        if not self.has_scheduled_table:
            now, may_use = await self._server_time_and(self._may_use_scheduled)
            self.has_scheduled_table = bool(may_use)
        if self.has_scheduled_table:
            now, first_due = await self._server_time_and(_FIRST_SCHEDULED)
        return rows.instant(given_us) or now, first_due

    async def has_expired_messages(self) -> bool:
        """Return whether any pending message has expired by the server's clock, in one round trip."""
        _, first_expired = await self._server_time_and(_FIRST_EXPIRED)
        return first_expired is not None

    async def extend_leases_after_outage(self) -> None:
        """Give the owners of leases time to renew them, which they could not while the server was away."""
        if self._outage_since is not None and self.options.clock is None:
            await self.connection.execute(_EXTEND_LEASES, self._outage_since)
        self._outage_since = None

    def announcement(self, recipients: Collection[str] | None) -> tuple[str, str]:
        """Return the arguments of pg_notify for these recipients' keys. An empty payload means any recipient."""
        if recipients is None or max(map(len, recipients), default=0) > rows.MAX_KEY:
            return self.channel, ""
        payload = json.dumps(list(recipients))
        return self.channel, payload if len(payload) <= _MAX_NOTIFY_BYTES else ""

    async def announce(self, recipients: Collection[str] | None) -> None:
        """Wake the workers of all hosts when the transaction commits."""
        await self.connection.execute("SELECT pg_notify($1, $2)", *self.announcement(recipients))

    def messages(self, found: Iterable[rows.Row], parse: bool = True) -> list[QueuedMessage]:
        """Convert rows to messages, as `rows.to_message` does."""
        return [rows.to_message(row, self.options.text_timestamps, parse) for row in found]

    def is_readable(self, row: rows.Row) -> bool:
        """Whether a row is a message. If not, it is recorded for the log."""
        if rows.is_readable(row):
            return True
        if len(self.unreadable) < _MAX_UNREADABLE:
            self.unreadable[row["id"]] = rows.text_of(row, "message_id")
        return False
