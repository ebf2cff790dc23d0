"""The directory of nodes and agents: signed records, flooded over links."""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import Callable, Iterable
from typing import Any

from peercore.agents.access import logger
from peercore.agents.records import LIFETIME_S, MAX_RECORD_BYTES, Peer, Record, Records, sign
from peercore.base.backoff import backoff_delay
from peercore.node.errors import NodeError
from peercore.node.message import Message
from peercore.node.node import Node
from peercore.node.protocol import Protocol
from peercore.transports.addresses import public_form

JOIN, RECORDS = "agents.join", "agents.records"

_TICK_S = 0.5
_RENEW_S = LIFETIME_S / 3
_BATCH_S = 0.01
_JOIN_TIMEOUT_S = 10.0
_SKIP_S = 15.0
"""After a failed join, others take the node's place in the ring for so long."""
_PROPAGATION_S = 1.0
"""A look-up waits so long for a record that may be on its way."""
_SUCCESSORS = 3
_MAX_LOST = 8
_MAX_BATCH = 4097  # all records and the sender's
_FAILURES = (NodeError, OSError, asyncio.TimeoutError)


class Directory(Protocol):
    """The other nodes of a mesh, and their agents.

    A node's neighbours are its seeds, the nodes that follow it in the ring of ids, and those that chose it. The ring
    keeps the mesh connected when the seeds go.
    """

    def __init__(
        self, node: Node, addresses: Callable[[], list[str]], agents: Callable[[], dict[str, list[str]]]
    ) -> None:
        super().__init__(node)
        self._own_addresses, self._own_agents = addresses, agents
        self._records = Records()
        self._version = 0
        self._announced: object = None
        self._is_due = False
        self._signed, self._signed_at = b"", 0.0
        self._neighbours: set[str] = set()
        self._joining: set[str] = set()
        self._skipped: dict[str, float] = {}  # until when
        self._lost: list[str] = []  # their records have expired; they are tried again, to heal a partition
        self._disconnected: set[str] = set()
        self._seeds: dict[str, asyncio.Task[None]] = {}
        self._news: set[str] = set()
        self.claim(JOIN, self._on_join)
        self.claim(RECORDS, self._on_records)

    # -- look-ups

    def list_peers(self) -> list[Peer]:
        """Return the other nodes that are alive, as far as this one knows."""
        return [_as_peer(record) for record in self._alive()]

    def get_peer(self, node_id: str) -> Peer | None:
        """Return the node with this id, if `list_peers` has it."""
        return next((_as_peer(record) for record in self._alive() if record.node_id == node_id), None)

    def providers(self, capability: str) -> list[tuple[str, str]]:
        """Return node id and name of the other nodes' agents that have a capability."""
        agents = ((record.node_id, *agent) for record in self._alive() for agent in (record.agents or {}).items())
        return [(node_id, name) for node_id, name, capabilities in agents if capability in capabilities]

    async def find_addresses(self, peer_id: str) -> list[str]:
        """Return the addresses in the node's record."""
        await wait_until(lambda: peer_id in self._records.by_node)
        record = self._records.by_node.get(peer_id)
        return record.addresses if record else []

    def _alive(self) -> list[Record]:
        hidden = {self.node.peer_id, *self._disconnected}
        records = list(self._records.by_node.values())  # metrics read from another thread
        return [record for record in records if record.agents is not None and record.node_id not in hidden]

    # -- neighbours

    def add_seed(self, address: str, node_id: str | None) -> asyncio.Future[bool]:
        """Join through the node at an address, now and whenever its link is lost. Return the first attempt's result."""
        first: asyncio.Future[bool] = asyncio.get_running_loop().create_future()
        self.remove_seed(node_id or address)
        task = self._seeds[node_id or address] = self.spawn(self._keep_seed(address, node_id, first))
        task.add_done_callback(lambda _: None if first.done() else first.set_result(False))
        return first

    def remove_seed(self, key: str) -> None:
        """Stop joining through a seed, named by its id or else its address."""
        if task := self._seeds.pop(key, None):
            task.cancel()

    def disconnect(self, node_id: str) -> bool:
        """Neither list nor join a node until either side asks to connect. Return whether it was listed."""
        was_listed = self.get_peer(node_id) is not None
        self.remove_seed(node_id)
        self._disconnected.add(node_id)
        self._neighbours.discard(node_id)
        return was_listed

    def may_link(self, node_id: str) -> bool:
        """Return whether a call may go to the node. One that was disconnected is back if others know it."""
        if node_id in self._disconnected and self._neighbours and node_id in self._records.by_node:
            self._disconnected.remove(node_id)
        return node_id not in self._disconnected

    async def _keep_seed(self, address: str, node_id: str | None, first: asyncio.Future[bool]) -> None:
        found, failures = "", 0
        while True:
            if not found or (found not in self._neighbours and found not in self._disconnected):
                try:
                    await self._join(dialled := await self.node.dial(address, node_id), explicit=not found)
                    found, failures = dialled, 0
                except _FAILURES as error:
                    if not failures:
                        logger.warning("Cannot join through %s: %s", public_form(address), str(error) or "timeout")
                    failures += 1
                except Exception as error:  # a bad address, or a transport that does not load
                    if first.done():
                        raise
                    return first.set_exception(error)
                if not first.done():
                    first.set_result(not failures)
            await asyncio.sleep(backoff_delay(failures, _TICK_S / 2, 4.0, jitter=0.2))

    async def _join(self, node_id: str, explicit: bool) -> None:
        """Exchange all records with a node, and become neighbours."""
        if explicit:
            self._disconnected.discard(node_id)
        self._joining.add(node_id)
        self._neighbours.add(node_id)  # already, so that it misses nothing that changes meanwhile
        try:
            records = await self.node.request(node_id, JOIN, [explicit, self._all()], timeout=_JOIN_TIMEOUT_S)
            if records is None:
                raise ConnectionRefusedError(f"the node {node_id} has disconnected from this one")
        except BaseException:
            self._neighbours.discard(node_id)
            raise
        finally:
            self._joining.discard(node_id)
        if node_id not in self._disconnected:
            self._neighbours.add(node_id)
            self._merge(node_id, records)

    async def _join_ring(self, node_id: str) -> None:
        try:
            await self._join(node_id, explicit=False)
        except _FAILURES:
            self._skipped[node_id] = time.monotonic() + _SKIP_S

    def _on_join(self, message: Message) -> list[Any] | None:
        match message.payload:
            case [bool(explicit), records, *_] if explicit or message.sender not in self._disconnected:
                self._disconnected.discard(message.sender)
                self._neighbours.add(message.sender)
                known = self._all()  # before the merge: a restarted node has to see its predecessor's version
                self._merge(message.sender, records)
                return known
        return None

    def _on_records(self, message: Message) -> None:
        if message.sender not in self._disconnected:
            self._neighbours.add(message.sender)  # only this side may have seen their link end
            self._merge(message.sender, message.payload)

    def on_link(self, peer_id: str, up: bool) -> None:
        """A neighbour may have missed records while its link was down, so it has to join again."""
        if not up:
            self._neighbours.discard(peer_id)

    def on_start(self) -> None:
        """Announce this node."""
        self._announced = None
        self.announce()
        self.every(_TICK_S, self._tick)

    def on_stop(self) -> None:
        """Withdraw this node, and forget the others."""
        self._sign([], None)
        for key in list(self._seeds):
            self.remove_seed(key)
        self._records, self._announced = Records(), None
        self._neighbours.clear()

    def _tick(self) -> None:
        now = time.monotonic()
        self.announce()
        lost = [record.node_id for record in self._records.expire(now) if record.addresses]
        self._lost = [node_id for node_id in self._lost + lost if node_id not in self._records.by_node][-_MAX_LOST:]
        self._skipped = {node_id: until for node_id, until in self._skipped.items() if until > now}
        ring = [record.node_id for record in self._alive() if record.addresses and record.node_id not in self._skipped]
        ring.sort(key=lambda node_id: (node_id < self.node.peer_id, node_id))
        busy = self._neighbours | self._joining | self._disconnected | self._skipped.keys()
        for node_id in {*ring[:_SUCCESSORS], *self._lost} - busy:
            self.spawn(self._join_ring(node_id))

    # -- records

    def announce_soon(self) -> None:
        """As `announce`, once for all changes in this turn of the loop, and ahead of any response of a new agent."""
        if self.running and not self._is_due:
            self._is_due = True
            self.call_later(0, self.announce)

    def announce(self) -> None:
        """Sign and spread this node's record, if it has changed or is due."""
        self._is_due = False
        content = self._own_addresses(), self._own_agents()
        if content != self._announced or time.monotonic() - self._signed_at >= _RENEW_S:
            self._announced = content
            self._sign(*content)

    def _sign(self, addresses: list[str], agents: dict[str, list[str]] | None) -> None:
        self._version = max(self._version + 1, time.time_ns())
        signed = sign(self.node.identity, self._version, addresses, agents)
        if len(signed) > MAX_RECORD_BYTES:
            logger.error("No agent is announced: their names and capabilities have %d bytes, over 1 MiB", len(signed))
            signed = sign(self.node.identity, self._version, addresses, {})
        self._signed, self._signed_at = signed, time.monotonic()
        self._news.add(self.node.peer_id)
        self._flood()

    def _merge(self, source: str, entries: Any) -> None:
        if not isinstance(entries, list):
            return
        now = time.monotonic()
        for entry in entries[:_MAX_BATCH]:
            match entry:
                case [bytes(signed), float(age)] if record := self._records.add(signed, age, source, now):
                    if record.node_id != self.node.peer_id:
                        self.learn_addresses(record.node_id, record.addresses)
                        self._note(record.node_id)
                    elif record.version > self._version:  # a predecessor's clock was ahead
                        self._version, self._announced = record.version, None

    def _note(self, node_id: str) -> None:
        if not self._news:
            self.call_later(_BATCH_S, self._flood)
        self._news.add(node_id)

    def _flood(self) -> None:
        news, self._news = self._news, set()
        for neighbour in list(self._neighbours):
            if entries := self._entries(news, neighbour):
                with contextlib.suppress(NodeError):  # what does not get through, the next renewal replaces
                    self.send_nowait(neighbour, RECORDS, entries)

    def _all(self) -> list[Any]:
        self.announce()
        return self._entries([self.node.peer_id]) + [_entry(record) for record in self._records.by_node.values()]

    def _entries(self, node_ids: Iterable[str], receiver: str = "") -> list[Any]:
        entries = []
        for node_id in node_ids:
            if node_id == self.node.peer_id:
                entries.append([self._signed, time.monotonic() - self._signed_at])
            elif (record := self._records.by_node.get(node_id)) and receiver not in (node_id, record.source):
                entries.append(_entry(record))
        return entries


async def wait_until(condition: Callable[[], object], timeout: float = _PROPAGATION_S) -> None:
    """Wait a moment for news that makes the condition true."""
    end = time.monotonic() + timeout
    while time.monotonic() < end and not condition():  # noqa: ASYNC110  # rare and short
        await asyncio.sleep(_BATCH_S)


def _entry(record: Record) -> list[Any]:
    return [record.signed, max(LIFETIME_S - (record.expires - time.monotonic()), 0.0)]


def _as_peer(record: Record) -> Peer:
    agents = {name: list(capabilities) for name, capabilities in (record.agents or {}).items()}
    return Peer(record.node_id, record.addresses[0] if record.addresses else "", agents)
