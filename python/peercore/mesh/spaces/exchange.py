"""The replication protocol of one space: pushes, digest comparisons, pulls and `sync`.

Pushed news is fast, but can be lost. Replicas converge because they also compare digests (anti-entropy), and pull each
part whose digest differs. They compare when a partner appears, when news is withheld from a slow partner, and in an
*audit* shortly after any news or the loss of a partner. The `Overlay` says which partners get news and digests.

A `sync` spreads as a *wave*, which has a random id. Each receiver pulls from the sender, passes the wave on, and
responds. The sender then pulls from it. News and waves carry `told`, the abbreviated ids of the peers that need not get
them again. It is empty only at their origin.

Each `Replica` has one `Exchange`, and `Replicas` passes it the incoming messages. Background pulls have these states:

Peer and part  In `_pull_due`  The state ends when
-------------  --------------  -------------------
idle           absent          the digests differ, or news cannot be applied
due            True            the pull begins
pulling        False           the pull ends: idle, or due if another was requested meanwhile
backing off    either          the delay after a failure is over: due, or idle if the partner has gone

A pull first asks for the summary, and then takes the part's lock. It keeps the lock while it asks other partners for
events that its source has pruned. It releases the lock early if it waits `_STALLED_S` for a peer, so two pulls of one
part may run at once.
"""

from __future__ import annotations

import asyncio
import hashlib
from collections import deque
from collections.abc import Callable, Coroutine, Iterable, Iterator, Set
from contextlib import contextmanager, suppress
from functools import partial
from typing import Any, Literal, Protocol

from peercore import cbor
from peercore.base import randomness
from peercore.base.attempts import Attempts
from peercore.mesh.spaces.authors import Authors
from peercore.mesh.spaces.channel import Channel, Gone
from peercore.mesh.spaces.definition import Definition
from peercore.mesh.spaces.overlay import DIGESTS, NEWS, Overlay
from peercore.mesh.spaces.part import Behind, Part
from peercore.signed import FromLaterRelease, fields

_MAX_FORWARDED_BYTES = 16 << 10
"""Outside a tree, several members may forward the same news. Larger news is left to a pull, which fetches it once."""
_NEWS_OVERHEAD_BYTES = 100
_DIGEST_DELAY_S = 0.05  # comparisons that are requested within this time are combined
_AUDIT_DELAY_S = 1.0
_STALLED_S = 2.0
_QUIET_FAILURES = 7  # failed pulls that are not logged; their backoff adds up to about 20 s
_MAX_PROOFS = 32  # in one "authors" request
_MAX_REACHED = 16_384  # peer ids in the response to a sync
_ID_PREFIX_LENGTH = 12  # the length of an abbreviated peer id in `told`
_HANDOVER = "handover"
_STOPPING = "stopping"

_IfPruned = Literal["ask others", "give up", "skip"]
"""What a pull does when its source has pruned events that this replica lacks."""


class ReplicaView(Protocol):
    """What an exchange uses of its `Replica`."""

    tag: bytes
    definition: Definition
    parts: list[Part]
    channel: Channel
    authors: Authors
    holders: set[str]
    is_open: bool

    @property
    def is_stopping(self) -> bool: ...
    def is_persistent(self, peer_id: str) -> bool: ...
    def name_of(self, key: bytes) -> str | None: ...
    async def flush(self) -> None: ...
    async def connect(self, *, with_hubs: bool = False) -> None: ...
    def count(self, counter: str) -> None: ...
    def warn(self, text: str, *values: object) -> None: ...
    def spawn(self, work: Coroutine[Any, Any, None]) -> object: ...
    def call_later(self, delay: float, callback: Callable[[], object]) -> object: ...


class Exchange:
    """The replication of one space. Its methods raise ValueError for bad input.

    Attributes
    ----------
    partners
        The linked peers that hold the space.
    has_writes
        Whether this member has written to the space since its start, or accepted another member's handover.
    confirmed_by
        The holders that are known to have all of those writes.
    has_volatile_writes
        Whether some of those writes are not known to have reached any member with a state directory.
    """

    def __init__(self, replica: ReplicaView, own_id: str) -> None:
        self.overlay = Overlay(own_id)
        self.partners = self.overlay.partners
        self.has_writes = False
        self.has_volatile_writes = False
        self.confirmed_by: set[str] = set()
        self._replica = replica
        self._parts = replica.parts
        self._tag = replica.tag
        self._channel = replica.channel
        self._own_id = own_id
        self._is_ephemeral = not replica.is_persistent(own_id)
        self._pull_locks = [asyncio.Lock() for _ in self._parts]  # one for each part
        self._pull_due: dict[tuple[str, int], bool] = {}  # by peer and part: whether another pull is due
        self._to_compare: set[str] = set()
        self._news_count = 0  # shows whether any news has passed between two moments
        self._is_audit_due = False
        self._seen_waves: deque[bytes] = deque(maxlen=1024)  # the ids of the latest syncs that were passed on

    def set_partner(self, peer_id: str, is_partner: bool) -> None:
        """Note that a peer has come or gone."""
        if is_partner and peer_id not in self.partners:
            self.partners.add(peer_id)
            self.compare_soon([peer_id])
        elif not is_partner:
            if self.overlay.carries(peer_id, DIGESTS):
                self._audit_soon()
            self.partners.discard(peer_id)
            self.overlay.their_wishes.pop(peer_id, None)

    def arrange(self, compared: Set[str]) -> None:
        """Call `Overlay.arrange`, and send digests where a wish has changed. They carry it, and reveal missed news."""
        self.compare_soon(self.overlay.arrange(self._replica.holders, compared))

    def publish(self, part: int, news: bytes, told: Iterable[str] = ()) -> None:
        """Send news to its receivers that were not `told`. Those that lag behind get a digest, and pull later."""
        self._news_count += 1
        # Forwarded news always lists its sender, so this is a local write.
        if not told:
            self._note_write(is_volatile=True)
        peer_ids = self.overlay.receivers(NEWS)
        are_branches = self.overlay.are_branches(peer_ids)
        receivers, now_told = self._not_yet_told(peer_ids, told, are_branches)
        size = len(news) + _NEWS_OVERHEAD_BYTES + _ID_PREFIX_LENGTH * len(now_told)
        is_pushed = are_branches or not told or len(news) <= _MAX_FORWARDED_BYTES
        for peer_id in receivers:
            if is_pushed and self._channel.reserve(peer_id, self._tag, size):
                self._channel.tell(peer_id, self._tag, "news", part, news, now_told)
            else:
                self.compare_soon([peer_id])
        self._audit_soon()

    async def sync(self) -> set[str]:
        """Exchange all changes with all reachable holders, and return their peer ids. Raises OSError."""
        holders = set(self._replica.holders)
        along_tree = self.overlay.is_tree
        confirmed_by = self.confirmed_by
        reached = await self._pass_wave(randomness.token(8), [], along_tree)
        if along_tree and (holders & self._replica.holders) - reached:  # the tree is broken, so try every link
            reached |= await self._pass_wave(randomness.token(8), [], False)
        if confirmed_by is self.confirmed_by:  # nothing was written during the sync; see `_note_write`
            self._note_confirmed(reached)
        return reached

    async def hand_over(self, peer_id: str) -> bool:
        """Have one holder pull from this replica. Return False if it is shutting down too. Raises ConnectionError."""
        request: list[object] = ["sync", randomness.token(8), [], False, _HANDOVER, self.has_volatile_writes]
        response: object = await self._channel.request(peer_id, self._tag, *request)
        return response != _STOPPING

    def on_notice(self, peer_id: str, notice: list[Any]) -> None:
        """Handle news or digests. Kinds, parts and fields from later releases are ignored."""
        match notice:
            case ["news", int(part), bytes(news), told, *_] if 0 <= part < len(self._parts):
                fields([told], [str])
                try:
                    if self._parts[part].take(news):
                        self.publish(part, news, told)
                except Behind:
                    self.pull_soon(peer_id, part)
            case ["digests", list(theirs), bool(is_reply), *further]:
                lacks_wish = self.overlay.take_wishes(peer_id, further)
                ours = self._digests()
                theirs = theirs[: len(self._parts)]
                for part, (own, other) in enumerate(zip(ours, theirs, strict=True)):
                    if own != other:
                        self.pull_soon(peer_id, part)
                if ours == theirs:
                    self._note_confirmed({peer_id})
                # A digest does not say who is ahead, so both sides pull.
                if (ours != theirs or lacks_wish) and not is_reply:
                    self._send_digests(peer_id, ours, is_reply=True)
            case _ if not self._is_from_later_release(notice, ("news",), ("digests",)):
                raise ValueError("expected news or digests")

    async def respond(self, peer_id: str, request: list[Any]) -> Any:
        """Return the response to a request."""
        match request:
            case ["summary", int(part), *_] if 0 <= part < len(self._parts):
                return self._parts[part].summary()
            case ["pull", int(part), wanted, *_] if 0 <= part < len(self._parts):
                return await self._channel.when_ready(peer_id, partial(self._parts[part].respond, wanted))
            case ["authors", list(keys), *_] if len(keys) <= _MAX_PROOFS:
                fields([keys], [bytes])
                return [await self._replica.authors.proof_of(key, self._replica.definition) for key in keys]
            case ["sync", bytes(wave), told, *further] if len(wave) == 8:
                fields([told], [str])
                # The optional fields are: along_tree, "handover", is_volatile.
                if further[1:2] == [_HANDOVER]:
                    return await self._accept_handover(peer_id, is_volatile=further[2:3] == [True])
                await self._pull_all(peer_id)
                if wave in self._seen_waves:  # or a sync would go round each circle of partners for ever
                    return []
                along_tree = further[:1] == [True]
                reached = await self._pass_wave(wave, told, along_tree)
                return sorted(reached)[:_MAX_REACHED]
        if self._is_from_later_release(request, ("summary", "pull"), ("authors", "sync")):
            raise FromLaterRelease("this release does not know the request, or the part that it names")
        raise ValueError("expected a request for a summary, a pull, authors or a sync")

    def _is_from_later_release(
        self, message: list[Any], kinds_with_part: tuple[str, ...], other_kinds: tuple[str, ...]
    ) -> bool:
        """Return whether a message has a kind or a part that only a later release knows."""
        match message:
            case [str(kind), int(part), *_] if kind in kinds_with_part:
                return part >= len(self._parts)
            case [str(kind), *_]:
                return kind not in (*kinds_with_part, *other_kinds)
        return False

    def _not_yet_told(self, peer_ids: set[str], told: Iterable[str], are_branches: bool) -> tuple[list[str], list[str]]:
        """Return the peers that are not in `told`, and the new `told` to send them."""
        own = self._own_id[:_ID_PREFIX_LENGTH]
        known = {*told, own}
        remaining = [peer_id for peer_id in peer_ids if peer_id[:_ID_PREFIX_LENGTH] not in known]
        if are_branches:
            return remaining, [own]  # a tree has no cycles, so it is enough to exclude the sender
        return remaining, [*known, *(peer_id[:_ID_PREFIX_LENGTH] for peer_id in remaining)]

    # -- handovers

    def _note_write(self, *, is_volatile: bool) -> None:
        self.has_writes = True
        self.has_volatile_writes |= is_volatile and self._is_ephemeral
        self.confirmed_by = set()  # a new object, so that a sync that began earlier does not confirm this write

    def _note_confirmed(self, peer_ids: set[str]) -> None:
        self.confirmed_by.update(peer_ids & self._replica.holders)
        if self.has_volatile_writes and any(map(self._replica.is_persistent, peer_ids)):
            self.has_volatile_writes = False

    async def _accept_handover(self, peer_id: str, *, is_volatile: bool) -> str | None:
        """Pull and store a stopping peer's writes, and take responsibility for them unless this member stops too."""
        if not self._replica.is_stopping:
            await self._pull_all(peer_id)
            await self._replica.flush()
        # If the shutdown began during the pull, this member's own handover may have missed these writes.
        if self._replica.is_stopping:
            return _STOPPING
        self._note_write(is_volatile=is_volatile)
        return None

    # -- syncs

    async def _pass_wave(self, wave: bytes, told: list[str], along_tree: bool) -> set[str]:
        """Sync with all partners that are not in `told`, concurrently. Return the peers that were reached."""
        self._seen_waves.append(wave)
        with suppress(OSError):  # what is not on disk can still be sent
            await self._replica.flush()
        if not told:  # only now, since a link may have broken during the flush
            await self._replica.connect()
        peer_ids = self.overlay.receivers(NEWS) if along_tree else self.partners
        receivers, told = self._not_yet_told(peer_ids, told, along_tree and self.overlay.are_branches(peer_ids))
        syncs = [self._sync_with(peer_id, wave, told, along_tree) for peer_id in receivers]
        reached: set[str] = set()
        for outcome in await asyncio.gather(*syncs, return_exceptions=True):
            if isinstance(outcome, BaseException):
                raise outcome
            reached.update(outcome)
        return reached

    async def _sync_with(self, peer_id: str, wave: bytes, told: list[str], along_tree: bool) -> list[str]:
        """Have a partner pull and pass the wave on, and then pull from it. Return the peers reached through it."""
        request = "sync", wave, told, along_tree
        for _ in range(2):  # learning of a peer's restart also fails the first requests to its new run
            try:
                further = await self._channel.request(peer_id, self._tag, *request, no_timeout=True)
                await self._pull_all(peer_id)
                further = further[:_MAX_REACHED] if type(further) is list else []
                return [peer_id, *(each for each in further if type(each) is str)]
            except Gone:
                if peer_id not in self.partners:
                    break
            except ConnectionError as error:
                raise ConnectionError(f"the sync failed: {error}") from None
        return []

    # -- digests

    def _digests(self) -> list[bytes]:
        return [hashlib.sha256(cbor.encode(part.summary())).digest()[:16] for part in self._parts]

    def compare_soon(self, peer_ids: Iterable[str]) -> None:
        """Send the digests to those of the peers that are partners."""
        was_due = bool(self._to_compare)
        self._to_compare.update(peer_ids)
        if self._to_compare and not was_due:
            self._replica.call_later(_DIGEST_DELAY_S, self._compare)

    def _compare(self) -> None:
        peer_ids = self._to_compare & self.partners
        self._to_compare = set()
        digests = self._digests()
        for peer_id in peer_ids:
            self._send_digests(peer_id, digests, is_reply=False)

    def _send_digests(self, peer_id: str, digests: list[bytes], is_reply: bool) -> None:
        wishes = self.overlay.wishes_to_tell(peer_id)
        self._channel.tell(peer_id, self._tag, "digests", digests, is_reply, *wishes)

    def _audit_soon(self) -> None:
        """Compare after a while, because news may have reached only some of the holders."""
        if not self._is_audit_due:
            self._is_audit_due = True
            self._replica.call_later(_AUDIT_DELAY_S, partial(self._audit, self._news_count))

    def _audit(self, news_count: int) -> None:
        """Compare digests with the partners, or with just one at random if news is still flowing.

        While news flows, digests always differ, and each comparison costs two pulls. The full audit waits for a pause.
        """
        self._is_audit_due = False
        peer_ids = sorted(self.overlay.receivers(DIGESTS))
        if self._news_count != news_count:
            peer_ids = randomness.source.sample(peer_ids, min(len(peer_ids), 1))
            self._audit_soon()
        self.compare_soon(peer_ids)

    @contextmanager
    def announcing_changes(self, source: str, part: int) -> Iterator[None]:
        """Send digests if a part changes during a pull. If news may explain the change, an audit is enough."""
        before = self._parts[part].summary()
        news_count = self._news_count
        try:
            yield
        finally:
            # What is pulled is not forwarded as news, and a pull that failed may have brought some of it.
            if self._replica.is_open and self._parts[part].summary() != before:
                if self._news_count == news_count:
                    self.compare_soon(self.overlay.receivers(DIGESTS) - {source})
                else:
                    self._audit_soon()

    # -- pulls

    def pull_soon(self, peer_id: str, part: int) -> None:
        """Pull in the background, and again after a failure."""
        if (peer_id, part) not in self._pull_due:
            self._replica.spawn(self._keep_pulling(peer_id, part))
        self._pull_due[peer_id, part] = True

    async def _keep_pulling(self, peer_id: str, part: int) -> None:
        """Pull until no more is due, or the partner has gone."""
        key = (peer_id, part)
        attempts = Attempts(0.2, 10.0)
        try:
            while self._pull_due[key]:
                self._pull_due[key] = False
                try:
                    await self.pull(peer_id, part)
                except OSError as error:
                    self._replica.count("pulls_failed")
                    if attempts.failures >= _QUIET_FAILURES and not isinstance(error, Gone):
                        name = self._replica.definition.name
                        self._replica.warn("The space %r cannot catch up; retrying: %s", name, error)
                    await asyncio.sleep(attempts.next_delay())
                    self._pull_due[key] = peer_id in self.partners
        finally:
            del self._pull_due[key]

    async def _pull_all(self, peer_id: str) -> None:
        for part in range(len(self._parts)):
            await self.pull(peer_id, part, is_for_sync=True)

    async def pull(self, peer_id: str, part: int, *, is_for_sync: bool = False) -> None:
        """Fetch what a peer has and this replica lacks. Raises OSError. Bad responses go to `Channel.on_invalid`.

        Pulls of one part run one at a time, or a new replica would fetch everything from every partner.
        """
        summary = await self._channel.request(peer_id, self._tag, "summary", part)
        lock = _PullLock(self._pull_locks[part])
        try:
            await _Source(self, self._replica, peer_id, part, lock, is_for_sync=is_for_sync).pull(summary)
        finally:
            lock.release()


class _PullLock:
    """One pull's hold on the lock of its part. The pulls that it makes from other partners share it."""

    def __init__(self, lock: asyncio.Lock) -> None:
        self._lock = lock
        self._is_held = False

    async def acquire(self) -> None:
        if not self._is_held:
            await self._lock.acquire()
            self._is_held = True

    def release(self) -> None:
        if self._is_held:
            self._is_held = False
            self._lock.release()

    @contextmanager
    def released_if_stalled(self) -> Iterator[None]:
        """Release the lock if the block takes `_STALLED_S`, so that one slow peer does not block other pulls."""
        timer = asyncio.get_running_loop().call_later(_STALLED_S, self.release)
        try:
            yield
        finally:
            timer.cancel()


class _HasPrunedToo(Exception):
    """Ends a pull with ``if_pruned="give up"``. `missing` is the number of events that it would have to skip."""

    def __init__(self, missing: int) -> None:
        super().__init__(missing)
        self.missing = missing


class _Source:
    """Runs one pull from one peer, and implements `Source` for it."""

    def __init__(
        self,
        exchange: Exchange,
        replica: ReplicaView,
        peer_id: str,
        part: int,
        lock: _PullLock,
        *,
        if_pruned: _IfPruned = "ask others",
        is_for_sync: bool = False,
    ):
        self.is_for_sync = is_for_sync
        self._exchange = exchange
        self._replica = replica
        self._peer_id = peer_id
        self._part = part
        self._lock = lock
        self._if_pruned = if_pruned

    async def pull(self, summary: Any) -> None:
        """Take the lock, and fetch what the peer's summary shows to be lacking. The caller releases the lock."""
        part = self._replica.parts[self._part]
        await self._lock.acquire()
        with self._exchange.announcing_changes(self._peer_id, self._part):
            try:
                # This is checked under the lock, since the previous pull may have brought everything.
                if part.lacks(summary):
                    self._replica.count("pulls")
                    await part.pull(self)
            except ValueError as error:
                self._replica.channel.on_invalid(self._peer_id, error)

    async def request(self, request: Any) -> Any:
        return await self._ask("pull", self._part, request)

    async def learn_authors(self, keys: Iterable[bytes]) -> None:
        unknown = [key for key in set(keys) if self._replica.name_of(key) is None]
        for start in range(0, len(unknown), _MAX_PROOFS):
            asked = unknown[start : start + _MAX_PROOFS]
            (proofs,) = fields([await self._ask("authors", asked)], [bytes])
            for key, proof in zip(asked, proofs, strict=True):
                self._replica.authors.learn(key, proof)
                if self._replica.name_of(key) is None:
                    raise ValueError("an author is not among the members of the private space")

    async def let_others_go_first(self, missing: int) -> None:
        if self._if_pruned == "give up":
            raise _HasPrunedToo(missing)
        if self._if_pruned == "skip":
            return
        # The lock is kept. Otherwise each waiting pull would find the same events missing, and ask all partners too.
        with self._lock.released_if_stalled():
            await self._replica.connect(with_hubs=True)
        missing_at = {self._peer_id: missing}
        asked = {self._peer_id}
        while unasked := self._exchange.partners - asked:  # partners may appear meanwhile
            asked |= unasked
            missing_at |= await self._pull_from_others(unasked)
        # Readers do not go back for skipped events, so the replica that has pruned the fewest decides what to skip.
        for peer_id in sorted(missing_at, key=missing_at.__getitem__):
            if peer_id == self._peer_id:
                return
            source = self._other_source(peer_id, if_pruned="skip")
            with suppress(Gone):  # the next most complete replica then decides
                await source.pull(await source._ask("summary", self._part))
                return

    def _other_source(self, peer_id: str, *, if_pruned: _IfPruned) -> _Source:
        return _Source(self._exchange, self._replica, peer_id, self._part, self._lock, if_pruned=if_pruned)

    async def _pull_from_others(self, peer_ids: set[str]) -> dict[str, int]:
        """Pull from peers in the order in which they respond. Return `missing` for each that has pruned too."""
        replica = self._replica
        missing_at = {}
        pending = {
            asyncio.create_task(replica.channel.request(peer_id, replica.tag, "summary", self._part)): peer_id
            for peer_id in peer_ids
        }
        try:
            while pending:
                with self._lock.released_if_stalled():
                    await asyncio.wait(pending, return_when=asyncio.FIRST_COMPLETED)
                summary = next(request for request in pending if request.done())
                peer_id = pending.pop(summary)
                source = self._other_source(peer_id, if_pruned="give up")
                try:
                    # Any other error fails the pull: it may be temporary, and a skip cannot be undone.
                    with suppress(Gone):
                        await source.pull(summary.result())
                except _HasPrunedToo as pruned:
                    missing_at[peer_id] = pruned.missing
        finally:
            for request in pending:
                request.cancel()
        return missing_at

    async def _ask(self, *request: object) -> Any:
        with self._lock.released_if_stalled():
            return await self._replica.channel.request(self._peer_id, self._replica.tag, *request)
