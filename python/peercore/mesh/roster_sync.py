"""Replicates the roster between linked members, and between memory and the state directory.

A member misses statements while it is offline or partitioned. Linked members therefore compare digests of their rosters
and exchange what differs (anti-entropy). A tick each second also saves new statements, and loads those that CLI
commands have written to the same directory. Each `Participant` has one `RosterSync`, which tracks each peer's state:

State     In `_synced`        The state ends when
--------  ------------------  -------------------
unlinked  absent              a link opens
unknown   empty               a comparison begins: at once, and at each tick after a failure
syncing   also in `_syncing`  the peer has all of the current roster, or a request fails
in sync   the current digest  the roster changes, or `compare_again` makes the peer unknown
stale     an earlier digest   a comparison begins: at once after a removal, and otherwise within two ticks

A link that closes makes the peer unlinked from any state, because it may return with a restored folder.
"""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import Any

from peercore.base.log_throttle import LogThrottle
from peercore.mesh.checked import CheckedRows
from peercore.mesh.folder import Folder
from peercore.mesh.member_list import MemberList, logger
from peercore.mesh.roster import BUCKET_HASH_BYTES, Roster, bucket_of
from peercore.mesh.statements import Admission, Statement, TicketNote, read_statement
from peercore.node.errors import NodeError
from peercore.node.message import Message
from peercore.node.node import Node
from peercore.node.protocol import Protocol
from peercore.signed import FromLaterRelease, fields, id_of

_COMPARE_BUCKETS = "peercore.mesh.2.compare"
_EXCHANGE = "peercore.mesh.1.exchange"
_BATCH = 128  # statements; checking them holds up the loop for about 40 ms
_TICK_S = 1.0


class RosterSync(Protocol):
    """Compares digests on each new link and after each change, and exchanges what differs.

    Attributes
    ----------
    has_compared
        An event that is set after the first complete exchange with any node.
    has_been_in_step
        Whether there was such an exchange with another member. One between a member and its delegate does not count.
    """

    def __init__(self, node: Node, roster: Roster, folder: Folder, member_list: MemberList) -> None:
        super().__init__(node)
        self._roster = roster
        self._folder = folder
        self._member_list = member_list
        self._stored: set[bytes] = set()  # the ids of the statements that are on disk
        self._checked = CheckedRows(folder, "checked_statements")
        self._stored_digest = b""
        self._digest_at_tick = b""
        self._synced: dict[str, bytes] = {}  # linked peer -> our digest when it last had all our statements
        self._syncing: dict[str, asyncio.Task[None]] = {}
        self.has_been_in_step = False
        self._throttle = LogThrottle(1, 60.0)
        roster.watchers.append(self._on_change)
        self.claim(_COMPARE_BUCKETS, self._on_compare_buckets)
        self.claim(_EXCHANGE, self._on_exchange)

    async def load(self, proof: Sequence[Admission] = ()) -> None:
        """Add the folder's new statements to the roster. Only the start passes `proof`. Raises OSError."""
        if proof:
            await self._checked.load()
        news = await self._folder.news()
        roster = self._roster
        identity = self._folder.identity
        try:
            statements = [each for row in news.statements if (each := self._read_row(*row))]
        except (TypeError, ValueError) as error:  # it may be a removal, so it must not be skipped
            raise self._folder.unusable(f"a statement is damaged: {error}") from None
        self._stored.update(each.id for each in statements)
        roster.add([*proof, *statements])

        # Sign a note for each name that `invite` has reserved, so that the other admins learn of it.
        if own := roster.members.get(identity.peer_id):
            unnoted = [each for each in news.names if (own.peer_id, each[0]) not in roster.notes]
            roster.add([TicketNote.sign(identity, own.id, *each) for each in unnoted])

    def _read_row(self, stored_id: bytes, record: bytes) -> Statement | TicketNote | None:
        """Parse a stored statement, verifying it unless that was done before. Return None for an unknown format."""
        was_checked = self._checked.has(stored_id + record)
        if not was_checked and id_of(record) != stored_id:
            raise ValueError("it does not match its id")
        try:
            return self._roster.find_stored(stored_id) or read_statement(record, stored_id if was_checked else b"")
        except FromLaterRelease:
            return None

    async def save(self) -> None:
        """Write what the folder lacks. Raises OSError."""
        if (digest := self._roster.digest) != self._stored_digest:
            due = self._roster.stored()
            if new := [each for statement_id, each in due.items() if statement_id not in self._stored]:
                await self._folder.add_statements(new)
            self._stored = set(due)
            self._stored_digest = digest

    async def compare_again(self) -> None:
        """Fetch what the linked members have, from those that respond within a moment."""
        self._synced = dict.fromkeys(self._synced, b"")
        self._start_sync(self._synced)
        await self.settle(_TICK_S)

    async def settle(self, timeout: float) -> None:
        """Wait for the comparisons that are under way."""
        if self._syncing:
            await asyncio.wait(self._syncing.values(), timeout=timeout)

    async def spread(self, timeout: float) -> bool:
        """Sync with all linked peers. Return True once one has the whole roster, or False if none does in time."""
        loop = asyncio.get_running_loop()
        end = loop.time() + timeout
        self._start_sync(self._synced)
        while self._roster.digest not in self._synced.values():
            if not self._syncing or loop.time() >= end:
                return False
            await asyncio.wait(self._syncing.values(), timeout=end - loop.time(), return_when=asyncio.FIRST_COMPLETED)
        return True

    def on_start(self) -> None:
        """Begin to follow the folder, to which commands write too."""
        self.has_compared = asyncio.Event()
        self._synced = {}
        self._syncing = {}
        self.has_been_in_step = False
        self.every(_TICK_S, self._tick)
        self.spawn(self._save_checked())

    async def __aexit__(self, *exception: object) -> None:
        await super().__aexit__(*exception)
        await self._sync_with_folder()
        await self._save_checked()

    async def _save_checked(self) -> None:
        stored = itertools.chain(self._roster.shared.values(), self._roster.notes.values())
        await self._checked.save(each.id + each.record for each in stored)

    def on_link(self, peer_id: str, up: bool) -> None:
        """Compare on each new link, since either side may have missed statements."""
        if up:
            self._synced[peer_id] = b""
            self._start_sync([peer_id])
        else:
            self._synced.pop(peer_id, None)

    def _on_change(self, changed: set[str], is_removal: bool) -> None:
        # A removal waits for no tick, since the removed member keeps its access wherever it is not known yet.
        if is_removal and self.running:
            self._start_sync(self._synced)
            self.spawn(self._sync_with_folder())

    async def _tick(self) -> None:
        # An admission waits for a whole tick, by when the newcomer's record has usually taken it everywhere.
        self._start_sync([peer_id for peer_id, digest in self._synced.items() if digest != self._digest_at_tick])
        self._digest_at_tick = self._roster.digest
        await self._sync_with_folder()

    async def _sync_with_folder(self) -> None:
        try:
            await self.load()
            await self.save()
        except OSError as error:
            if self._throttle.admit() is not None:
                logger.error("The member list is not saved, because %s", error)

    def _start_sync(self, peer_ids: Iterable[str]) -> None:
        for peer_id in peer_ids:
            if peer_id not in self._syncing and self._synced[peer_id] != self._roster.digest:
                self._syncing[peer_id] = self.spawn(self._sync_until_current(peer_id))

    async def _sync_until_current(self, peer_id: str) -> None:
        """Reconcile with a peer until it has the current roster, its link closes, or a request fails."""
        try:
            with suppress(NodeError, OSError):  # the next tick tries again
                while self._synced.get(peer_id) not in (None, digest := self._roster.digest):
                    await self.reconcile(peer_id)
                    if peer_id in self._synced:
                        # This digest is from before the exchange, so any change meanwhile causes another.
                        self._synced[peer_id] = digest
        except ValueError:
            self._member_list.lower_score(peer_id)
        finally:
            del self._syncing[peer_id]

    async def reconcile(self, peer_id: str) -> None:
        """Compare with a peer once, and exchange what differs. Raises as a request does."""
        response = await self.node.request(peer_id, _COMPARE_BUCKETS, self._roster.digest, priority="critical")
        if response is not None:  # the digests differ
            buckets, theirs = fields(response, [int], [bytes])
            known = set(theirs)
            own = self._stored_in(buckets)
            # Both lists keep their rosters' order, so that no batch comes before the one with its basis.
            offered = [each.record for each in own.values() if each.id not in known]
            wanted = [each for each in theirs if each not in own]
            for start in range(0, max(len(offered), len(wanted)), _BATCH):
                batch = [offered[start : start + _BATCH], wanted[start : start + _BATCH]]
                self._take(await self.node.request(peer_id, _EXCHANGE, batch, priority="critical"))

        self.has_compared.set()
        other = self._member_list.acting(peer_id)
        self.has_been_in_step |= other is not None and other.peer_id != self._folder.identity.peer_id

    def _on_compare_buckets(self, message: Message) -> list[Any] | None:
        """Return the buckets that differ and this member's ids in them, or None if the digests are equal.

        Every link compares after every change. With whole lists, the cost of a join would be quadratic in the members.
        """
        own = self._roster.digest
        theirs = message.payload if type(message.payload) is bytes else b""
        if own == theirs:
            if self._synced.get(message.sender):  # this saves the comparison in the other direction
                self._synced[message.sender] = own
            return None

        spans = (slice(at, at + BUCKET_HASH_BYTES) for at in range(0, len(own), BUCKET_HASH_BYTES))
        buckets = [number for number, span in enumerate(spans) if own[span] != theirs[span]]
        return [buckets, list(self._stored_in(buckets))]

    def _stored_in(self, buckets: list[int]) -> dict[bytes, Statement | TicketNote]:
        chosen = set(buckets)
        return {key: each for key, each in self._roster.stored().items() if bucket_of(key) in chosen}

    def _on_exchange(self, message: Message) -> list[bytes]:
        """Add the statements that a peer offers, and return those that it asks for."""
        try:
            offered, wanted = fields(message.payload, list, [bytes])
            # This comes first, since an offered note may replace one that its author has yet to see.
            found = [self._roster.find_stored(each) for each in dict.fromkeys(wanted[:_BATCH])]
            self._take(offered)
        except ValueError:
            self._member_list.lower_score(message.sender)
            return []
        return [each.record for each in found if each]

    def _take(self, records: Any) -> None:
        """Add a batch from a peer. If a record is malformed, add the others and then raise ValueError."""
        statements, errors = self._roster.read_leniently(fields([records], [bytes])[0][:_BATCH])
        self._roster.add(statements)
        if errors:
            raise errors[0]
