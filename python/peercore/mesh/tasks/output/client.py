"""The reader's side of the protocol: it fetches the items of one attempt from its worker, without gaps or duplicates.

State    Meaning
-------  -------
asking   the worker has not responded to this subscription yet
open     the worker sends items as they are emitted
paused   the window is used up, or a frame was lost; `Subscription.renew` asks again under a new number
ended    the attempt has ended, and all its items have arrived
pruned   the worker has dropped the next item
unknown  the worker has no buffer for the attempt
denied   the worker's ``allow=`` does not admit this member

The last four are final.
"""

from __future__ import annotations

import asyncio
import math
import weakref
from collections import deque
from typing import Any

from peercore.base import randomness
from peercore.base.log_throttle import LogThrottle
from peercore.members import Members
from peercore.mesh.member_list import logger
from peercore.mesh.tasks.host import Host
from peercore.mesh.tasks.output.channel import ITEM_OVERHEAD_BYTES, WINDOW_BYTES, Channel
from peercore.mesh.tasks.output.events import Execution
from peercore.mesh.tasks.store import JobStore
from peercore.mesh.tasks.wire import SECTION, read_section

_KEEP_ALIVE_S = 1.0
_FINAL_STATES = ("ended", "pruned", "unknown", "denied")
_GOSSIP_S = 2.0
"""How long the membership may take to show a new run of a worker, after the store has shown it."""
_UNREACHABLE_S = 10.0


class OutputClient:
    """Routes the workers' responses to this member's subscriptions, and knows which workers still run."""

    def __init__(self, host: Host, channel: Channel, store: JobStore) -> None:
        self.host = host
        self.channel = channel
        self.store = store
        self.membership = Members.of(host.node)
        self.subscriptions: dict[tuple[str, int], Subscription] = {}  # by the worker's peer id and the number
        self._log_throttle = LogThrottle(1, 60)
        channel.receivers["items"] = self._on_items

    def stop(self) -> None:
        """Close the subscriptions and wake their readers, which then find that the mesh has stopped."""
        for subscription in list(self.subscriptions.values()):
            subscription.close()
            subscription.state = "paused"  # it resumes if the mesh starts again
            subscription.changed.set()

    def warn_of_no_route(self, peer_id: str) -> None:
        """Log that a live worker cannot be reached. The job's owner may reach it, so the job itself runs normally."""
        if self._log_throttle.admit() is not None:
            message = (
                "A job's output is on the worker %s, to which this member cannot connect. Does the mesh need a hub?"
            )
            logger.warning(message, self.host.members[peer_id].name)

    def run_of(self, peer_id: str) -> bytes | None:
        """Return the last run that a worker has announced."""
        entry = self.membership.own if peer_id == self.host.node.peer_id else self.membership.get(peer_id)
        return read_section(entry.sections.get(SECTION))[0] if entry else None

    def may_ask(self, peer_id: str) -> bool:
        """Return whether a member is alive, so that it can serve output."""
        if peer_id == self.host.node.peer_id:
            return True
        member = self.host.members.get(peer_id)
        return member is not None and member.is_living

    def _on_items(self, peer_id: str, fields: list[Any]) -> None:
        if tuple(map(type, fields[:4])) != (int, int, list, str):
            raise ValueError("malformed items of a job's output")
        number, index, items, state = fields[:4]
        if subscription := self.subscriptions.get((peer_id, number)):
            subscription.on_items(index, items, state)


class Subscription:
    """Receives the items of one execution from `index` on.

    It keeps itself alive while the application is busy, and closes once its `reader` is garbage collected. It sets
    `changed` after each response, and at each keep-alive.
    """

    def __init__(
        self,
        client: OutputClient,
        peer_id: str,
        job_id: str,
        execution: Execution,
        index: int,
        reader: object,
        changed: asyncio.Event,
    ) -> None:
        self._client = client
        self._now = client.channel.wire.loop.time
        self._peer_id = peer_id
        self._job_id = job_id
        self.execution = execution
        self._index = index  # of the next item to arrive
        self._reader = weakref.ref(reader)
        self.changed = changed
        self._items: deque[bytes] = deque()
        self._unread_bytes = 0
        self._timer: asyncio.TimerHandle | None = None
        self.state = "paused"
        self._number = 0
        self._credit = 0
        self.heard_at = -math.inf
        self._silent_since = math.inf  # when the oldest unanswered request was due

    @property
    def has_items(self) -> bool:
        """Whether `take` has an item."""
        return bool(self._items)

    def take(self) -> bytes:
        """Remove and return the next item."""
        item = self._items.popleft()
        self._unread_bytes -= len(item) + ITEM_OVERHEAD_BYTES
        self.renew()
        return item

    def renew(self) -> None:
        """Ask for the next window if the subscription is paused, unless a whole window is still unread."""
        if self.state == "paused" and self._unread_bytes < WINDOW_BYTES and self._client.channel.wire.running:
            self.close()
            # A counter would repeat the numbers that the worker still has from this member's previous run.
            self._number = randomness.source.getrandbits(62)
            self._client.subscriptions[self._peer_id, self._number] = self
            self._credit = WINDOW_BYTES
            self.state = "asking"
            self._ask()

    def _keep_alive(self) -> None:
        if self._reader() is None:
            self.close()
            return
        if self.is_worker_unreachable() and self._client.may_ask(self._peer_id):
            self._client.warn_of_no_route(self._peer_id)
        self._ask()
        self.renew()
        self.changed.set()

    def _ask(self) -> None:
        self._timer = self._client.channel.wire.loop.call_later(_KEEP_ALIVE_S, self._keep_alive)
        self._silent_since = min(self._silent_since, self._now())
        if self._client.may_ask(self._peer_id):
            generation, attempt, run, serial = self.execution
            key = (self._job_id, generation, attempt)
            secret = self._client.store.secret_for(self._peer_id)
            self._client.channel.send(self._peer_id, "read", self._number, secret, run, key, serial, self._index)

    def close(self) -> None:
        """Tell the worker that nothing more is needed. Safe to call more than once."""
        if self._timer:
            self._timer.cancel()
        if self._client.subscriptions.pop((self._peer_id, self._number), None) and self._client.may_ask(self._peer_id):
            self._client.channel.send(self._peer_id, "close", self._number)

    def on_items(self, index: int, items: list[Any], state: str) -> None:
        """Handle an untrusted response of the worker. Raises ValueError."""
        self._silent_since = math.inf
        self.heard_at = self._now()
        if self.state == "paused":
            return
        if index != self._index:
            self.state = "paused"
        else:
            for item in items:
                if type(item) is not bytes:
                    raise ValueError("an item of a job's output must be a byte string")
                self._items.append(item)
                self._unread_bytes += len(item) + ITEM_OVERHEAD_BYTES
                self._index += 1
                self._credit -= len(item) + ITEM_OVERHEAD_BYTES
            if state in _FINAL_STATES:
                self.state = state
                self.close()
            else:
                self.state = "open" if state == "open" and self._credit > 0 else "paused"
        self.changed.set()

    def has_worker_ended(self) -> bool:
        """Return whether the run that had the items is known to be over."""
        if self._client.host.members.is_removed(self._peer_id):
            return True
        if self._client.may_ask(self._peer_id):
            return False  # it will say so itself
        entry = self._client.membership.get(self._peer_id)
        if entry is None or entry.is_living:  # it was forgotten, or is not listed as a member
            return self._now() >= self._silent_since + _GOSSIP_S
        # A record of another run proves nothing, since the worker may have restarted behind a partition.
        return self._client.run_of(self._peer_id) == self.execution.run and (entry.status == "left" or entry.is_gone)

    def is_worker_unreachable(self) -> bool:
        """Return whether the worker has long been silent. If it is alive and linked, a large item may be in transit."""
        if self._now() < self._silent_since + _UNREACHABLE_S:
            return False
        return not (self._client.may_ask(self._peer_id) and self._peer_id in self._client.host.node.links)
