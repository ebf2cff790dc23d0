"""Sets up and tears down a node's circuits: those that it opens, accepts or relays.

Cells are too frequent to handle in Python, so the native ``CircuitCarrier`` forwards and decrypts them. This module
handles the rest for `OnionRouter`: opening packets, end notices, complete incoming frames, and idle timeouts. A circuit
has a different id on each link, so it is identified here by the neighbour's peer id and that id.
"""

from __future__ import annotations

import contextlib
import secrets
import time
from collections import Counter, OrderedDict
from collections.abc import Callable
from typing import Any
from weakref import WeakSet

from peercore import _core
from peercore.node.base_protocol import BaseProtocol
from peercore.node.errors import NodeError, SendQueueFull
from peercore.onion.circuit import CELL, SESSION_BYTES, Circuit, InboundCircuit
from peercore.onion.contents import MAX_MESSAGE_BYTES
from peercore.onion.inbox import Inbox

OPENING = "peercore.circuit"
"""Type of the messages that begin a circuit: its id on this link, and a packet."""

ID_BYTES = 8
_MAX_INBOUND = 10_000
_MAX_IDLE_S = 300.0
_IDLE_CHECK_S = 60.0

Hop = tuple[bytes, int, bytes, int]  # peer id, onion key number, onion key, delay in milliseconds


class Kind:
    """What a node is to do with a packet, as `Instruction::Kind` in the core numbers it."""

    PASS_ON, DELIVER, ANSWER, EXTEND, ACCEPT = range(5)


class Circuits:
    """Opens and closes circuits. Their cells are handled natively, by the `carrier`.

    `reach` gives the node a peer's address. `soon` calls something after a random delay.
    """

    def __init__(
        self,
        protocol: BaseProtocol,
        codec: _core.OnionCodec,
        inbox: Inbox,
        reach: Callable[[str], None],
        soon: Callable[[Callable[[], object]], None],
        is_relay: bool,
    ) -> None:
        self._protocol = protocol
        self._codec = codec
        self._inbox = inbox
        self._reach = reach
        self._soon = soon
        self._is_relay = is_relay
        self._own: dict[tuple[str, int], tuple[Circuit, Callable[[], None]]] = {}  # the callable ends `expect`
        self._open: WeakSet[Circuit] = WeakSet()  # with those that have no line at the moment
        self._inbound: OrderedDict[tuple[str, int], InboundCircuit] = OrderedDict()  # least recently used first
        self.counts = Counter(circuits_opened=0, circuits_accepted=0, circuits_extended=0, circuits_broken=0)
        protocol.claim(OPENING, self._take_openings, together=True)
        protocol.claim(CELL, self._take_cells, together=True)

    def start(self) -> None:
        """Begin a run of the node."""
        self._inbound.clear()
        self.carrier = _core.CircuitCarrier(self._take_frames)
        self._protocol.add_receive_hook(self.carrier)
        self._protocol.every(_IDLE_CHECK_S, self._forget_idle)

    # -- this node's own

    def open(self, circuit: Circuit, path: list[Hop], session: bytes) -> _core.CircuitLine:
        """Begin a circuit along a path. Frames may follow at once. Raises NodeError."""
        first = path[0][0].hex()
        circuit_id = _draw_id()
        packet, stream = self._codec.open_circuit(path, session, MAX_MESSAGE_BYTES)
        self._reach(first)
        self._begin_at(first, circuit_id, packet)
        line = self.carrier.add_line(first, circuit_id, stream)
        assert line is not None, "the id was drawn at random"
        self._own[first, circuit_id] = circuit, self._protocol.expect(first)
        self._open.add(circuit)
        self.counts["circuits_opened"] += 1
        return line

    def close(self, line: _core.CircuitLine) -> None:
        """End a line that this node opened, and notify its relays."""
        self._release(line.neighbour, line.id)
        self._send_end(line.neighbour, line.id)

    def _release(self, peer_id: str, circuit_id: int) -> Circuit | None:
        circuit, stop_expecting = self._own.pop((peer_id, circuit_id), (None, None))
        if stop_expecting is not None:
            stop_expecting()
        return circuit

    def stop(self) -> None:
        """Close all circuits that this node opened."""
        for circuit in list(self._open):
            circuit.close()

    def _begin_at(self, peer_id: str, circuit_id: int, packet: bytes) -> None:
        """Send an opening packet to the next hop, and end the circuit if that hop is unreachable."""
        if not self._protocol.send_nowait(peer_id, OPENING, circuit_id.to_bytes(ID_BYTES, "big") + packet):
            raise SendQueueFull(f"cannot open a circuit: the send queue for the peer {peer_id} is full")
        self._protocol.if_unreachable(peer_id, lambda: self._on_end(peer_id, circuit_id))

    # -- receiving

    def _take_openings(self, messages: list[Any]) -> None:
        for message in messages:
            payload = message.payload if type(message.payload) is bytes else b""
            circuit_id = int.from_bytes(payload[:ID_BYTES], "big")
            opened = self._codec.open(payload[ID_BYTES:])
            if opened is None or not self._begin(message.sender, circuit_id, opened):
                self._send_end_soon(message.sender, circuit_id)

    def _begin(self, sender: str, circuit_id: int, opened: tuple[int, int, bytes, bytes, Any]) -> bool:
        """Accept or extend a circuit as its decrypted opening packet instructs. Return False to reject it."""
        kind, _, next_id, rest, keys = opened
        if keys is None or (sender, circuit_id) in self._inbound:
            return False
        if kind == Kind.ACCEPT:
            if len(rest) != SESSION_BYTES:
                return False
            if len(self._inbound) >= _MAX_INBOUND:
                self._inbound.popitem(last=False)[1].line.close()
            stream = _core.CircuitStream(keys, MAX_MESSAGE_BYTES)
            line = self.carrier.add_line(sender, circuit_id, stream)
            if line is None:
                return False
            self._inbound[sender, circuit_id] = InboundCircuit(line, rest, self._inbox.take_message)
            self.counts["circuits_accepted"] += 1
            return True

        # This node is a relay on the path: extend the circuit under a new id.
        following = next_id.hex()
        following_id = _draw_id()
        if not self._is_relay or not self.carrier.relay(sender, circuit_id, following, following_id, keys):
            return False
        try:
            self._reach(following)
            self._begin_at(following, following_id, rest)
        except NodeError:
            self.carrier.drop(sender, circuit_id)
            return False
        self.counts["circuits_extended"] += 1
        return True

    def _take_cells(self, messages: list[Any]) -> None:
        """Handle what the carrier left: end notices, and cells that came together with the opening."""
        for message in messages:
            cell = message.payload if type(message.payload) is bytes else b""
            circuit_id = int.from_bytes(cell[:ID_BYTES], "big")
            if len(cell) == ID_BYTES:
                self._on_end(message.sender, circuit_id)
            elif len(cell) == _core.CELL_BYTES and not self.carrier.on_cell(message.sender, cell):
                self._send_end(message.sender, circuit_id)

    def _take_frames(self, frames: list[tuple[str, int, int, bytes | None]]) -> None:
        """Handle the frames that are not responses. A body of None means that the circuit has broken."""
        for peer_id, circuit_id, number, body in frames:
            inbound = self._inbound.get((peer_id, circuit_id))
            if body is None:
                self.counts["circuits_broken"] += 1
                self._on_end(peer_id, circuit_id)
                if inbound is not None:  # this node's own do it themselves
                    self._send_end(peer_id, circuit_id)
            elif inbound is not None:
                self._inbound.move_to_end((peer_id, circuit_id))
                inbound.take(number, body)

    def _on_end(self, sender: str, circuit_id: int) -> None:
        """Tear down a circuit that has ended on one link. A relay passes the notice on to its other neighbour."""
        own = self._release(sender, circuit_id)
        inbound = self._inbound.pop((sender, circuit_id), None)
        if own is not None:
            own.ended()
        elif inbound is not None:
            inbound.line.close()
        elif (other := self.carrier.drop(sender, circuit_id)) is not None:
            self._send_end_soon(*other)

    def _send_end_soon(self, peer_id: str, circuit_id: int) -> None:
        self._soon(lambda: self._send_end(peer_id, circuit_id))

    def _send_end(self, peer_id: str, circuit_id: int) -> None:
        with contextlib.suppress(NodeError):  # the peer will time out
            self._protocol.send_nowait(peer_id, CELL, circuit_id.to_bytes(ID_BYTES, "big"))

    def _forget_idle(self) -> None:
        """Drop idle circuits and their keys. A peer that uses one later is told that it has ended."""
        self.carrier.drop_idle(_MAX_IDLE_S)
        before = time.monotonic() - _MAX_IDLE_S
        while self._inbound and next(iter(self._inbound.values())).line.heard < before:
            self._inbound.popitem(last=False)[1].line.close()


def _draw_id() -> int:
    return secrets.randbits(8 * ID_BYTES)
