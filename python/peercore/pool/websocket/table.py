"""The WebSocket pool's peers by id, and v1.2's private maps as views of them.

v1.2 has one dict for each property of a peer, such as ``_connections`` and ``_states``, and applications read and write
those dicts. We keep all properties in one `Peer`, so a `FieldView` presents each field as such a dict.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Iterator, Mapping, MutableMapping
from typing import Any

from peercore.base.log_throttle import LogThrottle
from peercore.pool.config import WebSocketState
from peercore.pool.websocket.offline import log_dropped
from peercore.pool.websocket.options import WebSocketPoolOptions
from peercore.pool.websocket.peer import Peer

# Clients choose ids that were never registered, so only the latest of them keep a state or queued messages.
MAX_UNKNOWN_PEERS = 10_000
_evictions_log = LogThrottle(10, 60.0)


class PeerTable:
    """Holds each peer for as long as there is something to remember about it."""

    def __init__(self, options: WebSocketPoolOptions) -> None:
        self.options = options
        self.by_id: dict[str, Peer] = {}
        # Each `with_` dict is an index of the peers that have that field. Whoever changes the field must update the
        # index. This one exists because v1.2's server counts the registered peers.
        self.with_config: dict[str, Peer] = {}
        # v1.2 lists peers in the order of their first state, and broadcasts in the order of their connections.
        self.with_state: dict[str, Peer] = {}
        self.with_socket: dict[str, Peer] = {}
        # Least recently used first. A dict would search past its deleted keys for the first.
        self.unregistered: OrderedDict[str, Peer] = OrderedDict()
        self.dropped_messages = 0  # the messages that removed queues have dropped

    def ensure(self, peer_id: str) -> Peer:
        """Return the peer with this id, and add it if it is new."""
        if (peer := self.by_id.get(peer_id)) is None:
            peer = self.by_id[peer_id] = Peer(peer_id, self.options)
        return peer

    def register(self, peer_id: str) -> Peer:
        """Return a peer that is about to get a configuration, and exempt it from eviction."""
        if (peer := self.by_id.get(peer_id)) is None or peer.config is None:
            self.unregistered.pop(peer_id, None)
            self.by_id.pop(peer_id, None)  # metrics are listed in the order of registration
            peer = self.by_id[peer_id] = self.with_config[peer_id] = peer or Peer(peer_id, self.options)
        return peer

    def set_state(self, peer: Peer, state: WebSocketState) -> None:
        """Change a peer's state."""
        peer.state = state
        self.with_state[peer.id] = peer
        self.mark_used(peer)

    def mark_used(self, peer: Peer) -> None:
        """Make an unregistered peer the most recently used one, and evict the least recent beyond the limit."""
        if peer.config is None:
            self.unregistered[peer.id] = peer
            self.unregistered.move_to_end(peer.id)
            if len(self.unregistered) > MAX_UNKNOWN_PEERS:
                _, oldest = self.unregistered.popitem(last=False)
                if (count := self.evict(oldest)) and _evictions_log.admit() is not None:
                    log_dropped(oldest.id, count, f"the pool keeps only {MAX_UNKNOWN_PEERS} unregistered peers")

    def evict(self, peer: Peer) -> int:
        """Drop a peer's queued messages, and also its state unless it has a socket. Return how many were queued."""
        count = 0
        if peer.queue is not None:
            peer.queue.log_losses()
            count = len(peer.queue)
            self.dropped_messages += peer.queue.dropped + count
            peer.queue = None
        if peer.websocket is None:
            peer.state = None
            self.with_state.pop(peer.id, None)
        self.remove_if_empty(peer)
        return count

    def remove_if_empty(self, peer: Peer) -> None:
        """Remove a peer whose last field has been cleared."""
        if peer.is_empty() and self.by_id.get(peer.id) is peer:
            del self.by_id[peer.id]
            self.unregistered.pop(peer.id, None)


class FieldView(MutableMapping[str, Any]):
    """One field of every peer, by peer id. A peer whose field is None has no entry.

    index: the table's index that gives this field its order. create: makes a missing value, as in a defaultdict.
    """

    def __init__(
        self,
        table: PeerTable,
        field: str,
        index: dict[str, Peer] | None = None,
        create: Callable[[Peer], Any] | None = None,
    ) -> None:
        self.table = table
        self._field = field
        self._index = index
        self._create = create

    def get(self, peer_id: Any, default: Any = None) -> Any:
        """Return an entry or `default`, and create none."""
        value = getattr(self.table.by_id.get(peer_id), self._field, None)
        return default if value is None else value

    def __contains__(self, peer_id: object) -> bool:
        return self.get(peer_id) is not None

    def __getitem__(self, peer_id: str) -> Any:
        if self._create is not None:
            return self._create(self.table.ensure(peer_id))
        if (value := self.get(peer_id)) is None:
            raise KeyError(peer_id)
        return value

    def __setitem__(self, peer_id: str, value: Any) -> None:
        peer = self.table.ensure(peer_id)
        setattr(peer, self._field, value)
        if self._index is not None:
            self._index[peer_id] = peer
            if value is None:
                del self._index[peer_id]
        self.table.remove_if_empty(peer)

    def __delitem__(self, peer_id: str) -> None:
        self.pop(peer_id)

    def pop(self, peer_id: str, *default: Any) -> Any:
        """Remove an entry and return it. The inherited method would create a missing one."""
        value = self.get(peer_id)
        self[peer_id] = None
        if value is None and not default:
            raise KeyError(peer_id)
        return default[0] if value is None else value

    def clear(self) -> None:
        """Remove all entries. The inherited method would take quadratic time."""
        self.update(dict.fromkeys(self))

    def copy(self) -> dict[str, Any]:
        """Return the entries as a dict. Any thread may call this."""
        peers = list((self.table.by_id if self._index is None else self._index).values())
        return {peer.id: value for peer in peers if (value := getattr(peer, self._field)) is not None}

    def __reduce__(self) -> tuple[Any, ...]:
        return dict, (self.copy(),)  # a copy must not include the peers' sockets and tasks

    def __iter__(self) -> Iterator[str]:
        return iter(self.copy())

    def __len__(self) -> int:
        return len(self.copy() if self._index is None else self._index)

    def __repr__(self) -> str:
        return repr(self.copy())

    def replaced_by(self, entries: Mapping[str, Any]) -> FieldView:
        """Give the peers these entries, and return their new view.

        This view keeps the old entries apart from the pool, as a replaced dict would, so that a patch can be undone.
        """
        view = type(self)(self.table, self._field, self._index, self._create)
        old = self.copy()
        new = dict(entries)
        view.clear()
        view.update(new)
        self.table = PeerTable(self.table.options)
        self._index = None
        self.update(old)
        return view


class QueuesView(FieldView):
    """v1.2's `_message_queues`, which also counts the dropped messages."""

    def __setitem__(self, peer_id: str, value: Any) -> None:
        if isinstance(value, list):  # v1.2's queues are lists
            self[peer_id][:] = value
        else:
            super().__setitem__(peer_id, value)

    @property
    def dropped(self) -> int:
        """The number of messages that were dropped from a full queue, or with their peer."""
        return self.table.dropped_messages + sum(int(queue.dropped) for queue in self.values())
