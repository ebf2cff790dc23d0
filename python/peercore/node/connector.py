"""The Python side of opening links: authorization, address discovery, and transports written in Python.

The C++ core dials and accepts connections itself, but needs Python to evaluate `allow`, to ask protocols where a peer
is, and to use schemes such as `ws://`. It calls the methods of `Connector` by name for that. `Node` calls `start` and
`stop` to open and close the listeners.

A *hint* is an untrusted address from `Protocol.learn_addresses`. A *search* calls `find_addresses` on the protocols.
"""

from __future__ import annotations

import asyncio
import errno
import inspect
import itertools
from collections.abc import Callable, Iterable

from peercore import _core
from peercore.base.logs import get_logger
from peercore.base.task_group import TaskGroup
from peercore.base.url import scheme_of
from peercore.node.base_protocol import BaseProtocol, Protocols
from peercore.node.knocks import KnockResponder
from peercore.transports.addresses import nearest
from peercore.transports.host import Host, native_form
from peercore.transports.schemes import Transports, is_native

logger = get_logger("peercore.node")

Allow = Iterable[str] | Callable[[str], bool] | None

NETWORK_KEY_BYTES = 32
_MAX_LEARNED = 8
"""How many addresses of one peer are kept from hints, and again from each protocol's search."""
_MAX_EXAMINED = 64  # how many entries of an untrusted list of addresses are read
_MAX_HINTED_PEERS = 10_000


def read_network_key(key: object) -> bytes | None:
    """Return the key as bytes. Raises TypeError or ValueError, whose messages never contain the key."""
    if key is None:
        return None
    if not isinstance(key, bytes | bytearray | memoryview):
        raise TypeError(f"network_key must be 32 bytes, such as secrets.token_bytes(32), not {type(key).__name__}")
    if len(raw := bytes(key)) != NETWORK_KEY_BYTES:
        raise ValueError(f"network_key must be 32 bytes, such as secrets.token_bytes(32), not {len(raw)}")
    return raw


def read_allow(allow: Allow) -> Callable[[str], bool] | None:
    """Return `allow` as a function of the peer id, or None. Raises TypeError or ValueError."""
    if inspect.iscoroutinefunction(allow):
        raise TypeError("allow must be a synchronous function, not an async one: the handshake waits for it")
    if allow is None or callable(allow):
        return allow
    if not isinstance(allow, Iterable):
        raise TypeError(f"allow must be peer ids or a function of the peer id, not {type(allow).__name__}")
    peer_ids = frozenset([allow] if isinstance(allow, str) else allow)
    for peer_id in peer_ids:
        if not isinstance(peer_id, str):
            raise TypeError(f"allow must hold peer ids as str, not {type(peer_id).__name__}")
        _core.Node.check_peer_id(peer_id)
    return peer_ids.__contains__


class Connector:
    """The transports and learned addresses of one node. Belongs to its event loop."""

    def __init__(self, host: Host, allow: Allow, protocols: Protocols) -> None:
        self.host = host
        self.addresses = host._addresses  # the node's own, in one list that the transports change too
        self.transports = Transports(host)
        self.allows_all = allow is None
        self.adds_quic = False  # whether to listen on QUIC at each TCP address too
        self.knock_responder: KnockResponder | None = None
        self._allow = read_allow(allow)
        self.protocols = protocols
        self._hints: dict[str, list[str]] = {}  # by peer id, the least recently updated first
        self._searching: set[str] = set()
        self._tasks = TaskGroup()

    # -- called by the node

    async def start(self, listen: list[str], make_core: Callable[[], _core.Node]) -> _core.Node:
        """Open all listeners and return the new core. If one listener fails, close the others.

        The core is created after the last await, so that no link opens before the node is running. Connections that
        arrive before then wait in `host._early`.
        """
        host = self.host
        core = None
        early = host._early = []
        try:
            addresses = [self.transports.check(address) for address in listen]
            for index, address in enumerate(listen):
                if not is_native(address):
                    addresses[index] = await self.transports.listen(address)
            if self.adds_quic:
                await self.transports.prepare_to_listen()
            core = make_core()
            addresses = [
                core.listen(bound) if is_native(given) else bound
                for given, bound in zip(listen, addresses, strict=True)
            ]
            if self.adds_quic:
                addresses += self.transports.listen_on_quic_too(addresses)
            host._core = core
            self.addresses[:] = list(dict.fromkeys(addresses + self.addresses))
        except BaseException:
            if core is not None:
                core.close()
            await self.stop()
            raise
        finally:
            host._early = None
            for accept in early:
                accept()
        return core

    async def stop(self) -> None:
        """End dials and searches, and close the transports."""
        self.host._core = None
        self.addresses[:] = []
        self._searching.clear()
        try:
            await self._tasks.stop(self.host.connection_timeout)
        finally:
            await self.transports.close()

    def add_listener(self, core: _core.Node, address: str) -> str:
        """Do the work of `Protocol.add_listener`."""
        bound = core.listen(address)
        self.host.add_address(bound)
        return bound

    def check_all(self, addresses: list[str]) -> list[str]:
        """Return the public forms of a peer's addresses. One whose transport does not load is skipped if others do."""
        usable = []
        failures = []
        for address in addresses:
            try:
                usable.append(self.transports.check(address))
            except ValueError:
                raise
            except Exception as error:
                failures.append((scheme_of(address), error))
        if not usable:
            raise failures[0][1]
        for scheme, failure in failures:
            logger.warning("A peer's %s:// address is skipped: %s", scheme, failure)
        return usable

    def learn(self, peer_id: str, addresses: Iterable[str]) -> None:
        """Store hints for a peer, the newest first. Hints are untrusted, so Unix sockets ("///") are skipped."""
        try:
            _core.Node.check_peer_id(peer_id)
        except TypeError, ValueError:
            return
        hints = [address for address in self._dialable(addresses) if "///" not in address]
        if not hints or not isinstance(peer_id, str) or peer_id == self.host.peer_id:
            return
        hints = self._hints[peer_id] = list(dict.fromkeys(hints + self._hints.pop(peer_id, [])))[:_MAX_LEARNED]
        if len(self._hints) > _MAX_HINTED_PEERS:
            del self._hints[next(iter(self._hints))]
        self._pass_to_core(peer_id, hints, found=False)

    def forget(self, peer_id: str) -> None:
        """Drop the hints for a peer."""
        self._hints.pop(peer_id, None)

    # -- called by the native node

    def allows(self, peer_id: str) -> bool:
        """Return whether the peer may have a link. If the application's `allow` raises, the peer is rejected."""
        try:
            allowed: object = self._allow is None or self._allow(peer_id)
            if inspect.isawaitable(allowed):
                raise TypeError("allow must return True or False, not an awaitable")
            return bool(allowed)
        except Exception:
            logger.exception("`allow` failed, so the peer %s is refused", peer_id, extra={"peer_id": peer_id})
            return False

    def may_find(self, peer_id: str) -> bool:
        """Return whether messages for an unknown peer should wait for `search`."""
        return peer_id in self._hints or (peer_id != self.host.peer_id and bool(self._finders()))

    def search(self, peer_id: str) -> None:
        """Look for addresses of a peer that has none that works."""
        if peer_id in self._hints:
            self._pass_to_core(peer_id, self._hints[peer_id], found=False)
        if not self._finders():
            self._pass_to_core(peer_id, [], found=True)
        elif peer_id not in self._searching:
            self._searching.add(peer_id)
            self._tasks.spawn(self._search(peer_id))

    def dial(self, request: tuple[int, str, str]) -> None:
        """Open a stream to an address that is not native."""
        self._tasks.spawn(self._dial(*request))

    def dial_failed(self, failure: tuple[str, str, str]) -> None:
        """Report a failed dial to the protocols."""
        for protocol in list(self.protocols.attached):
            protocol._dial_failed(*failure)

    def knocked(self, knock: tuple[int, str, bytes]) -> None:
        """Pass a knock to the protocol that answers them."""
        if self.knock_responder is not None:
            self.knock_responder.accept(*knock)

    # -- tasks

    async def _dial(self, number: int, address: str, peer_id: str) -> None:
        """Dial through a Python transport, and report the outcome to the core, which knows the dial by `number`."""
        core = self.host._core
        try:
            stream = await self.transports.dial(address, peer_id)
            if core is not None and core.running:
                core.finish_dial(number, native_form(stream), scheme_of(address))
            else:
                stream.close()
        except Exception as error:
            reason = f"cannot connect to {address}: {type(error).__name__}: {error}"
            # By the class, because a transport need not set `errno`.
            nothing_listens = isinstance(error, ConnectionRefusedError | FileNotFoundError)
            if core is not None and core.running:
                core.fail_dial(number, reason, errno.ECONNREFUSED if nothing_listens else 0)

    async def _search(self, peer_id: str) -> None:
        """Ask all protocols at once, and use their results in their order."""
        asked = [asyncio.ensure_future(self._ask(protocol, peer_id)) for protocol in self._finders()]
        found: list[str] = []
        try:
            for task in asked:
                found += await task
                if found:
                    self._pass_to_core(peer_id, found, found=True)
            self._pass_to_core(peer_id, found, found=True)
        finally:
            self._searching.discard(peer_id)
            for task in asked:
                task.cancel()

    async def _ask(self, protocol: BaseProtocol, peer_id: str) -> list[str]:
        try:
            async with asyncio.timeout(self.host.connection_timeout):
                return self._dialable(await protocol.find_addresses(peer_id))
        except Exception:
            logger.exception("%s failed to find a peer", type(protocol).__name__, extra={"peer_id": peer_id})
            return []

    def _finders(self) -> list[BaseProtocol]:
        """Return the running protocols that override `find_addresses`."""
        running = (each for each in self.protocols.attached if each.running)
        default = BaseProtocol.find_addresses
        return [each for each in running if getattr(each.find_addresses, "__func__", None) is not default]

    def _dialable(self, addresses: object) -> list[str]:
        """Return the best few addresses of an untrusted value that are safe to dial."""
        if not isinstance(addresses, Iterable):
            return []
        given = [addresses] if isinstance(addresses, str) else itertools.islice(addresses, _MAX_EXAMINED)
        return nearest(list(dict.fromkeys(filter(self.transports.may_learn, given))), _MAX_LEARNED)

    def _pass_to_core(self, peer_id: str, addresses: list[str], found: bool) -> None:
        """Give the core addresses of a peer. `found` is True for the result of a search, and False for hints."""
        if self.host._core is not None and self.host._core.running:
            self.host._core.learn(peer_id, addresses, found)
