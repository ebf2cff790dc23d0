"""`Groups`, the entry point that runs all groups of one node.

Each group has its own `Session`. This module owns what they share: the store, the channel, the delivery scheduler, the
application's handler and the memory limits. It creates, joins and restores groups, and dispatches incoming requests to
their sessions. Any linked peer can add this node to a group, so it also limits the number of groups.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
from collections import Counter
from collections.abc import Callable, Collection, Iterable
from operator import attrgetter
from pathlib import Path
from typing import TYPE_CHECKING, Any

from peercore import cbor
from peercore.base import clock
from peercore.base.log_throttle import LogThrottle
from peercore.base.logs import get_logger
from peercore.base.monitored import monitored
from peercore.base.options import check_int, check_seconds
from peercore.base.paths import user_path
from peercore.groups.channel import Channel
from peercore.groups.delivery import Delivery
from peercore.groups.errors import GroupError, InvalidToken, NotPermitted
from peercore.groups.group import Group, GroupMessage, plain_peer_id
from peercore.groups.handling import Intake
from peercore.groups.history import MAX_MEMBERS, History
from peercore.groups.invitation import Invitation, read_token
from peercore.groups.presence import Presence
from peercore.groups.records import Offer, Request
from peercore.groups.replica import Replica, history_for, unknown_group
from peercore.groups.sending import BATCH_OVERHEAD, SendLog
from peercore.groups.session import SETTLE_S, Session, Shared
from peercore.groups.store import Restored, Store
from peercore.node import Protocol
from peercore.node.arguments import check_handler
from peercore.node.errors import LinkLost, NodeClosed, RequestFailed, UnknownPeer
from peercore.node.gate import HandlerKind
from peercore.outbox.errors import DoNotRetry, RetryLater, ungrouped
from peercore.outbox.sender import call_hook
from peercore.roles import ADMIN, MEMBER, RANK
from peercore.signed import Forged, fields

if TYPE_CHECKING:
    from peercore.node.node import Node

logger = get_logger("peercore.groups")


_JOIN = "peercore.groups.2.join"
_LOG_COUNTERS = ("sent", "delivered", "failed")
_TICK_S = 5.0
_RETRY_S = 1.0  # the delay before a handler that has failed gets its message again
_MIN_POSTPONEMENT_S = 0.1  # keeps `RetryLater(0)` from becoming a busy loop
_MAX_POSTPONEMENT_S = 300.0
_MAX_COPIES_IN_MEMORY = 64 << 20  # bytes, across all groups
_MAX_PARTS_BYTES = 1 << 30  # the total announced size of partly received batches


@monitored
class Groups(Protocol):
    """The groups of one node. A mesh has it as ``mesh.groups``; on a plain node, use it with ``async with``.

    A message is encrypted once. It reaches each other member once, and in the order in which its sender sent it.

    Parameters
    ----------
    directory
        The state directory for this node's keys, member lists and undelivered messages. With None, nothing is kept on
        disk. After a restart, such a node may then send to a member that it had seen removed.
    max_backlog_bytes
        The limit for this node's undelivered messages in each group. They are on disk with a directory, and otherwise
        in memory. The same limit applies to the copies that this node keeps for absent members, in all groups together.
    max_groups
        The limit for the groups that this node creates or joins. Any linked peer can also add this node to a group,
        while this node is in fewer groups than that. One peer gets at most half of the free places. Peers that the node
        knows have the same number of places again, which strangers cannot fill.

    Raises
    ------
    GroupError
        Raised on entering, if the directory is in use, is damaged, or belongs to another identity.
    """

    def __init__(
        self,
        node: Node,
        directory: str | os.PathLike[str] | None,
        *,
        max_backlog_bytes: int = 1 << 30,
        max_groups: int = 1000,
    ) -> None:
        super().__init__(node)
        self.directory = None if directory is None else Path(user_path("directory", directory)).absolute()
        self.max_backlog_bytes = check_int("max_backlog_bytes", max_backlog_bytes)
        self.max_groups = check_int("max_groups", max_groups)
        self._groups: dict[bytes, Group] = {}  # also those that this node is no longer in
        self._store: Store | None = None
        self._presence = Presence(self, self._on_living)
        self._channel = Channel(self, self._respond, self._may_forward)
        self._is_ticking = False
        self._delivery = Delivery()
        self._handler: Callable[[GroupMessage], object] | None = None
        self._joining: list[Invitation] = []  # the invitations of the `join` calls in progress
        self._unchecked_bytes = 0  # received since the copies were measured
        self._counts: Counter[str] = Counter()
        self._retry_throttle = LogThrottle(5, 60.0)
        self._postponement_throttle = LogThrottle(5, 60.0)
        self._intake = Intake(
            self._call_handler, self._on_copies_added, self._has_room_for_parts, self._counts, node._gate
        )
        self._shared = Shared(
            self._channel,
            self._delivery,
            self._presence,
            self._intake,
            self.spawn,
            lambda: self.max_backlog_bytes,
            node._runtime.check_loop,
        )
        self.claim(_JOIN, self._on_join)

    # -- public API

    def on_message[Function: Callable[[GroupMessage], object]](self, handler: Function) -> Function:
        """Set the handler that receives each `GroupMessage` of all groups. This method also works as a decorator.

        The handler may be synchronous or async. A sender's next message in a group waits until the handler has
        returned. While there is no handler, messages wait, and their senders see them as pending.

        If the handler raises, the message stays pending and is retried after a second. Raise `DoNotRetry` to skip it.
        """
        check_handler(handler)
        self._handler = handler
        self._intake.has_handler.set()
        return handler

    async def create(self, name: str, members: Iterable[str] = ()) -> Group:
        """Return a new group with this node as its owner, and `members` as its other members.

        `members` is a list of peer ids. In a mesh, the names of members work too.

        Raises
        ------
        TypeError, ValueError
            The name or a peer id is invalid.
        UnknownPeer
            The mesh has no member of that name.
        GroupError
            The group would have too many members, this node has too many groups, or the disk is full. No group is
            created in that case.
        """
        self.node._runtime.check_loop()
        if not isinstance(name, str) or isinstance(members, str):
            raise TypeError("expected a name and a list of members, each as a peer id or, in a mesh, as a name")
        peers = [await self._peer_id_of(each) for each in list(members)]
        if (count := len({*peers, self.node.peer_id})) > MAX_MEMBERS:
            raise GroupError(f"a group may have at most {MAX_MEMBERS} members, not {count}")
        self._delivery.check_open()
        self._check_room("")
        history = History.create(self.node.identity, name)
        for peer in dict.fromkeys(peers):
            if peer != self.node.peer_id:
                history.change(self.node.identity, peer, MEMBER)
        session = self._new_session(history, "")
        try:
            await session.saver.save()
            self._check_room("")  # other groups may have been added during the write
        except BaseException:
            self._delete_soon(history.id)
            raise
        group = self._adopt(session)
        session.announce()
        await session.settle(peers)
        return group

    async def _peer_id_of(self, member: str, listed: Collection[str] = ()) -> str:
        """Resolve `member` to a peer id. A mesh overrides this to accept names, preferring the peers in `listed`."""
        return await plain_peer_id(member)

    async def join(self, token: str, *, timeout: float = 30.0) -> Group:
        """Join a group with a token from `Group.invite`, and return the group.

        The node that made the token must be running. If this node is already a member, it keeps its role.

        Raises
        ------
        InvalidToken
            The token is damaged or has expired, or the inviter has refused it. The error's text says why.
        LinkLost, TimeoutError
            The inviter cannot be reached within `timeout` seconds.
        GroupError
            This node has already created or joined ``max_groups`` groups.
        """
        self.node._runtime.check_loop()
        invitation = read_token(token)
        end = clock.monotonic() + check_seconds("timeout", timeout)
        self._delivery.check_open()
        if invitation.group not in self._groups:
            self._check_room("")
        self._joining.append(invitation)
        try:
            return await self._join(token, invitation, timeout, end)
        finally:
            self._joining.remove(invitation)

    async def _join(self, token: str, invitation: Invitation, timeout: float, end: float) -> Group:
        """Present the token to the inviter, then wait until the inviter sends the group in a request of its own."""
        if invitation.inviter == self.node.peer_id:
            refusal = "" if self.get(invitation.group.hex()) else "the token is this node's own"
        else:
            self.learn_addresses(invitation.inviter, invitation.addresses)
            try:
                refusal = await self._channel.request_directly(invitation.inviter, _JOIN, token, timeout)
            except UnknownPeer:
                raise LinkLost("the inviter does not listen: link to it first, or ask another admin") from None
            except RequestFailed as error:
                refusal = f"the inviter does not run Groups ({error})"
        if refusal != "":
            raise InvalidToken(f"{refusal!s:.300}")
        await self._delivery.until(lambda: self.get(invitation.group.hex()) is not None, end - clock.monotonic())
        if (group := self.get(invitation.group.hex())) is None:
            raise TimeoutError(f"the inviter has not sent the group within {timeout:g} s")
        await group._session.settle([invitation.inviter])
        return group

    def get(self, group_id: str) -> Group | None:
        """Return the group with this id, or None if this node is not a member of such a group."""
        try:
            group = self._groups.get(bytes.fromhex(group_id))
        except ValueError:
            return None
        if group is None or not group._session.is_member:
            return None
        group._session.was_asked_for = True
        return group

    def all(self) -> list[Group]:
        """Return the groups of which this node is a member."""
        return [group for group in list(self._groups.values()) if group._session.is_member]

    def get_stats(self) -> dict[str, int]:
        """Return the gauges and counters of all groups together.

        A sent message counts once for each recipient, in exactly one of ``pending``, ``delivered`` and ``failed``.
        ``received`` counts the calls of the handler. ``unhandled`` counts the messages that had to wait because no
        handler was set.
        """
        logs = [session.log for session in self._sessions()]
        return {
            "groups": len(self.all()),
            "backlog_bytes": sum(log.size for log in logs),
            "copies_bytes": sum(session.replica.copies.size for session in self._sessions()),
            "pending": sum(log.pending for log in logs),
            **{name: self._counts[name] + sum(getattr(log, name) for log in logs) for name in _LOG_COUNTERS},
            **{name: self._counts[name] for name in ("received", "refused", "unhandled", "handlers_failed")},
        }

    # -- life cycle

    def attach(self) -> None:
        """Open the directory, and start now or when the node does."""
        if self.directory is not None and self._store is None:
            self._store = Store(self.directory, self.node.peer_id)
            try:
                self._groups = {each.saved.id: self._restore(each) for each in self._store.load()}
                self._presence.archive.load(self._store.load_last_seen())
            except (ValueError, TypeError, NotPermitted) as error:
                self.detach()
                text = f"a group in {self.directory} is damaged ({error}): restore it from a copy"
                raise GroupError(text) from error
            except BaseException:
                self.detach()
                raise
        super().attach()

    def detach(self) -> None:
        """Stop at once, and close the directory."""
        super().detach()
        if self._store is not None:
            self._store.close()
            self._store = None

    async def __aexit__(self, *exception: object) -> None:
        try:
            if self._delivery.is_open:
                await self._drain()
        finally:
            was_open = self._delivery.is_open
            await super().__aexit__(*exception)
            if was_open:
                await self._delivery.outbox.life.wait()

    def on_start(self) -> None:
        self._delivery.start()
        self._channel.linked.clear()
        self._intake.is_accepting = True
        if self._handler is None:
            self._intake.has_handler = asyncio.Event()  # a restart may use a different event loop
        self._is_ticking = False
        self._presence.start(self._store, self._peers())
        for session in self._sessions():
            session.start()
            self._start_ticking()

    def on_stop(self) -> None:
        self._intake.is_accepting = False
        self._delivery.stop()
        for session in self._sessions():
            session.stop()
        self._presence.stop()

    def on_link(self, peer_id: str, up: bool) -> None:
        self._channel.on_link(peer_id, up)
        for session in self._sessions() if up else ():
            session.on_reachable(peer_id)

    def _on_living(self, peer_id: str) -> None:
        for session in self._sessions():
            session.on_reachable(peer_id)
        self._delivery.notify()

    def _set_refusal(self, refusal: str) -> None:
        """Fail current waits and later calls with NotPermitted, until `refusal` is cleared or the protocol stops."""
        if self._delivery.is_open and refusal != self._delivery.refusal:
            self._delivery.refusal = refusal
            self._delivery.notify()
            for session in self._sessions():
                session.on_refusal()

    async def find_addresses(self, peer_id: str) -> list[str]:
        seen = self._presence.archive.seen.get(peer_id)
        return list(seen.addresses) if seen and not self._presence.members.is_standing_by else []

    async def _drain(self) -> None:
        """Shut down gracefully: wait briefly for outgoing messages and running handlers, then save the state."""
        sessions = self._sessions()
        for session in sessions:
            session.release()

        def is_drained() -> bool:
            return not any(each.retry and not each.absent for s in sessions for each in s.contacts.values())

        def is_reported() -> bool:
            return all(each.absent for s in sessions for each in s.contacts.values())

        if await self._delivery.until(is_drained, SETTLE_S):
            for session in sessions:
                session.report_progress()
            await self._delivery.until(is_reported, SETTLE_S / 4)
        self._intake.is_accepting = False
        if (handlers := self._handler_tasks() - {asyncio.current_task()}) and not self.node._gate.is_closed:
            await asyncio.wait(handlers, timeout=SETTLE_S)
        for session in sessions:
            session.replica.prune_copies()
            with contextlib.suppress(GroupError, NodeClosed):  # only cursors and copies, which others have too
                await session.saver.save()
                await session.saver.save_copies()
        await self._presence.save()

    def _handlers(self) -> HandlerKind:
        return HandlerKind("handlers of groups", SETTLE_S, self._handler_tasks)

    def _handler_tasks(self) -> set[asyncio.Task[None]]:
        sessions = self._sessions() if self._intake.has_handler.is_set() else ()
        return {task for each in sessions for task in each.handling.tasks.values()}

    def _start_ticking(self) -> None:
        if not self._is_ticking:
            self._is_ticking = True
            self.every(_TICK_S, self._tick)

    def _tick(self) -> None:
        self._presence.keep_only(self._peers())
        for session in self._sessions():
            session.tick()
        self._limit_copies()
        if self._store is not None:
            self._store.flush_positions()

    # -- the set of groups

    def _sessions(self) -> list[Session]:
        return [group._session for group in list(self._groups.values())]

    def _peers(self) -> set[str]:
        """Return the members of the groups that this node is in, or still owes something."""
        return {peer for each in self._sessions() if each.is_member or each.log.cursors for peer in each.replica.roles}

    def _session_of(self, group_id: bytes) -> Session | None:
        return self._groups[group_id]._session if group_id in self._groups else None

    def _restore(self, restored: Restored) -> Group:
        """Rebuild a group from its stored state."""
        saved = restored.saved
        identity = self.node.identity
        cursors = saved.cursors or {}
        history = History.of([record for _, record in saved.changes])
        last = max([saved.last, *cursors.values(), *(each.last for each in saved.batches)])
        log = SendLog(identity, saved.id, last, started_at=clock.wall())
        log.restore(saved.batches, cursors)
        replica = Replica(identity, history, log)
        for sender, stream, number in restored.positions:
            replica.inbox_of(sender).handled(stream, number)
        for name, header, batch in restored.copies:
            if not replica.copies.add(header, batch):
                replica.copies.dropped.append((name, batch.last))

        # Version 1 did not store who added this node, so infer it from the history.
        if (added_by := saved.added_by) is None:
            own = history.view.latest.get(identity.peer_id)
            added_by = "" if own is None or own.invitations or history.root.author == own.target else own.author
        session = Session(replica, added_by, self._store, self._shared)
        session.saver.on_restored()
        return Group(self, session, self._peer_id_of)

    def _new_session(self, history: History, added_by: str) -> Session:
        identity = self.node.identity
        replica = Replica(identity, history, SendLog(identity, history.id, started_at=clock.wall()))
        return Session(replica, added_by, self._store, self._shared)

    def _adopt(self, session: Session) -> Group:
        """Register a new session, which makes its group visible to the application."""
        assert session.replica.history.id not in self._groups, "two sessions would write the same rows"
        group = self._groups[session.replica.history.id] = Group(self, session, self._peer_id_of)
        self._presence.add(session.replica.roles)
        self._start_ticking()
        self._delivery.notify()
        return group

    def _check_room(self, added_by: str) -> None:
        """Find room for another group, evicting an ended or unused one if necessary. Raises GroupError.

        `added_by` is the peer that adds this node to the group, or "" if this node creates or joins it.
        """
        known = self._known_peers() if added_by else set()

        def has_room() -> bool:
            # A peer must hold fewer groups than there are free slots, which limits it to half of them. Strangers'
            # groups do not use up the slots of known peers.
            bringers = [session.added_by for session in self._sessions()]
            taken = sum(each in known for each in bringers) if added_by in known else len(bringers)
            return bringers.count(added_by) < self.max_groups - (taken if added_by else 0)

        while not has_room():
            sessions = self._sessions()
            if (ended := next((each for each in sessions if not each.is_member and not each.contacts), None)) is None:
                break
            self._forget(ended)
        else:
            return
        # Only a peer's first group may evict a stranger's unused one, so one stranger cannot evict all the others.
        if added_by and all(each.added_by != added_by for each in sessions):
            for session in sessions:
                if session.added_by and session.added_by not in known and session.is_unused:
                    self._forget(session)
                    return
        raise GroupError(f"{self.node.peer_id} is in {len(self._groups)} groups: leave one, or raise max_groups")

    def _known_peers(self) -> set[str]:
        """Return the peers that the application added, and the admins and owners of groups it created or joined."""
        own = (session.replica.roles for session in self._sessions() if not session.added_by and session.is_member)
        return self.added_peers() | {peer for roles in own for peer in roles if RANK[roles[peer]] >= RANK[ADMIN]}

    def _forget(self, session: Session) -> None:
        """Delete a group, but keep its counters in the totals."""
        del self._groups[session.replica.history.id]
        session.replica.is_forgotten = True
        self._counts.update({name: getattr(session.log, name) for name in _LOG_COUNTERS})
        self._delete_soon(session.replica.history.id)

    def _delete_soon(self, group_id: bytes) -> None:
        async def delete(store: Store) -> None:
            with contextlib.suppress(GroupError):  # on a full disk it stays, and does no harm
                await store.delete(group_id)

        if self._store is not None and self.running:
            self.spawn(delete(self._store))

    def _on_copies_added(self, size: int) -> None:
        """Enforce the limits on copies only after enough new bytes, because that visits every group."""
        self._unchecked_bytes += size + BATCH_OVERHEAD
        if self._unchecked_bytes > min(self.max_backlog_bytes, _MAX_COPIES_IN_MEMORY) // 8:
            self._limit_copies()

    def _limit_copies(self) -> None:
        """Drop copies from the largest groups until the limits hold, and start moving large amounts to disk."""
        self._unchecked_bytes = 0
        all_copies = [session.replica.copies for session in self._sessions()]
        for size_of, limit in (
            (attrgetter("size"), self.max_backlog_bytes),
            (attrgetter("size_in_memory"), _MAX_COPIES_IN_MEMORY),
        ):
            while sum(map(size_of, all_copies)) > limit:
                max(all_copies, key=size_of).drop_newest()
        for session in self._sessions():
            if session.replica.copies.size_in_memory > _MAX_COPIES_IN_MEMORY // 8:
                session.save_copies_soon()

    # -- incoming requests. Rejections are returned as strings, because exceptions would let peers flood the log.

    async def _respond(self, peer: str, payload: Any) -> Any:
        """Dispatch a request. A "sync" for an unknown group is how this node learns that it was added to it."""
        try:
            self._delivery.check_open()
            kind, content = fields(payload, str, list)
            if kind == "offer":
                offer = Offer.read(content)
                if (session := self._session_of(offer.group)) is None:
                    raise GroupError("it does not know the group")
                return await session.handling.take_offer(peer, offer)
            if kind == "records":
                group_id, wanted = fields(content, bytes, [str])
                if (session := self._session_of(group_id)) is None or peer not in session.replica.roles:
                    raise GroupError("only members are told addresses")
                return self._presence.records_of(filter(self._may_return, session.replica.roles.keys() & wanted))
            if kind != "sync":
                raise GroupError(f"it does not know the request {kind!r:.50}: upgrade its peercore")
            request = Request.read(content)
            inviters = [each.inviter for each in self._joining if each.group == request.group]
            if (session := self._session_of(request.group)) is None:
                if (history := history_for(self.node.identity, request.group, request.changes)) is None:
                    return unknown_group(self.node.identity)
                if peer not in inviters and not history.is_credible():
                    raise GroupError("it cannot verify the group's owners: have it join with a token")
                if not inviters:
                    self._check_room(peer)
                self._adopt(session := self._new_session(history, "" if inviters else peer))
                session.on_adopted(peer)
            return await session.respond(peer, request, is_trusted=peer in inviters and not session.is_member)
        except (ValueError, GroupError, NodeClosed) as error:
            if isinstance(error, Forged):
                self._presence.on_forged(peer)
            self._counts["refused"] += 1
            return str(error)

    async def _on_join(self, message: Any) -> str:
        """As the inviter, add the sender of a valid token. Return the reason for a rejection, or an empty string."""
        try:
            invitation = read_token(*fields([message.payload], str), is_strict=True)
            joiner = message.sender
            if invitation.inviter != self.node.peer_id or (group := self.get(invitation.group.hex())) is None:
                raise InvalidToken("the inviter is no longer in the group: ask another admin")
            session = group._session

            def check() -> None:
                invitation.check(session.replica.history, joiner, clock.wall())

            if joiner not in session.replica.roles or not clock.wall() < invitation.expires:
                check()  # a member gains nothing by a token, so one that has ended does not stop it
                await session.catch_up()
            session.check_member()
            if joiner in session.replica.roles:  # it may have lost its state
                session.contacts.add(joiner, retry=True, news=True)
            else:
                await session.change(joiner, invitation.role, [invitation.id], check=check)
        except (ValueError, GroupError, NodeClosed) as error:
            self._counts["refused"] += 1
            return str(error)
        return ""

    def _may_return(self, peer_id: str) -> bool:
        """Return whether others should look for an absent peer. A plain node may keep its key without a directory."""
        return True

    def _may_forward(self, group_id: bytes, sender: str, target: str) -> bool:
        if (group := self.get(group_id.hex())) is None:
            return False
        latest = group._session.replica.history.view.latest
        if target not in latest or sender not in latest:
            return False
        return latest[sender].role is not None or latest[sender].is_leave  # one that left may have messages to deliver

    def _has_room_for_parts(self) -> bool:
        inboxes = [inbox for session in self._sessions() for inbox in session.replica.inboxes.values()]
        return sum(inbox.announced for inbox in inboxes) <= _MAX_PARTS_BYTES

    async def _call_handler(self, group: bytes, sender: str, data: bytes) -> float | None:
        """Decode a message and call the handler. Return the seconds until a retry, or None if the message is done."""
        try:
            message = GroupMessage(group.hex(), sender, cbor.decode(data))
        except ValueError:
            self._counts["refused"] += 1
            return None
        self._counts["received"] += 1
        assert self._handler is not None
        if (error := await call_hook(self._handler, message)) is None:
            return None
        self._counts["handlers_failed"] += 1
        advice = ungrouped(error)
        if isinstance(advice, DoNotRetry):
            logger.error("The handler of %s failed, and skips it", message, exc_info=error, extra={"peer_id": sender})
            return None
        if isinstance(advice, RetryLater):
            delay = min(max(advice.seconds, _MIN_POSTPONEMENT_S), _MAX_POSTPONEMENT_S)
            if self._postponement_throttle.admit() is not None:
                text = "The handler of %s has postponed it for %g s, and its sender's later messages wait"
                logger.warning(text, message, delay, extra={"peer_id": sender})
            return delay
        if self._retry_throttle.admit() is not None:
            text = (
                "The handler of %s failed. It is retried every %g s, and its sender's later messages wait. "
                "To skip a message, raise DoNotRetry or catch the exception"
            )
            logger.error(text, message, _RETRY_S, exc_info=error, extra={"peer_id": sender})
        return _RETRY_S
