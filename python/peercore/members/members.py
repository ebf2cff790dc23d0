"""`Members`, the public interface of the membership.

Several protocols on one node need to know who is alive, and they start and stop independently. They share one
`Members`, which runs for as long as any of them has a section in the node's record. It holds what survives a restart,
namely the sections and the callbacks, and forwards everything else to the `Driver` of the current run.
"""

from __future__ import annotations

import asyncio
import heapq
from collections import Counter
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Any

from peercore.base.waiting import poll_until
from peercore.members import dial_back, records
from peercore.members.driver import FRAMES, PROBE, Driver, Shared, Subscribers
from peercore.members.records import Entry
from peercore.node.errors import NodeClosed
from peercore.node.message import Message
from peercore.node.node import Node
from peercore.node.ordered import OrderedStream
from peercore.node.protocol import Protocol

_MAX_FRAME_BYTES = records.MAX_RECORD_BYTES + (64 << 10)  # the largest record, and room for the frame's other items
_PROPAGATION_S = 1.0
"""How long a search for addresses waits for a record that may be on its way."""
_DIAL_BACK_S = 4.0  # how long it then waits for a member without addresses to dial this node


class _Holder(Protocol):
    """Stays attached to a node, so that its `Members` is found even while that is detached.

    It also owns the message types, because peers greet a node before its first section and after its last.
    """

    members: Members


class Members(Protocol):
    """A node's membership, which lists the other nodes with their records and their status.

    Get it with `Members.of`. It belongs to the node's event loop.

    Each node signs a record with its addresses and with named sections, in which protocols publish their data. The
    membership runs while this node's record has a section and the node is running. When the membership stops, it tells
    the others that this node has left.

    Attributes
    ----------
    own
        This node's `Entry`.
    neighbours
        The peer ids of the few linked members with which this node exchanges updates. If one node is a neighbour of
        another, the reverse holds too.
    own_addresses
        A function that returns the addresses for this node's record. The membership calls it every second. You may
        replace it.
    accepts
        A function that receives the peer id and the sections of a verified record. It returns whether to keep the
        record and pass it on. By default, every record is accepted.
    on_invalid
        A function that receives the id of a peer that has sent malformed or forged data.
    """

    def __init__(self, holder: Protocol) -> None:
        node = holder.node
        super().__init__(node)
        self.own = Entry(node.peer_id, node.identity.public_key)
        self.neighbours: set[str] = set()
        self.own_addresses: Callable[[], list[str]] = self.advertised_addresses
        self.accepts: Callable[[str, dict[str, Any]], bool] = lambda peer_id, sections: True
        self.on_invalid: Callable[[str], object] = lambda peer_id: None
        self._sections: dict[str, Any] = {}
        self._subscribers = Subscribers()
        self._driver: Driver | None = None
        self._stream = OrderedStream(
            holder, FRAMES, self._on_frame, max_bytes=_MAX_FRAME_BYTES, on_invalid=self._on_malformed
        )
        holder.claim(PROBE, self._on_probe)

    @classmethod
    def of(cls, node: Node) -> Members:
        """Return the node's membership. The first call for a node creates it."""
        holder = _Holder(node)
        if existing := holder.attached(_Holder):
            return existing[0].members
        holder.members = cls(holder)
        holder.attach()
        return holder.members

    # -- this node's record

    def set_section(self, name: str, value: Any) -> None:
        """Set a section of this node's record to any value that `peercore.cbor` encodes.

        The changes that you make in one iteration of the event loop are signed and sent together.

        Raises
        ------
        ValueError
            The record would be larger than 1 MiB. The section keeps its old value.
        """
        self._sections = records.checked_copy(self._sections | {name: value})
        self._start_if_due()
        self._announce_soon()

    def remove_section(self, name: str) -> None:
        """Remove a section from this node's record, if it is there. When no section is left, this node leaves."""
        self._sections = {key: value for key, value in self._sections.items() if key != name}
        if self._sections.keys() <= {dial_back.SECTION}:  # the membership's own section does not keep it running
            self.detach()
        self._announce_soon()

    def announce(self) -> None:
        """Sign and send the record now, if its sections or addresses have changed."""
        if self._driver:
            self._driver.announce()

    # -- the others

    def get(self, peer_id: str) -> Entry | None:
        """Return the entry of another node, whatever its status, or None if that node is not listed."""
        return driver.entries.get(peer_id) if (driver := self._driver) else None

    def all(self) -> list[Entry]:
        """Return the entries of all other nodes, whatever their status."""
        return list(driver.entries.values()) if (driver := self._driver) else []

    def successors(self, section: str, count: int) -> list[Entry]:
        """Return up to `count` members that follow this node in the order of the peer ids.

        The order wraps around after the highest id. Only living members that have the section and an address count.
        """
        having = (each for each in self.all() if each.is_living and each.addresses and section in each.sections)
        return heapq.nsmallest(count, having, key=lambda each: (each.peer_id < self.own.peer_id, each.peer_id))

    def watch(self, callback: Callable[[Entry], object]) -> Callable[[], None]:
        """Add a synchronous callback that receives another node's `Entry` whenever its record or status changes.

        The result is a function that removes the callback.
        """
        return self._subscribers.entries.add(callback)

    def watch_neighbours(self, callback: Callable[[str, bool], object]) -> Callable[[], None]:
        """Add a synchronous callback that is called as ``callback(peer_id, is_neighbour)`` when the neighbours change.

        When the callback learns of a new neighbour, this node already has that neighbour's records. The result is a
        function that removes the callback.
        """
        return self._subscribers.neighbours.add(callback)

    def keep(self, predicate: Callable[[str], bool]) -> Callable[[], None]:
        """Keep the members for whose peer id `predicate` returns true, even after they have died or left.

        The membership goes on listing those members and trying to reach them. The result is a function that removes the
        predicate.
        """
        return self._subscribers.keepers.add(predicate)

    def remember(self, signed: bytes, has_left: bool = False, *, was_checked: bool = False) -> Entry:
        """Add a signed record that comes from a file or a third party, and return the entry of its node.

        Parameters
        ----------
        signed
            The record, as the attribute ``signed`` of an `Entry` holds it.
        has_left
            A node that was not listed has the status ``"dead"`` until there is news of it. With True, its status is
            ``"left"`` instead. Its ``is_gone`` stays False, because the node may have started again.
        was_checked
            Skip the check of the signature. Pass True only for the very bytes that an `Entry` has held before.

        Raises
        ------
        ValueError
            The record is forged or malformed, ``accepts`` refuses it, or the table of members is full.
        NodeClosed
            The membership is not running.
        """
        return self._require_driver().remember(records.verify(signed, was_checked), has_left)

    def expel(self, peer_id: str) -> None:
        """Forget a member at once. The watchers see its status as ``"left"``.

        The member can come back, unless ``accepts`` refuses its record.
        """
        if self._driver:
            self._driver.expel(peer_id)

    def get_stats(self) -> dict[str, int]:
        """Return the number of other members in each status, the number of neighbours, and the counters.

        The counters begin at 0 each time the membership starts. You can call this method from any thread.
        """
        stats = dict.fromkeys(("alive", "suspect", "dead", "left", "invalid", "probes", "refutations", "repairs"), 0)
        if driver := self._driver:
            stats.update(Counter(each.status for each in self.all()), invalid=driver.invalid, **driver.core.counters())
        return stats | {"neighbours": len(self.neighbours)}

    # -- links

    def ask_to_dial(self, peer_id: str) -> bool:
        """Ask a living member that has no link to this node to dial this node.

        The membership does this by itself when a message waits for a member that cannot be dialled.

        Returns
        -------
        bool
            Whether it is worth waiting for the link. That is the case if the request is new and this node has an
            address.
        """
        return self._driver is not None and self._driver.dial_back.ask(peer_id)

    def is_asked_to_dial(self, peer_id: str) -> bool:
        """Return whether a living member has asked this node to dial it, and still has no link to this node."""
        return self._driver is not None and self._driver.dial_back.is_asked_by(peer_id)

    @property
    def is_standing_by(self) -> bool:
        """Whether a node that started later runs with the same key as this node.

        This node should not dial during that time, because each dial would take a link away from the newer node.
        """
        return self._driver is not None and self._driver.core.newer_run() is not None

    # -- joining

    def add_seed(self, address: str, peer_id: str | None = None) -> asyncio.Future[bool]:
        """Join through the node at an address, and join through it again whenever it is not listed as alive.

        With `peer_id`, the node at the address must have that id.

        Returns
        -------
        asyncio.Future
            Its result says whether the first attempt has succeeded. It raises ValueError if the address is invalid.

        Raises
        ------
        NodeClosed
            The membership is not running.
        """
        return self._require_driver().joiner.add_seed(address, peer_id)

    def remove_seed(self, key: str) -> None:
        """Stop joining through a seed. `key` is the seed's peer id if `add_seed` got one, and otherwise its address."""
        if self._driver:
            self._driver.joiner.remove_seed(key)

    def suggest(self, peer_id: str, addresses: Iterable[str]) -> None:
        """Try at once to join through a node, unless that node is known to be alive.

        The addresses count as untrusted hints, as in `Protocol.learn_addresses`.
        """
        if self._driver:
            self._driver.joiner.suggest(peer_id, list(addresses))

    @property
    def is_joining(self) -> bool:
        """Whether this node has no neighbour yet, and its first attempts to join are still in progress."""
        return self._driver is not None and not self.neighbours and self._driver.joiner.has_first_attempts()

    async def joined(self, timeout: float) -> None:
        """Wait until `is_joining` is False, but for at most `timeout` seconds. A timeout raises no error."""
        await poll_until(lambda: not self.is_joining, timeout)

    def disconnect(self, peer_id: str) -> None:
        """Stop being a neighbour of a node, and remove it from the seeds.

        This holds until you call `reconnect`, or until either node adds the other as a seed.
        """
        self.remove_seed(peer_id)
        self._set_disconnected(peer_id, True)

    def reconnect(self, peer_id: str) -> None:
        """Allow a node to become a neighbour again after `disconnect`."""
        self._set_disconnected(peer_id, False)

    def is_disconnected(self, peer_id: str) -> bool:
        """Return whether `disconnect` is in effect for a node."""
        try:
            return (driver := self._driver) is not None and driver.core.is_disconnected(peer_id)
        except ValueError:  # it is no peer id
            return False

    # -- called by the node

    def on_start(self) -> None:
        """Begin a new run."""
        assert self._driver is None, "the last run has stopped"
        self._stream.clear()
        shared = Shared(
            self.own,
            self.neighbours,
            lambda: self.own_addresses(),  # a program may replace these two at any time
            lambda peer_id, sections: self.accepts(peer_id, sections),
            self._set_dial_requests,
            self._subscribers,
        )
        self._driver = Driver(self, shared, self._stream, self._sections)

    def on_stop(self) -> None:
        """Leave, and forget the others."""
        driver, self._driver = self._driver, None
        self.own.status = "left"
        self.neighbours.clear()
        self._sections.pop(dial_back.SECTION, None)
        if driver:
            driver.leave()

    def on_link(self, peer_id: str, up: bool) -> None:
        """A new link may lead to members, and a broken one is a reason for suspicion."""
        if self._driver:
            self._driver.on_link(peer_id, up)

    def on_dial_failed(self, peer_id: str, address: str, cause: str) -> None:
        """A refused connection may show that a member's process has ended."""
        if self._driver and cause == "gone":
            self._driver.links.on_nobody_at(peer_id, address)

    async def find_addresses(self, peer_id: str) -> list[str]:
        """Return the addresses in the node's record. If it has none, ask it to dial, and wait for that."""
        await poll_until(lambda: self.get(peer_id) or not (self.neighbours or self.is_joining), _PROPAGATION_S)
        driver = self._driver
        entry = self.get(peer_id)
        if driver is None or entry is None or self.is_standing_by:
            return []

        driver.dial_back.on_search(peer_id)
        if self.own.addresses and not entry.addresses:
            self.ask_to_dial(peer_id)
            timeout = min(_DIAL_BACK_S, self.node.transport_host.connection_timeout / 2)
            lacks_link = driver.dial_back.lacks_link
            await poll_until(lambda: entry.addresses or self._driver is not driver or not lacks_link(peer_id), timeout)
        return entry.addresses

    def _on_frame(self, peer_id: str, frame: object) -> None:
        if self._driver:
            self._driver.on_frame(peer_id, frame)

    def _on_malformed(self, peer_id: str, error: ValueError) -> None:
        if self._driver:
            self._driver.invalid += 1
            self.on_invalid(peer_id)

    def _on_probe(self, message: Message) -> None:
        if self._driver:
            self._driver.decider().on_heard(message.sender)

    def _announce_soon(self) -> None:
        if self._driver:
            self._driver.set_sections(self._sections)

    def _set_dial_requests(self, requests: dict[str, int]) -> None:
        if requests:
            self.set_section(dial_back.SECTION, requests)
        else:
            self.remove_section(dial_back.SECTION)

    def _set_disconnected(self, peer_id: str, is_disconnected: bool) -> None:
        if self._driver:
            with suppress(ValueError):  # it is no peer id
                self._driver.decider().set_disconnected(peer_id, is_disconnected)
            self._driver.flush()

    def _start_if_due(self) -> None:
        """Start the membership if it has a section and the node runs.

        Attaching again makes a node that is still starting its protocols one by one start this one at once.
        """
        if self._sections and not self.running:
            self.detach()
            self.attach()

    def _require_driver(self) -> Driver:
        self._start_if_due()
        if self._driver is None:
            raise NodeClosed("the membership is not running: set a section and start its node")
        return self._driver
