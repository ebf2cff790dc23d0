"""The worker's side of the protocol: it sends buffered items to the readers that may see them.

A "read" opens a subscription, to which items are pushed until its window is used up. The reader repeats the "read" as a
keep-alive, and each one is authorized and answered. A subscription lasts until the reader sends "close", also after its
last item, so that a shutdown knows which readers have yet to finish.
"""

from __future__ import annotations

import asyncio
import math
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from peercore.mesh.member_list import MemberList
from peercore.mesh.tasks.output.buffers import Buffer, BufferName, Buffers
from peercore.mesh.tasks.output.channel import WINDOW_BYTES, Channel
from peercore.mesh.tasks.wire import Key, Scope, read_key, scope_of

_MAX_SUBSCRIPTIONS = 100_000  # for each member
_EXPIRY_ROUND_S = 5.0
_SUBSCRIPTION_TIMEOUT_S = 30.0
_DISCOVERY_S = 1.0
"""How long a reader that polls a shared store may take to learn of a new buffer."""


@dataclass(eq=False, slots=True)
class _Subscription:
    peer_id: str
    number: int
    buffer: Buffer
    index: int  # of the next item to send
    asked_at: float = 0.0
    credit: int = WINDOW_BYTES


class OutputServer:
    """Keeps and serves the output of one run of a worker.

    `admits` takes a route, a peer id and a name, and returns the verdict of ``allow=``.
    """

    def __init__(
        self, channel: Channel, members: MemberList, run: bytes, admits: Callable[[str, str, str], bool]
    ) -> None:
        self._channel = channel
        self._loop = channel.wire.loop
        self._members = members
        self._run = run
        self._admits = admits
        self.buffers = Buffers(self._on_change)
        self._subscriptions: dict[tuple[str, int], _Subscription] = {}  # by peer id and number
        self._subscribers: dict[Buffer, dict[_Subscription, None]] = {}
        self._counts: Counter[str] = Counter()  # the subscriptions of each peer
        self._due: dict[_Subscription, None] = {}  # those that the next `_push` responds to
        self._expiry: asyncio.Task[None] | None = None
        self._expects_readers_until = -math.inf
        channel.receivers["read"] = self._on_read
        channel.receivers["close"] = self._on_close

    def open(self, scope: Scope, key: Key, route: str) -> Buffer:
        """Return the buffer for an attempt that is emitting its first item."""
        if scope[0] == "shared":
            self._expects_readers_until = self._loop.time() + _DISCOVERY_S
        if self._channel.wire.running and (self._expiry is None or self._expiry.done()):
            self._expiry = self._channel.wire.spawn(self._expire())
        return self.buffers.open(scope, key, route)

    def has_readers(self) -> bool:
        """Return whether a shutdown should wait for a reader."""
        return bool(self._subscriptions) or self._loop.time() < self._expects_readers_until

    def stop(self) -> None:
        """Free the items. Until the member has stopped, readers are told that they are gone."""
        for subscription in list(self._subscriptions.values()):
            self._close(subscription)
        self.buffers.expire(math.inf)

    def _on_read(self, peer_id: str, fields: list[Any]) -> None:
        match fields:
            case [int(number), str(secret), bytes(run), key, int(serial), int(index), *_] if index >= 0:
                key = read_key(key)
            case _:
                raise ValueError("malformed request for a job's output")
        if (member := self._members.acting(peer_id)) is None:
            return  # its record has yet to arrive, and it will ask again
        name: BufferName = (scope_of(peer_id, secret), key, serial)
        subscription = self._subscriptions.get((peer_id, number))
        buffer = subscription.buffer if subscription else self.buffers.by_name.get(name)
        if buffer is None or run != self._run:
            self._channel.send(peer_id, "items", number, index, [], "unknown")
        elif not self._admits(buffer.route, member.peer_id, member.name):
            self._channel.send(peer_id, "items", number, index, [], "denied")
            if subscription:
                self._close(subscription)
        elif subscription or self._counts[peer_id] < _MAX_SUBSCRIPTIONS:
            subscription = subscription or self._subscribe(peer_id, number, buffer, index)
            subscription.asked_at = self._loop.time()
            self._schedule(subscription)

    def _subscribe(self, peer_id: str, number: int, buffer: Buffer, index: int) -> _Subscription:
        subscription = self._subscriptions[peer_id, number] = _Subscription(peer_id, number, buffer, index)
        self._subscribers.setdefault(buffer, {})[subscription] = None
        self._counts[peer_id] += 1
        return subscription

    def _on_close(self, peer_id: str, fields: list[Any]) -> None:
        if not fields or type(fields[0]) is not int:
            raise ValueError("expected the number of a subscription")
        if subscription := self._subscriptions.get((peer_id, fields[0])):
            self._close(subscription)

    def _close(self, subscription: _Subscription) -> None:
        del self._subscriptions[subscription.peer_id, subscription.number]
        self._counts[subscription.peer_id] -= 1
        self._due.pop(subscription, None)
        subscribers = self._subscribers[subscription.buffer]
        del subscribers[subscription]
        if not subscribers:
            del self._subscribers[subscription.buffer]

    def _on_change(self, buffer: Buffer) -> None:
        for subscription in self._subscribers.get(buffer, ()):
            if subscription.credit > 0:
                self._schedule(subscription)

    def _schedule(self, subscription: _Subscription) -> None:
        if not self._due:
            self._loop.call_soon(self._push)
        self._due[subscription] = None

    def _push(self) -> None:
        """Send the new items. A congested reader gets them with the response to its next keep-alive."""
        due = self._due
        self._due = {}
        for subscription in due:
            if not self._channel.stream.is_congested(subscription.peer_id):
                self._respond(subscription)

    def _respond(self, subscription: _Subscription) -> None:
        buffer = subscription.buffer
        start = subscription.index
        if start < buffer.first:
            self._channel.send(subscription.peer_id, "items", subscription.number, start, [], "pruned")
            return
        items, size = buffer.read(start, subscription.credit)
        subscription.index += len(items)
        subscription.credit -= size
        if buffer.has_ended and subscription.index >= buffer.total:
            state = "ended"
        else:
            state = "open" if subscription.credit > 0 else "paused"
        self._channel.send(subscription.peer_id, "items", subscription.number, start, items, state, size=size)

    async def _expire(self) -> None:
        """Delete old buffers and the subscriptions of silent readers, for as long as there are any."""
        while self.buffers.by_name or self._subscriptions:
            await asyncio.sleep(_EXPIRY_ROUND_S)
            now = self._loop.time()
            self.buffers.expire(now)
            for subscription in list(self._subscriptions.values()):
                if now > subscription.asked_at + _SUBSCRIPTION_TIMEOUT_S:
                    self._close(subscription)
            self._counts = +self._counts  # removes the counts of zero
