"""The hub's side of waking: stores subscriptions, and pushes when mail waits for an offline member.

Whenever a letter is stored or a member changes, `_review` checks whether that member needs a push. If so, one task
pushes and retries until the newest letter is announced or the member is back. A sleeping member cannot subscribe again,
so the subscriptions and their rate limits are kept in SQLite. The requests come from `sleeper.py`.
"""

from __future__ import annotations

import asyncio
import sqlite3
import ssl
from collections import Counter
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any, Self

from peercore import cbor
from peercore.base import clock
from peercore.base.database import Database
from peercore.base.log_throttle import LogThrottle
from peercore.members import Members
from peercore.mesh.member_list import Member, logger
from peercore.mesh.wake import pace
from peercore.mesh.wake.subscription import REQUEST_TYPE, SECTION, Subscription
from peercore.node.protocol import Protocol

if TYPE_CHECKING:
    from peercore.mesh.mail import Mail
    from peercore.node.node import Node


_VERSION = 1
_TABLE = "subscriptions (peer_id TEXT PRIMARY KEY, subscription BLOB NOT NULL, not_before REAL NOT NULL, pushed TEXT)"
_MAX_POSTS = 16  # at once to one origin
_GONE = (404, 410)  # the HTTP statuses for a subscription that has expired
_FORBIDDEN = (401, 403)
_FORBIDDEN_CAUSES = "the subscription was not made with that member's push_key, or the service requires a login"


@dataclass
class _Subscriber:
    """A member's subscription, and the state of the pushes to it."""

    subscription: Subscription
    not_before: float = 0.0  # the earliest time of the next push, on the monotonic clock
    pushed: str | None = None  # the newest letter that a push has announced since the member was last up
    task: asyncio.Task[None] | None = None


class Waker(Protocol):
    """Runs on every member, but acts only on a hub. The database at `path` is created only if there are `origins`."""

    def __init__(self, node: Node, mail: Mail, path: Path | None, origins: list[str], is_hub: bool) -> None:
        super().__init__(node)
        if origins:
            if not is_hub or path is None:
                raise ValueError(
                    "push_origins= (--push-origin) requires a hub with a state directory: set hub=True (--hub)"
                )
            from peercore.mesh.wake import push

            self._push = push
        self._mail = mail
        self._members = mail.members
        self._origins = origins
        self._database = Database(path, _VERSION, [_TABLE], has_log=False)  # a log would keep deleted secrets
        self._subscribers: dict[str, _Subscriber] = {}
        self._counts = Counter(dict.fromkeys(("pushes", "failed", "gone", "refused"), 0))
        self._throttle = LogThrottle(10, 60.0)
        mail.on_stored = self._review
        if is_hub:
            Members.of(node).set_section(SECTION, origins)
            self.claim(REQUEST_TYPE, self._on_request)

    def get_stats(self) -> dict[str, int]:
        """Return the counters of pushes (see `metrics.components`), and how many `subscriptions` this hub has."""
        return {**self._counts, "subscriptions": len(self._subscribers)}

    async def __aenter__(self) -> Self:
        self._subscribers = {}
        if self._origins:  # aiohttp's own context has read SSL_CERT_FILE when it was first imported
            self._tls = await asyncio.to_thread(ssl.create_default_context)
        try:
            if self._origins or (self._database.path is not None and self._database.path.exists()):
                await self._database.open()
                self._subscribers = await self._database.transact(_load)
            self.attach()
        except BaseException:
            self._database.close()
            raise
        return self

    async def __aexit__(self, *exception: object) -> None:
        try:
            await super().__aexit__(*exception)
        finally:
            self._database.close()

    def on_start(self) -> None:
        """Follow the member list, and push for what an earlier run has left."""
        self._posts = {origin: asyncio.Semaphore(_MAX_POSTS) for origin in self._origins}
        self._unwatch = self._members.watch(self._on_member)
        for peer_id in list(self._subscribers):
            self._review(peer_id)

    def on_stop(self) -> None:
        """Stop following the member list."""
        self._unwatch()

    async def _on_request(self, request: Any) -> list[Any]:
        try:
            match request.payload:
                case ["subscribe", fields, *_]:
                    return await self._subscribe(request.sender, None if fields is None else Subscription.read(fields))
                case ["due", bytes(epoch), int() | None as through, *_]:
                    return ["due", self._mail.last_due(request.sender, epoch, through)]
                case [str(kind), *_] if kind not in ("subscribe", "due"):  # a later release may add kinds
                    return ["refused", "its release does not know the request"]
            raise ValueError("the request does not follow the wake protocol")
        except ValueError as error:
            self._counts["refused"] += 1
            return ["refused", str(error)]
        except OSError:  # its text names the file, which is for the operator only
            return ["refused", "it cannot store the subscription: see its log for the cause"]

    # -- subscriptions

    async def _subscribe(self, peer_id: str, subscription: Subscription | None) -> list[Any]:
        """Save a member's subscription, or delete it with None. Raises ValueError or OSError."""
        if (member := self._members.get(peer_id)) is None or not member.is_lasting:
            raise ValueError("only a member with a state directory can be woken")
        known = self._subscribers.get(peer_id)
        if subscription is None:
            if known is not None:
                await self._set(peer_id, None)
        elif subscription.origin not in self._origins:
            raise ValueError(f"its push_origins do not include {subscription.origin}")
        elif known is not None and known.subscription == subscription:
            await self._save(peer_id)  # the first attempt may have failed
        else:
            # A new subscription keeps the rate limit, but not the old one's longer backoff.
            not_before = min(known.not_before, clock.monotonic() + pace.INTERVAL_S) if known else 0.0
            await self._set(peer_id, _Subscriber(self._push.checked(subscription), not_before))
            self._review(peer_id)
        return ["stored"]

    def _set(self, peer_id: str, subscriber: _Subscriber | None) -> asyncio.Future[None]:
        """Replace or delete a subscriber, and cancel the old one's pushes. The result is that of `_save`."""
        old = self._subscribers.pop(peer_id, None)
        if old and old.task and old.task is not asyncio.current_task():
            old.task.cancel()
        if subscriber is not None:
            self._subscribers[peer_id] = subscriber
        return self._save(peer_id)

    def _save(self, peer_id: str) -> asyncio.Future[None]:
        """Write a member's row as it is now. A failure is logged, so the caller need not wait."""
        rows = []
        if each := self._subscribers.get(peer_id):
            not_before = clock.wall() + each.not_before - clock.monotonic()
            rows.append((peer_id, cbor.encode(each.subscription.fields()), not_before, each.pushed))

        def write(db: sqlite3.Connection) -> None:
            db.execute("DELETE FROM subscriptions WHERE peer_id = ?", (peer_id,))
            db.executemany("INSERT INTO subscriptions VALUES (?, ?, ?, ?)", rows)

        def report(written: asyncio.Future[None]) -> None:
            if not written.cancelled() and (error := written.exception()):
                self._warn("Cannot save a change to this hub's subscriptions, because %s", error)

        written = self._database.transact(write)
        written.add_done_callback(report)
        return written

    # -- pushes

    def _on_member(self, member: Member) -> None:
        subscriber = self._subscribers.get(member.peer_id)
        if subscriber and subscriber.pushed and member.is_living:  # what it leaves unhandled is worth another push
            subscriber.pushed = None
            self._save(member.peer_id)
        # This hub's own removal may have become void.
        for peer_id in list(self._subscribers) if member is self._members.own else [member.peer_id]:
            self._review(peer_id)

    def _review(self, peer_id: str) -> None:
        """Start pushing to a member if that is needed, or delete its subscription if it is no longer a member."""
        if not self.running or (subscriber := self._subscribers.get(peer_id)) is None:
            return
        if peer_id not in self._members:
            self._set(peer_id, None)
        elif (subscriber.task is None or subscriber.task.done()) and self._unannounced(peer_id, subscriber):
            subscriber.task = self.spawn(self._keep_pushing(self._members[peer_id], subscriber))

    def _unannounced(self, peer_id: str, subscriber: _Subscriber) -> str | None:
        """Return the id of the newest letter, if it calls for a push."""
        if self._members.own.is_removed:  # nobody could fetch it here
            return None
        # A subscription outlasts a start without its origin, since its member could not give it again while it sleeps.
        if self._members[peer_id].is_living or subscriber.subscription.origin not in self._origins:
            return None
        letter = self._mail.newest_due(peer_id)
        return None if letter == subscriber.pushed else letter

    async def _keep_pushing(self, member: Member, subscriber: _Subscriber) -> None:
        peer_id = member.peer_id
        origin = subscriber.subscription.origin
        failures = 0
        while self._unannounced(peer_id, subscriber):
            await asyncio.sleep(subscriber.not_before - clock.monotonic())
            async with self._posts[origin]:
                if (letter := self._unannounced(peer_id, subscriber)) is None:
                    return
                subscriber.not_before = clock.monotonic() + pace.INTERVAL_S
                with suppress(OSError):  # the pause is to outlast a crash, but a full disk must not stop the push
                    await self._save(peer_id)
                try:
                    status, retry_after = await self._push.post(subscriber.subscription, self._tls)
                    failure = f"status {status}"
                    if status in _FORBIDDEN:
                        failure += f"; probably {_FORBIDDEN_CAUSES}"
                except ConnectionError as error:
                    status = 0
                    retry_after = None
                    failure = str(error)

            if status in _GONE:
                self._counts["gone"] += 1
                self._warn("%s cannot be woken until it subscribes again: %s responds %s", member.name, origin, status)
                self._set(peer_id, None)
                return
            if 200 <= status < 300:
                self._counts["pushes"] += 1
                subscriber.pushed = None if member.is_living else letter
                failures = 0
                pause = pace.INTERVAL_S
            else:
                self._counts["failed"] += 1
                pause = pace.pause_after_failure(failures, retry_after, clock.wall())
                failures += 1
                self._warn("A push for %s at %s failed; retrying in %.0f s: %s", member.name, origin, pause, failure)
            subscriber.not_before = clock.monotonic() + pause
            self._save(peer_id)

    def _warn(self, text: str, *values: object) -> None:
        if self._throttle.admit() is not None:
            logger.warning(text, *values)


def _load(db: sqlite3.Connection) -> dict[str, _Subscriber]:
    """Read all subscribers, and convert their times from the wall clock to the monotonic one."""
    db.execute("PRAGMA secure_delete = ON")
    now = clock.monotonic()
    wall_now = clock.wall()
    subscribers = {}
    for peer_id, fields, not_before, pushed in db.execute("SELECT * FROM subscriptions"):
        subscription = Subscription.read(cbor.decode(fields))
        pause = min(not_before - wall_now, pace.MAX_PAUSE_S)  # the wall clock may have been set back
        subscribers[peer_id] = _Subscriber(subscription, now + pause, pushed)
    return subscribers
