"""`Discovery`, the protocol that publishes a node in the DHT and looks up its peers.

Records expire and addresses change, so a background task republishes the record periodically and after every change.
Searches combine the DHT with the node's membership and an optional registry. ``async with`` joins the DHT before it
returns. After the synchronous `attach`, a task joins instead, and searches wait for it.
"""

from __future__ import annotations

import asyncio
import re
import time
from collections.abc import Iterable
from contextlib import AsyncExitStack, suppress
from functools import partial
from typing import TYPE_CHECKING, Self

from peercore.base.logs import get_logger
from peercore.base.monitored import monitored
from peercore.base.url import HTTP_SCHEMES, scheme_of
from peercore.dht import Dht
from peercore.discovery import records
from peercore.discovery.lan import on_lan
from peercore.discovery.membership import MEMBER, capabilities_of, suggest_members
from peercore.discovery.records import Record
from peercore.discovery.seeds import load_seeds
from peercore.members import Members
from peercore.node.node import Node
from peercore.node.protocol import Protocol

if TYPE_CHECKING:
    from peercore.registry.distributed import DistributedRegistry

logger = get_logger("peercore.discovery")


_POLL_S = 0.25
"""The interval for polling the node's addresses, because the host's addresses can change without notice."""
_REPEATS_S = (0.25, 1.5, 8.0, 40.0, 300.0)
"""The delays between publications, of which the last repeats.

The early ones repair a page that two providers wrote concurrently to a ``kademlia`` node, which does not merge pages.
"""
_CLOCK_STEP_S = 60.0
_WITHDRAW_S = 2.0
_PEER_ID = re.compile("[0-9a-f]{64}")


@monitored
class Discovery(Protocol):
    """Lets a node find other nodes by peer id or by capability, and lets them find this node.

    Use it with ``async with``. Entering joins a distributed hash table (DHT), and publishes the node's record there.

    While the discovery runs, `Node.send` and `Node.request` need only a peer's id. If the node runs a membership, that
    membership joins the members that it finds in the DHT.

    Parameters
    ----------
    listen
        The ``udp://host:port`` on which the DHT node listens. Give a fixed port if others are to use this node as a
        seed.
    bootstrap
        The seeds, which are the addresses of other DHT nodes. With None, they come from the environment variables
        ``PEERCORE_BOOTSTRAP_PEERS`` and ``PEERCORE_BOOTSTRAP_FILE``.
    capabilities
        The names under which other nodes `find` this node. The capabilities of the node's agents count too.
    registry
        A `DistributedRegistry` that the discovery searches in addition to the DHT.
    lan
        Find seeds on the local network by mDNS, and announce this node as a seed there. This needs the ``lan`` extra.

    Attributes
    ----------
    dht
        The `Dht` node, in which you can also store your own values.

    Raises
    ------
    TypeError, ValueError
        An address or a capability is malformed, or the bootstrap file cannot be read.
    """

    def __init__(
        self,
        node: Node,
        listen: str = "udp://0.0.0.0:0",
        bootstrap: str | Iterable[str] | None = None,
        capabilities: str | Iterable[str] | None = None,
        registry: DistributedRegistry | None = None,
        lan: bool = False,
    ) -> None:
        if not isinstance(node, Node):
            raise TypeError(f"node must be a peercore.Node, not {type(node).__name__}")
        if registry is not None and not hasattr(registry, "find_by_capability"):
            raise TypeError(f"registry must be a DistributedRegistry, not {type(registry).__name__}")
        super().__init__(node)
        self.dht = Dht(listen, load_seeds() if bootstrap is None else bootstrap, network_key=node.network_key)
        """Its DHT node, which also takes the application's values."""
        self._capabilities = records.read_capabilities(capabilities)
        self._members = Members.of(node)
        self._has_capabilities = False  # whether any were ever published, and so must be withdrawn at the end
        self._registry = registry
        self._lan = lan
        self._publisher = records.Publisher(self.dht, node.identity)
        self._addresses: list[str] = []
        self._services: dict[str, tuple[str, str]] = {}  # name -> its URL in the registry, and in the node
        self._exit = AsyncExitStack()
        self._background: asyncio.Task[None] | None = None  # does for `attach` what `async with` does
        self._has_joined = asyncio.Event()  # not set only while that task starts
        self._has_joined.set()
        self._counters = dict.fromkeys(("searches", "peers_found", "peers_not_found", "publications"), 0)

    @property
    def address(self) -> str:
        """The address of the DHT node, which other nodes can use as a seed."""
        return self.dht.address

    async def __aenter__(self) -> Self:
        async with AsyncExitStack() as stack:
            await self._join(stack)
            await super().__aenter__()
            stack.push_async_callback(super().__aexit__)
            await self._announce(stack)
            self._exit = stack.pop_all()
        return self

    async def __aexit__(self, *exception: object) -> None:
        await self._exit.aclose()
        await super().__aexit__(*exception)

    def on_start(self) -> None:
        """Let the node send to the registry's v1.2 services. After a plain `attach`, start the DHT too."""
        if self._registry is not None:
            self.add_send_hook(self._add_service)
        previous = self._background if self._background is not None and not self._background.done() else None
        if previous is not None or not self.dht.running:
            self._has_joined = asyncio.Event()
            self._background = self.spawn(self._run_in_background(previous, self._has_joined))
            self._background.add_done_callback(partial(lambda event, _: event.set(), self._has_joined))

    async def _run_in_background(self, previous: asyncio.Task[None] | None, has_joined: asyncio.Event) -> None:
        """Join and stay published until cancelled. `previous` is the last run's task, which must finish first."""
        if previous is not None and not previous.get_loop().is_closed():
            await asyncio.wait([previous])
        await self.dht.stop()  # it may have outlived its loop
        async with AsyncExitStack() as stack:
            await self._join(stack)
            await self._announce(stack)
            has_joined.set()
            await asyncio.Event().wait()

    async def _join(self, stack: AsyncExitStack) -> None:
        await stack.enter_async_context(self.dht)
        if self._lan:
            await stack.enter_async_context(on_lan(self.dht, self.node.network_key))

    async def _announce(self, stack: AsyncExitStack) -> None:
        """Publish the record now, and keep it published until `stack` closes."""
        state = self._state()
        await self._publish(*state[:2])
        stack.push_async_callback(self._withdraw, asyncio.ensure_future(self._keep_published(state)))

    async def find(self, capability: str) -> list[Record]:
        """Return one `Record` for each other node that has a capability. The nodes from the registry come first.

        A node that has crashed is listed until its record expires, which takes up to 30 minutes in the DHT.

        Raises
        ------
        TypeError, ValueError
            The capability is not a str, or is empty.
        RuntimeError
            The discovery is not running.
        """
        await self._has_joined.wait()
        in_dht = await records.find_providers(self.dht, records.check_capability(capability))
        self._counters["searches"] += 1
        entries = self._registry.find_by_capability(capability) if self._registry is not None else []
        found = {entry.entity_id: Record(entry.entity_id, [], list(entry.capabilities)) for entry in entries}
        in_mesh = [Record(each.peer_id, each.addresses, capabilities_of(each)) for each in self._members.all()]
        for record in in_dht + [each for each in in_mesh if capability in each.capabilities]:
            names = _unique(found.get(record.peer_id, record).capabilities + record.capabilities)
            found[record.peer_id] = Record(record.peer_id, record.addresses, [each for each in names if each != MEMBER])
        found.pop(self.node.peer_id, None)
        return [
            Record(peer_id, _unique(self._registered(peer_id) + record.addresses), record.capabilities)
            for peer_id, record in found.items()
        ]

    async def find_addresses(self, peer_id: str) -> list[str]:
        """Return a peer's addresses, those from the registry before those from the DHT. The node calls this method."""
        await self._has_joined.wait()
        registered, record = await asyncio.gather(self._listeners(peer_id), records.find_record(self.dht, peer_id))
        addresses = _unique(registered + (record.addresses if record else []))
        self._counters["peers_found" if addresses else "peers_not_found"] += 1
        return addresses

    def get_stats(self) -> dict[str, int]:
        """Return the counters of searches and publications. ``dht.get_stats()`` returns those of the DHT node."""
        return dict(self._counters)

    def _registered(self, peer_id: str) -> list[str]:
        entry = self._registry.get_entry(peer_id) if self._registry is not None else None
        return [entry.endpoint] if entry is not None and entry.endpoint else []

    async def _listeners(self, peer_id: str) -> list[str]:
        """Return a peer's link addresses according to the registry.

        An HTTP endpoint cannot authenticate the peer id, so it is only asked for the addresses behind it.
        """
        endpoints = self._registered(peer_id)
        if not endpoints or scheme_of(endpoints[0]) not in HTTP_SCHEMES:
            return endpoints
        timeout = self.node.transport_host.connection_timeout / 2  # the DHT's addresses must still be in time
        try:
            return await asyncio.wait_for(self.addresses_behind(endpoints[0], peer_id), timeout)
        except (TimeoutError, ImportError, ValueError) as error:
            logger.warning("The registry's endpoint of %s is skipped: %r", peer_id, error)
            return []

    def _add_service(self, name: str) -> None:
        """Make a v1.2 service in the registry a peer at its present endpoint, unless the application has added it."""
        if _PEER_ID.fullmatch(name):
            return
        known = self.url_of(name)
        (registered, added) = self._services.get(name, ("", ""))
        for url in self._registered(name):
            if scheme_of(url) in HTTP_SCHEMES and (known is None or (known == added and url != registered)):
                self.node.add_peer(name, url)
                self._services[name] = url, self.node.peers[name]

    def _state(self) -> tuple[list[str], list[str], int]:
        """Return the addresses and capabilities to publish, and the join count, since a new join needs a republish."""
        if self.running:
            self._addresses = self.advertised_addresses()
        names = self._capabilities if self.running else []
        if self.running and self._members.running:
            names = records.fitting([*names, MEMBER, *capabilities_of(self._members.own)])
        return self._addresses, names, self.dht.joins

    async def _publish(self, addresses: list[str], capabilities: list[str]) -> None:
        self._has_capabilities |= bool(capabilities)
        await self._publisher.publish(addresses, capabilities)
        self._counters["publications"] += 1
        if self._members.running:
            await suggest_members(self.dht, self._members)

    async def _keep_published(self, published: tuple[list[str], list[str], int]) -> None:
        """Republish on the schedule of `_REPEATS_S`, which restarts when the state changes or the clock jumps."""
        repeats = 0
        last = time.monotonic()
        offset = _clock_offset()
        while True:
            await asyncio.sleep(_POLL_S)
            try:
                state = self._state()
                new_offset = _clock_offset()
                has_changed = state != published or abs(new_offset - offset) > _CLOCK_STEP_S
                if has_changed or time.monotonic() - last >= _REPEATS_S[repeats]:
                    repeats = 0 if has_changed else min(repeats + 1, len(_REPEATS_S) - 1)
                    await self._publish(*state[:2])
                    published = state
                    last = time.monotonic()
                    offset = new_offset
            except OSError as error:  # listing the host's addresses takes a descriptor
                logger.warning("The node's record is not renewed: %s", error)
                await asyncio.sleep(_REPEATS_S[2])

    async def _withdraw(self, publishing: asyncio.Future[None]) -> None:
        publishing.cancel()
        await asyncio.wait([publishing])
        if self._has_capabilities:
            with suppress(TimeoutError):
                await asyncio.wait_for(self._publisher.withdraw(self._addresses), _WITHDRAW_S)


def _clock_offset() -> float:
    """Return a value that jumps when the clock is set or after a suspend, when the record may have expired."""
    return time.time() - time.monotonic()


def _unique(names: list[str]) -> list[str]:
    return list(dict.fromkeys(names))
