"""Keeps a roster equal to those of the linked members, and to the folder.

Peer      In `_told`          It leaves when
--------  ------------------  --------------
unlinked  absent              a link opens
unknown   empty               a comparison begins: at once, and at each tick after a failure
telling   also in `_telling`  it has all of the present roster, or a request fails
in step   the present digest  the roster changes, or `compare_again` makes it unknown
stale     an earlier digest   a comparison begins: at once after a removal, and else within two ticks

A link that closes makes the peer unlinked from any state, because it may return with a restored folder.
"""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import Any

from peercore.base.log_throttle import LogThrottle
from peercore.members import Entry, Members
from peercore.mesh.checked import CheckedRows
from peercore.mesh.folder import Folder
from peercore.mesh.member_list import NOTES, MemberList, logger
from peercore.mesh.roster import BUCKET_HASH_BYTES, BUCKETS, Roster, bucket_of
from peercore.mesh.statements import Admission, Statement, TicketNote, read_statement
from peercore.node.errors import NodeError
from peercore.node.message import Message
from peercore.node.node import Node
from peercore.node.protocol import Protocol
from peercore.signed import FromLaterRelease, fields, id_of

_COMPARE_ALL = "peercore.mesh.1.compare"
_COMPARE_BUCKETS = "peercore.mesh.2.compare"
"""The notes on tickets take part only in the second. 0.7.0 would drop a whole batch that has one."""
_EXCHANGE = "peercore.mesh.1.exchange"
_BATCH = 128  # statements; checking them holds up the loop for about 40 ms
_TICK_S = 1.0


class RosterSync(Protocol):
    """Compares digests on each new link and after each change, and exchanges what differs.

    Attributes
    ----------
    has_compared
        Set once this roster has all that some other node had.
    has_been_in_step
        The same, but this member's own commands do not count, nor for a command its own member.
    """

    def __init__(self, node: Node, roster: Roster, folder: Folder, member_list: MemberList) -> None:
        super().__init__(node)
        self._roster = roster
        self._folder = folder
        self._member_list = member_list
        self._stored: set[bytes] = set()
        self._checked = CheckedRows(folder, "checked_statements")
        self._stored_digest = self._digest_at_tick = b""
        self._told: dict[str, bytes] = {}  # by linked peer: the digest of a roster of which it has all
        self._telling: dict[str, asyncio.Task[None]] = {}
        self._lack_notes: set[str] = set()  # linked peers that were compared without them
        self.has_been_in_step = False
        self._throttle = LogThrottle(1, 60.0)
        roster.watchers.append(self._on_change)
        Members.of(node).watch(self._on_entry)
        self.claim(_COMPARE_ALL, self._on_compare_all)
        self.claim(_COMPARE_BUCKETS, self._on_compare_buckets)
        self.claim(_EXCHANGE, self._on_exchange)

    async def load(self, proof: Sequence[Admission] = ()) -> None:
        """Take in what is new in the folder; at the start together with this member's proof. Raises OSError."""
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
        if own := roster.members.get(identity.peer_id):
            unnoted = [each for each in news.names if (own.peer_id, each[0]) not in roster.notes]
            roster.add([TicketNote.sign(identity, own.id, *each) for each in unnoted])

    def _read_row(self, stored_id: bytes, record: bytes) -> Statement | TicketNote | None:
        if not (was_checked := self._checked.has(stored_id + record)) and id_of(record) != stored_id:
            raise ValueError("it does not match its id")
        try:
            return self._roster.find_stored(stored_id) or read_statement(record, stored_id if was_checked else b"")
        except FromLaterRelease:
            return None

    async def save(self) -> None:
        """Write what the folder lacks. Raises OSError."""
        if (digest := self._roster.digest) != self._stored_digest:
            due = self._roster.stored(with_notes=True)
            if new := [each for statement_id, each in due.items() if statement_id not in self._stored]:
                await self._folder.add_statements(new)
            self._stored = set(due)
            self._stored_digest = digest

    async def compare_again(self) -> None:
        """Fetch what the linked members have, from those that respond within a moment."""
        self._told = dict.fromkeys(self._told, b"")
        self._tell(self._told)
        await self.settle(_TICK_S)

    async def settle(self, timeout: float) -> None:
        """Wait for the comparisons that are under way."""
        if self._telling:
            await asyncio.wait(self._telling.values(), timeout=timeout)

    async def spread(self, timeout: float) -> bool:
        """Tell all linked members. Return when the first has the roster, or False if none has in time."""
        loop = asyncio.get_running_loop()
        end = loop.time() + timeout
        self._tell(self._told)
        while self._roster.digest not in self._told.values():
            if not self._telling or loop.time() >= end:
                return False
            await asyncio.wait(self._telling.values(), timeout=end - loop.time(), return_when=asyncio.FIRST_COMPLETED)
        return True

    def on_start(self) -> None:
        """Begin to follow the folder, to which commands write too."""
        self.has_compared = asyncio.Event()
        self._told, self._telling, self._lack_notes, self.has_been_in_step = {}, {}, set(), False
        self.every(_TICK_S, self._tick)
        self.spawn(self._save_checked())

    async def __aexit__(self, *exception: object) -> None:
        await super().__aexit__(*exception)
        await self._follow_folder()
        await self._save_checked()

    async def _save_checked(self) -> None:
        stored = itertools.chain(self._roster.shared.values(), self._roster.notes.values())
        await self._checked.save(each.id + each.record for each in stored)

    def on_link(self, peer_id: str, up: bool) -> None:
        """Either side may have been away."""
        if up:
            self._told[peer_id] = b""
            self._tell([peer_id])
        else:
            self._told.pop(peer_id, None)
            self._lack_notes.discard(peer_id)

    def _on_entry(self, entry: Entry) -> None:
        """A link opens before the record arrives that says what the peer understands."""
        if self.running and entry.peer_id in self._lack_notes and self._member_list.understands(entry.peer_id, NOTES):
            self._told[entry.peer_id] = b""
            self._tell([entry.peer_id])

    def _on_change(self, changed: set[str], is_removal: bool) -> None:
        # A removal waits for no tick, since the removed member keeps its access wherever it is not known yet.
        if is_removal and self.running:
            self._tell(self._told)
            self.spawn(self._follow_folder())

    async def _tick(self) -> None:
        # An admission waits for a whole tick, by when the newcomer's record has usually taken it everywhere.
        self._tell([peer_id for peer_id, digest in self._told.items() if digest != self._digest_at_tick])
        self._digest_at_tick = self._roster.digest
        await self._follow_folder()

    async def _follow_folder(self) -> None:
        try:
            await self.load()
            await self.save()
        except OSError as error:
            if self._throttle.admit() is not None:
                logger.error("The member list is not saved, because %s", error)

    def _tell(self, peer_ids: Iterable[str]) -> None:
        for peer_id in peer_ids:
            if peer_id not in self._telling and self._told[peer_id] != self._roster.digest:
                self._telling[peer_id] = self.spawn(self._keep_telling(peer_id))

    async def _keep_telling(self, peer_id: str) -> None:
        try:
            with suppress(NodeError, OSError, asyncio.TimeoutError):  # the next tick tries again
                while self._told.get(peer_id) not in (None, digest := self._roster.digest):
                    with_notes = await self.reconcile(peer_id)
                    if peer_id in self._told and with_notes == self._member_list.understands(peer_id, NOTES):
                        (self._lack_notes.discard if with_notes else self._lack_notes.add)(peer_id)
                        # This digest is from before the exchange, so any change meanwhile causes another.
                        self._told[peer_id] = digest
        except ValueError:
            self._member_list.lower_score(peer_id)
        finally:
            del self._telling[peer_id]

    async def reconcile(self, peer_id: str) -> bool:
        """Compare with a peer once, and return whether that covered the notes. Raises as a request does."""
        with_notes = self._member_list.understands(peer_id, NOTES)
        request = _COMPARE_BUCKETS if with_notes else _COMPARE_ALL, self._roster.digest_of(with_notes=with_notes)
        if (response := await self.node.request(peer_id, *request, priority="critical")) is not None:
            buckets, theirs = fields(response if with_notes else [list(range(BUCKETS)), response], [int], [bytes])
            known = set(theirs)
            own = self._stored_in(buckets, with_notes=with_notes)
            # Both lists keep their rosters' order, so that no batch comes before the one with its basis.
            offered = [each.record for each in own.values() if each.id not in known]
            wanted = [each for each in theirs if each not in own]
            for start in range(0, max(len(offered), len(wanted)), _BATCH):
                batch = [offered[start : start + _BATCH], wanted[start : start + _BATCH]]
                self._take(await self.node.request(peer_id, _EXCHANGE, batch, priority="critical"))
        self.has_compared.set()
        other = self._member_list.acting(peer_id)
        self.has_been_in_step |= other is not None and other.peer_id != self._folder.identity.peer_id
        return with_notes

    def _on_compare_all(self, message: Message) -> list[bytes] | None:
        is_equal = message.payload == self._roster.digest_of(with_notes=False)
        return None if is_equal else list(self._roster.stored(with_notes=False))

    def _on_compare_buckets(self, message: Message) -> list[Any] | None:
        """Every link compares after every change, so whole lists would make a join cost the square of the members."""
        own = self._roster.digest
        theirs = message.payload if type(message.payload) is bytes else b""
        if own == theirs:
            if self._told.get(message.sender):  # this saves the comparison in the other direction
                self._told[message.sender] = own
            return None
        spans = (slice(at, at + BUCKET_HASH_BYTES) for at in range(0, len(own), BUCKET_HASH_BYTES))
        buckets = [number for number, span in enumerate(spans) if own[span] != theirs[span]]
        return [buckets, list(self._stored_in(buckets, with_notes=True))]

    def _stored_in(self, buckets: list[int], *, with_notes: bool) -> dict[bytes, Statement | TicketNote]:
        chosen = set(buckets)
        return {
            key: each for key, each in self._roster.stored(with_notes=with_notes).items() if bucket_of(key) in chosen
        }

    def _on_exchange(self, message: Message) -> list[bytes]:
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
        statements, errors = self._roster.read_leniently(fields([records], [bytes])[0][:_BATCH])
        self._roster.add(statements)
        if errors:
            raise errors[0]
