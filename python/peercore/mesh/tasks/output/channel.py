"""The transport between readers and workers.

Output has a stream of its own, so that a burst of it does not delay the dispatch of jobs. Messages are lists that begin
with a name, and those of one iteration of the event loop share a frame. A frame may be lost. Readers notice that from
the indexes of the items, and repeat their requests.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any

from peercore.mesh.tasks.base_task import MAX_ITEM_BYTES
from peercore.mesh.tasks.wire import Wire
from peercore.node.errors import NodeError
from peercore.node.ordered import OrderedStream

MESSAGE_TYPE = "peercore.tasks.output.1"
WINDOW_BYTES = 1 << 20
"""A subscription is paused once it has been sent this much. Its reader opens a new one when it has caught up."""
ITEM_OVERHEAD_BYTES = 48
"""What an item takes in memory beyond its bytes."""
_BATCH_BYTES = 60_000
_MESSAGE_BYTES = 400  # a message's size without its items, at most


@dataclass
class _Frame:
    messages: list[tuple[Any, ...]] = field(default_factory=list)
    size: int = 0


class Channel:
    """Sends and receives a member's messages. Those to itself bypass the network.

    Attributes
    ----------
    receivers
        For each message name, a function of the sender and the other fields. It raises ValueError for invalid ones.
    """

    def __init__(self, wire: Wire) -> None:
        self.wire = wire
        self.receivers: dict[str, Callable[[str, list[Any]], None]] = {}
        self._unsent: dict[str, _Frame] = {}  # by peer id
        max_bytes = MAX_ITEM_BYTES + 2 * WINDOW_BYTES
        self.stream = OrderedStream(wire, MESSAGE_TYPE, self._on_frame, max_bytes=max_bytes, on_invalid=wire.on_invalid)

    def start(self) -> None:
        """Discard what an earlier run has left behind."""
        self.stream.clear()
        self._unsent.clear()

    def send(self, peer_id: str, *message: Any, size: int = 0) -> None:
        """Queue a message, whose items take `size` bytes."""
        if not self.wire.running:
            return
        if (frame := self._unsent.get(peer_id)) is None:
            frame = self._unsent[peer_id] = _Frame()
            self.wire.loop.call_soon(self._flush, peer_id)
        frame.messages.append(message)
        frame.size += size + _MESSAGE_BYTES
        if frame.size >= _BATCH_BYTES:
            self._flush(peer_id)

    def _flush(self, peer_id: str) -> None:
        if (frame := self._unsent.pop(peer_id, None)) is None:
            return
        if peer_id == self.wire.node.peer_id:
            self.wire.loop.call_soon(self._on_frame, peer_id, frame.messages)
        else:
            with suppress(NodeError):
                self.stream.post(peer_id, frame.messages)

    def _on_frame(self, peer_id: str, messages: Any) -> None:
        if type(messages) is not list:
            raise ValueError("expected a list of messages")
        for message in messages:
            match message:
                case [name, *fields] if type(name) is str:
                    if receiver := self.receivers.get(name):  # a later release may have more names
                        receiver(peer_id, fields)
                case _:
                    raise ValueError("expected a message that begins with its name")
