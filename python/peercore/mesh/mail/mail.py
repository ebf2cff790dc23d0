"""The entry point of the package, to which `Mesh` delegates `send`, `on` and the methods for dead letters.

A member can be a sender, a receiver and a hub at once, and the three roles share one store. `Mail` creates, starts and
stops their components. It resolves names to members, keeps one `Route` for each receiver, tells the routes of
membership changes, and serves the requests of other members.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Iterator
from contextlib import suppress
from datetime import timedelta
from functools import partial
from itertools import takewhile
from pathlib import Path
from typing import TYPE_CHECKING, Any, Self, overload
from weakref import WeakValueDictionary

from peercore import cbor
from peercore.base import clock
from peercore.base.log_throttle import LogThrottle
from peercore.base.options import check_text, read_flag
from peercore.base.task_group import TaskGroup
from peercore.base.waiting import is_set_within
from peercore.mailbox.errors import MailboxError, MailboxFull, NotAllowed
from peercore.mailbox.server import DEFAULT_MAX_MESSAGES
from peercore.members import Members
from peercore.mesh.mail.box import Box
from peercore.mesh.mail.channel import Channel
from peercore.mesh.mail.crashes import Crashes
from peercore.mesh.mail.dead_letters import COUNT_SECTION, DeadLetter, DeadLetterStore, read_ids
from peercore.mesh.mail.dispatcher import Dispatcher
from peercore.mesh.mail.inbox import Inbox
from peercore.mesh.mail.letter import BATCH_TYPE, MAX_BATCH, PROGRESS_TYPE, REQUEST_TYPE, Serial, check_size, sender_of
from peercore.mesh.mail.replayer import Replayer
from peercore.mesh.mail.retries import DEFAULT_RETRY_DELAY_S, RetryPolicy
from peercore.mesh.mail.retry_file import RetryFile
from peercore.mesh.mail.route import MAX_CHECKED, Holder, Route
from peercore.mesh.mail.store import Store, is_full
from peercore.mesh.member_list import REMOVED, logger
from peercore.node.arguments import check_handler
from peercore.node.errors import NodeClosed, NodeError, UnknownPeer
from peercore.node.gate import HandlerKind
from peercore.node.protocol import Protocol
from peercore.signed import fields

if TYPE_CHECKING:
    from peercore.mailbox.backlog import Mail as Held
    from peercore.mesh.hubs import Hubs
    from peercore.mesh.member_list import Member, MemberList
    from peercore.mesh.visitors import Visitors
    from peercore.node.handlers import Handler
    from peercore.node.message import Message
    from peercore.node.node import Node


_NEWS_TIMEOUT_S = 2.0  # how long `send` waits for gossip about a name that is not listed yet
_STOP_TIMEOUT_S = 5.0  # the default grace period for running handlers
_MAINTAIN_S = 5.0  # the interval of expiry, flushing, and polling for replays
_BETWEEN_RUNS = (
    "{} is ephemeral and has left, so it could not read the message after a restart: send again when it is running"
)
_NOT_RUNNING = "the mesh is not running: use `async with Mesh(…)`"
_IF_DAMAGED = (
    "If that file is damaged, move mail.db* elsewhere, and then restore those files if you have a backup. "
    "Messages that were queued only in that file are lost, and handled ones may be redelivered. "
    "Keep the other files, since dead_letters.db has the only copy of the dead letters"
)
_COUNTERS = "sent received repeats unhandled handlers_failed invalid stored found delivered dropped expired dead purged"


class Mail(Protocol):
    """Sends and receives a member's messages, and on a hub stores those of others.

    Parameters
    ----------
    folder
        The directory for mail. With None, everything stays in memory.
    visitors
        Keeps the names and admissions of ephemeral members on disk, for as long as mail from or to them is stored.
    max_backlog
        The maximum number of stored letters for one receiver.
    """

    def __init__(
        self,
        node: Node,
        member_list: MemberList,
        hubs: Hubs,
        folder: Path | None,
        is_hub: bool,
        visitors: Visitors,
        max_backlog: int = DEFAULT_MAX_MESSAGES,
    ) -> None:
        super().__init__(node)
        self.members = member_list
        self.has_disk = folder is not None
        self._counts = Counter(dict.fromkeys(_COUNTERS.split(), 0))
        self._store = Store(folder)
        self._visitors = visitors
        self._is_hub = is_hub
        visitors.correspondents = self._correspondents
        self._dead_letters = DeadLetterStore(folder)
        self.dispatcher = Dispatcher(self, member_list, self._store, self._dead_letters, Crashes(folder), self._counts)
        self._replayer = Replayer(self, self._store, self._dead_letters, self.dispatcher)
        self._retry_file = RetryFile(folder)
        self._throttle = LogThrottle(1, 600.0)
        self.inbox = Inbox(self, member_list, self._store, self.dispatcher, self._counts)
        # a hook that is called after letters are stored
        self.on_stored: Callable[[str], object] = lambda receiver: None
        self._writes = TaskGroup()
        channel = Channel(self, self.inbox)
        self._holder = Holder(
            protocol=self,
            members=member_list,
            hubs=hubs,
            channel=channel,
            store=self._store,
            has_disk=self.has_disk,
            writes=self._writes,
            on_stored=lambda to: self.on_stored(to),
            max_backlog=max_backlog,
        )
        self._routes: dict[str, Route] = {}  # by the receiver's peer id
        self._linked: set[str] = set()  # the peers that have an open link
        self._lookup_locks: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()  # by name
        self._active_lookups = 0  # calls of `find` that are under way
        self.claim(REQUEST_TYPE, partial(self._on_request, self._respond))
        self.claim(BATCH_TYPE, partial(self._on_request, self._respond_to_batch))

    async def send(self, name: str, message_type: str, payload: Any = None, *, wait: bool = True) -> None:
        """As `Mesh.send`."""
        self.node._runtime.check_loop()
        if not type(name) is type(message_type) is str:
            check_text(name=name, message_type=message_type)
        wait = wait is True or read_flag("wait", wait)
        encoded = cbor.encode(payload)
        # While any lookup is waiting, this call goes through `find` too, so that it cannot overtake an earlier send.
        can_skip_lookup = self.running and not self._active_lookups and not self.members.own.is_removed
        if not (can_skip_lookup and (member := self.members.get(name)) and member.status != "left"):
            member = await self.find(name, awaits_run=True)

        is_undelivered = await self._route(member.peer_id).send(member.public_key, message_type, encoded, wait=wait)
        if is_undelivered and self._is_between_runs(name, member):
            raise ConnectionError(_BETWEEN_RUNS.format(name))
        self._counts["sent"] += 1
        self.dispatcher.on_success(member.peer_id)

    @overload
    def on[Function: Handler](
        self,
        message_type: str,
        handler: None = None,
        *,
        retries: int | None = None,
        retry_delay: float | timedelta = DEFAULT_RETRY_DELAY_S,
    ) -> Callable[[Function], Function]: ...

    @overload
    def on[Function: Handler](
        self,
        message_type: str,
        handler: Function,
        *,
        retries: int | None = None,
        retry_delay: float | timedelta = DEFAULT_RETRY_DELAY_S,
    ) -> Function: ...

    def on(
        self,
        message_type: str,
        handler: Handler | None = None,
        *,
        retries: int | None = None,
        retry_delay: float | timedelta = DEFAULT_RETRY_DELAY_S,
    ) -> Any:
        """As `Mesh.on`."""
        check_text(message_type=message_type)
        policy = RetryPolicy.checked(retries, retry_delay)
        if handler is None:
            return partial(self.on, message_type, retries=retries, retry_delay=retry_delay)
        check_handler(handler)
        self.dispatcher.assign(message_type, handler, policy)
        return handler

    async def dead_letters(self) -> list[DeadLetter]:
        """As `Mesh.dead_letters`."""
        self._check_running()
        return await self._dead_letters.letters()

    async def retrying(self) -> list[DeadLetter]:
        """As `Mesh.retrying`."""
        self._check_running()
        return [
            DeadLetter(each.id, each.sender, each.type, cbor.decode(each.payload), each.error, each.failed_at)
            for each in self.dispatcher.retrying()
        ]

    async def replay(self, message_ids: Iterable[str] | None) -> int:
        """As `Mesh.replay`."""
        self._check_running()
        if self.members.own.is_removed:
            raise NotAllowed(REMOVED)
        count = await self._dead_letters.request_replay(message_ids)
        await self._replayer.refresh()
        return count

    async def discard(self, message_ids: Iterable[str]) -> int:
        """As `Mesh.discard`."""
        self._check_running()
        count = await self._discard(read_ids(message_ids))
        await self._replayer.refresh()
        return count

    async def _discard(self, message_ids: list[str]) -> int:
        """Acknowledge the messages that are being retried, and delete the others from the dead letters."""
        others = [each for each in message_ids if not self.dispatcher.discard(each)]
        await self._store.flush()
        return len(message_ids) - len(others) + await self._dead_letters.discard(others)

    def _check_running(self) -> None:
        self.node._runtime.check_loop()
        if not self.running:
            raise NodeClosed(_NOT_RUNNING)

    def get_stats(self) -> dict[str, int]:
        """Return the counters and gauges of mail (see `metrics.components`)."""
        waiting = sum(len(route.box.backlog.mails) for route in list(self._routes.values()))
        return {
            **self._counts,
            "waiting": waiting,
            "stuck": self.dispatcher.count_stuck(),
            "dead_letters": self._dead_letters.usage.letters,
            "dead_letters_full": int(self.dispatcher.overflow.is_full),
            "dead_letters_damaged": int(self.dispatcher.overflow.is_damaged),
        }

    def newest_due(self, receiver: str) -> str | None:
        """Return the id of the newest letter for a receiver, ignoring those that it has skipped."""
        return held.id if (route := self._routes.get(receiver)) and (held := route.last_due()) else None

    def last_due(self, receiver: str, epoch: bytes, through: int | None) -> int | None:
        """Return the backlog number of `Order.last_due`, and prompt its delivery to a receiver that is catching up."""
        if (route := self._routes.get(receiver)) is None or (held := route.last_due(epoch, through)) is None:
            return None
        route.refresh()
        return held.number

    async def drain(self) -> None:
        """Wait briefly for the letters that are on their way from here."""
        await asyncio.gather(*(route.drain() for route in self._routes.values()))

    async def close_inbox(self) -> None:
        """Take no more letters, and wait for the running handlers unless the mesh has done so. Sending goes on."""
        await self.inbox.close(0.0 if self.node._gate.is_closed else _STOP_TIMEOUT_S)

    def _handlers(self) -> HandlerKind:
        """Describe the running handlers, for which a graceful shutdown waits."""
        return HandlerKind("handlers of messages", _STOP_TIMEOUT_S, self.inbox.running)

    async def __aenter__(self) -> Self:
        if self.running:
            self.attach()  # raises, before the open store is touched
        try:
            entries = await self._store.open()
        except OSError as error:
            raise MailboxError(f"{error}. {_IF_DAMAGED}") from error
        for entry in entries:
            self._route(entry.receiver).adopt(entry)
        for route in self._routes.values():
            route.box.expire()
        try:
            await self._replayer.open()
            await self._sync_retry_file()
            self.dispatcher.open()
            self.attach()
        except BaseException:
            await self._close_store()
            raise
        return self

    async def __aexit__(self, *exception: object) -> None:
        try:
            await self.close_inbox()
            await self.drain()
        finally:
            await super().__aexit__(*exception)
            await self._close_store()

    def on_start(self) -> None:
        """Follow the member list, and send what an earlier run has left."""
        self._members_changed = asyncio.Event()
        self._linked.clear()
        self._unwatch = self.members.watch(self._on_member)
        self.every(_MAINTAIN_S, self._maintain)
        self.every(_MAINTAIN_S, self._maintain_dead_letters)
        self.every(_MAINTAIN_S, self._sync_retry_file)
        self._refresh_routes()
        self._replayer.start_replays()

    def on_stop(self) -> None:
        """Stop following the member list, and end the waits for a name."""
        self._unwatch()
        self._wake_lookups()

    def on_link(self, peer_id: str, up: bool) -> None:
        """As `Protocol.on_link`."""
        if up:
            self._linked.add(peer_id)
        else:
            self._linked.discard(peer_id)
            for route in self._routes.values():
                route.on_link_lost(peer_id)

    async def finish[Result](self, write: Coroutine[Any, Any, Result]) -> Result:
        """Complete a write even if the caller is cancelled. A row that no backlog knows would arrive out of order."""
        return await asyncio.shield(self._writes.spawn(write))

    async def find(self, name: str, *, awaits_run: bool = False) -> Member:
        """Return a member, after a short wait if it may only just have joined. Raises as `send` does.

        With `awaits_run`, an ephemeral member that has left does not count, and the call waits for its next run.
        """
        self._active_lookups += 1
        try:
            return await self._find(name, awaits_run)
        finally:
            self._active_lookups -= 1

    async def _find(self, name: str, awaits_run: bool) -> Member:
        deadline = clock.monotonic() + _NEWS_TIMEOUT_S
        async with self._lookup_locks.setdefault(name, asyncio.Lock()):  # no later send overtakes one that waits here
            while self.running:
                if self.members.is_removed(self.node.peer_id):
                    raise NotAllowed(REMOVED)
                if (member := self.members.get(name)) and not (awaits_run and self._is_between_runs(name, member)):
                    return member
                if not await is_set_within(self._members_changed, deadline - clock.monotonic()):
                    if member:
                        raise ConnectionError(_BETWEEN_RUNS.format(name))
                    raise UnknownPeer(f"the mesh has no member {name!r}: mesh.members lists the names")
        raise NodeClosed(_NOT_RUNNING)

    def _is_between_runs(self, name: str, member: Member) -> bool:
        """Return whether a name refers to an ephemeral member that has left, and whose next run may have a new key.

        This does not apply to a peer id. That addresses one key, which comes back if the same `Mesh` starts again.
        """
        return name != member.peer_id and self.members.is_past_run(member)

    def _wake_lookups(self) -> None:
        if not self.has_outlived_its_loop:
            self._members_changed.set()
        self._members_changed = asyncio.Event()

    def _on_member(self, member: Member) -> None:
        """Update the lookups and routes after a member's entry has changed."""
        self._wake_lookups()
        if self.members.is_removed(member.peer_id):
            for route in self._routes.values():
                route.drop_removed()
                route.refresh()
        if member is self.members.own and member.is_removed and (held := self._count_by_receiver()):
            logger.warning("This member was removed, and cannot deliver the mail that it holds, by receiver: %s", held)
        if member.is_hub:
            self.call_later(0, self._refresh_routes)  # after `hubs` has seen the change
        if member.peer_id in self._routes:
            self._routes[member.peer_id].box.name = member.name
            self._routes[member.peer_id].refresh()
        if not member.is_lasting:
            for route in self._routes.values():
                route.warn_if_name_reused()

    def _refresh_routes(self) -> None:
        for route in self._routes.values():
            route.refresh()

    async def _maintain(self) -> None:
        """Drop undeliverable letters and unused routes, and save what is only in memory."""
        for receiver, route in list(self._routes.items()):
            if route.box.backlog.mails:
                route.drop_removed()
                route.refresh()
            route.box.expire()
            route.box.log_losses()
            route.warn_if_name_reused()
            # A write that is under way may be about to add a letter to this route.
            if not (route.box.backlog.mails or self._writes or receiver in self.members):
                del self._routes[receiver]
        await self._store.maintain()
        await self._save_receiver_names()

    async def _maintain_dead_letters(self) -> None:
        """Pick up the command line's changes, and publish the number of dead letters to the other members."""
        await self._replayer.refresh()
        membership = Members.of(self.node)
        if membership.own.sections.get(COUNT_SECTION, 0) != self._dead_letters.usage.letters:
            membership.set_section(COUNT_SECTION, self._dead_letters.usage.letters)

    async def _sync_retry_file(self) -> None:
        """Carry out the command line's discards, and list the messages that are still being retried for it."""
        try:
            if discarded := await self._retry_file.requested_discards():
                # Since it was listed, a message may have become a dead letter, or a restart may have ended its retries.
                for message_id in discarded:
                    self._store.note_received(sender_of(message_id), Serial.of(message_id))
                try:
                    await self._discard(discarded)
                except OSError as error:  # a damaged dead letter store must not freeze the list
                    logger.warning("The discarded messages are acknowledged, but any dead letters remain: %s", error)
            await self._retry_file.publish(self.dispatcher.retrying(), discarded)
        except (OSError, ValueError) as error:
            if self._throttle.admit() is not None:
                logger.warning("Cannot update the list for `peercore mesh dead-letters retrying`: %s", error)

    async def _save_receiver_names(self) -> None:
        """Let the next run know the names of receivers that the mesh forgets."""
        with suppress(OSError):
            if self.has_disk:
                await self._visitors.keep(self._receivers())

    def _receivers(self) -> set[str]:
        return {receiver for receiver, route in self._routes.items() if route.box.backlog.mails}

    def _correspondents(self) -> set[str] | None:
        """Return the peer ids of all senders and receivers of stored letters, or None if the set may be incomplete."""
        senders = (held.sender for _, held in self._letters())
        return self._receivers().union(senders) if self.running and not self._writes else None

    def _letters(self) -> Iterator[tuple[str, Held]]:
        """Return all stored letters, each with its receiver's name."""
        return ((route.box.name, held) for route in self._routes.values() for held in route.box.backlog.mails.values())

    def _count_by_receiver(self) -> dict[str, int]:
        """Return the number of stored letters by the receiver's name."""
        return dict(Counter(name for name, _ in self._letters()))

    def _lane_of(self, sender: str) -> str:
        """Return a sender's lane. Ephemeral runs with the same name share one, which keeps their letters in order."""
        return sender if sender == self.node.peer_id else self._name_of_run(sender)

    def _name_of_run(self, peer_id: str) -> str:
        """Return the name under which an ephemeral member has joined, or else the peer id."""
        return self._visitors.name_of(peer_id) or peer_id

    def _route(self, receiver: str) -> Route:
        """Return the route to a peer id, creating it if necessary."""
        if receiver not in self._routes:
            box = Box(self._store, receiver, self._counts, self._lane_of)
            member = self.members.get(receiver)
            box.name = member.name if member else self._name_of_run(receiver)
            self._routes[receiver] = Route(self._holder, receiver, box)
        return self._routes[receiver]

    async def _close_store(self) -> None:
        self._refresh_routes()  # ends the waits of `send`
        try:
            if writes := self._writes.others():
                await asyncio.wait(writes)
            await self._save_receiver_names()
            await self._sync_retry_file()
        finally:
            for route in self._routes.values():
                route.box.log_losses()
            self._routes = {}
            try:
                await self._replayer.close()
            finally:
                await self._store.close()

    # -- requests

    async def _on_request(self, respond: Callable[[str, Any], Awaitable[Any]], request: Message) -> Any:
        """Call `respond`, and turn errors into responses. A malformed request lowers its sender's reputation score."""
        if not self.running:
            return ["invalid", "the member is starting or stopping"]
        try:
            return await respond(request.sender, request.payload)
        except MailboxError as error:
            return ["full" if isinstance(error, MailboxFull) else "invalid", str(error)]
        except ValueError as error:
            self._counts["invalid"] += 1
            self.members.lower_score(request.sender)
            return ["invalid", str(error)]

    async def _respond(self, peer_id: str, request: Any) -> Any:
        """Serve a request of the type `REQUEST_TYPE`. Extra fields are ignored, since later releases may add some."""
        match request:
            case ["offer", bytes() | None as skipped_in, None, *_]:
                return self.inbox.on_empty_offer(skipped_in)
            case ["check", str(receiver), list(serials), *_] if len(serials) <= MAX_CHECKED:
                return [[self._letter_status(peer_id, receiver, Serial.read(each))] for each in serials]
            case ["held", *_] if (member := self.members.acting(peer_id)) and member.is_admin:
                return ["held", self._count_by_receiver()]
        return _reject_unknown(request, "offer", "check")

    async def _respond_to_batch(self, peer_id: str, request: Any) -> Any:
        unreported: list[Any] = []

        def report(start: int, verdicts: list[Any]) -> None:
            # Without a link, the verdicts wait for the next report. If the peer has left, the node would drop them,
            # and count that as lost messages.
            start -= len(unreported)
            unreported.extend(verdicts)
            if peer_id in self._linked:
                with suppress(NodeError):  # the response has them too
                    self.send_nowait(peer_id, PROGRESS_TYPE, [number, start, unreported.copy()])
                unreported.clear()

        match request:
            case ["offer", int(number), bytes() | None as skipped_in, str(sender), list(items), *_]:
                return await self.inbox.receive(peer_id, skipped_in, sender, items[:MAX_BATCH], report)
            case ["put", str(receiver), [_, *_] as items, *_]:
                return ["taken", await self._put(peer_id, receiver, list(items[:MAX_BATCH]))]
        return _reject_unknown(request, "offer", "put")

    def _letter_status(self, sender: str, receiver: str, serial: Serial) -> str:
        """Return what this hub knows of a letter, as the response to "check"."""
        if self._store.is_handled(sender, serial):
            return "handled"
        route = self._routes.get(receiver)
        return "stored" if route is not None and serial.message_id(sender) in route.box.backlog.mails else "missing"

    async def _put(self, sender: str, receiver: str, items: list[Any]) -> list[list[str]]:
        """Store letters as a hub. Return a response for one or more of the first ones. The sender resends the rest."""
        letters = [(Serial.read(serial), sealed) for serial, sealed in (fields(each, bytes, bytes) for each in items)]
        for _, sealed in letters:
            check_size(sealed)
        if not (self._is_hub and self.has_disk):
            return [["not_allowed", f"{self.members.own.name} is not a hub with a state directory"]]
        if (member := self.members.get(receiver)) is None or member.peer_id != receiver:
            return [["unknown_recipient", "the hub does not list the receiver"]]
        if handled := list(takewhile(lambda each: self._store.is_handled(sender, each[0]), letters)):
            return [["handled"]] * len(handled)
        stored = await self.finish(self._store_as_hub(sender, receiver, letters))
        return [["stored"]] * len(stored)

    async def _store_as_hub(self, sender: str, receiver: str, letters: list[tuple[Serial, bytes]]) -> list[Held]:
        """Store another member's letters. An ephemeral sender's admission is saved first, to survive a restart too."""
        try:
            await self._visitors.keep([sender])
        except OSError as error:  # its text names the file, which is for the operator only
            logger.warning("Mail of %s cannot be stored: %s", sender, error)
            raise (MailboxFull if is_full(error) else MailboxError)(
                "the hub cannot write to its state directory"
            ) from error
        return await self._route(receiver).store(sender, letters)


def _reject_unknown(request: Any, *kinds: str) -> list[str]:
    """Return the response to a later release's request. Raises ValueError for a malformed one."""
    match request:
        case [str(kind), *_] if kind not in kinds:
            return ["invalid", "the member does not know this request"]
    raise ValueError("the request does not follow the mail protocol")
