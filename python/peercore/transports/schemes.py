"""Finds the transport for an address's scheme, and calls it on behalf of `node/connector.py`.

Transports may need optional libraries, so each is imported at its first use, from `BUILT_IN` or an entry point.

Passwords must not reach peers or logs. The rest of the node therefore sees only the public form of an address.
`Transports` remembers the full form, passes it to the transport, and removes the password from any error.
"""

from __future__ import annotations

import asyncio
import pkgutil
import re
import socket
from collections import Counter
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, cast
lazy from importlib.metadata import entry_points

from peercore import _core
from peercore.base.logs import get_logger
from peercore.base.platform import NotPorted
from peercore.base.url import REDIS_SCHEMES, scheme_of, with_escaped_options
from peercore.transports.addresses import WEB_RELAY_SCHEMES, public_form, without_password
from peercore.transports.host import Host, Transport
from peercore.transports.stream import Stream

if TYPE_CHECKING:
    from peercore.transports.quic.transport import QuicTransport

logger = get_logger("peercore.transports")


NATIVE = ("tcp", "tls", "unix", "relay")
BUILT_IN = {
    "memory": "peercore.transports.memory:MemoryTransport",
    "pipe": "peercore.transports.pipe:PipeTransport",
    "quic": "peercore.transports.quic.transport:QuicTransport",
    "ws": "peercore.transports.websocket:WebSocketTransport",
    "wss": "peercore.transports.websocket:WebSocketTransport",
    **dict.fromkeys(WEB_RELAY_SCHEMES, "peercore.transports.websocket:WebRelayTransport"),
    **dict.fromkeys(REDIS_SCHEMES, "peercore.transports.brokers.redis:RedisTransport"),
    "nats": "peercore.transports.brokers.nats:NatsTransport",
    "amqp": "peercore.transports.brokers.amqp:AmqpTransport",
    "amqps": "peercore.transports.brokers.amqp:AmqpTransport",
}
ENTRY_POINTS = "peercore.transports"

_MAX_LEARNED_LENGTH = 512
_CLOSE_TIMEOUT_S = 5.0

_listening: dict[Transports, asyncio.AbstractEventLoop] = {}
"""The listening nodes' transports. If a loop closes before its node stops, the next listener frees their ports."""


def is_native(address: str) -> bool:
    """Return whether the native node listens on and dials the address itself."""
    return scheme_of(address) in NATIVE


def _public(address: str) -> str:
    is_redis = scheme_of(address) in REDIS_SCHEMES
    return _without_options(public_form(with_escaped_options(address) if is_redis else address))


def _without_options(address: str) -> str:
    """Remove a Redis address's options. They name local files and can weaken TLS, so peers may not see or set them."""
    return re.sub(r"\?\w+=.*", "", address) if scheme_of(address) in REDIS_SCHEMES else address


class Transports:
    """The transports of one node, each loaded when its scheme is first used. Keeps the passwords of its addresses."""

    def __init__(self, host: Host) -> None:
        self._host = host
        self._loaded: dict[str, Transport] = {}
        self._given: dict[str, str] = {}  # public form -> as the application gave it

    def check(self, address: str) -> str:
        """Return the public form of an address from the application, by which it can be dialled from now on.

        Raises ValueError for a bad one, and whatever loading its transport raises.
        """
        public = _public(address)
        if not scheme_of(address):
            expected = "the scheme tcp://, or another such as quic://, ws:// or unix://"
            raise ValueError(f'"{public}" is not a node address: expected {expected}')
        if is_native(address):
            _core.Node.check_address(public)
            if public.lower() != address.lower():
                raise ValueError(f'"{public}" is not a node address: expected only a host and a port, without a user')
            return public
        try:
            self.load(public).check(address)
        except Exception as error:
            failure = without_password(error, address)
        else:
            if public != address or public not in self._given:  # a copy from `Node.addresses` has no password
                self._given[public] = address
            return public
        raise failure  # outside the handler, so that the original is not its context

    def may_learn(self, address: object) -> bool:
        """Return whether an address from the network may be dialled. Never loads a plug-in."""
        if not isinstance(address, str) or len(address) > _MAX_LEARNED_LENGTH or not address.isprintable():
            return False
        if public_form(address) != address:
            return False
        if is_native(address):
            return _core.Node.is_address(address)
        if scheme_of(address) not in BUILT_IN and scheme_of(address) not in self._loaded:
            return False
        try:
            transport = self.load(address)
            transport.check(address := _without_options(address))
            return transport.may_dial_learned(address)
        except Exception:
            return False

    def why_not_learned(self, address: str) -> str:
        """Return why `may_learn` rejects an address, for an error message."""
        try:
            if scheme_of(address) in BUILT_IN:
                self.load(address)
        except (ImportError, NotPorted) as error:
            return str(error)
        return "it is malformed, not safe to dial, or needs a plug-in on whose scheme this node does not listen"

    async def listen(self, address: str) -> str:
        """Listen on an address that is not native, and return the public form of the bound address."""
        self.check(address)
        await self.prepare_to_listen()
        return _public(await self._call(address, lambda transport: transport.listen(address)))

    async def prepare_to_listen(self) -> None:
        """Free the names and ports of nodes whose loop has closed."""
        for other, loop in _listening.copy().items():
            if loop.is_closed():
                await other.close()
        _listening[self] = asyncio.get_running_loop()

    def listen_on_quic_too(self, bound: list[str]) -> list[str]:
        """Listen on QUIC at the host and port of each TCP address, and return where. A failure is only logged."""
        added = []
        for address in ("quic" + each.removeprefix("tcp") for each in bound if scheme_of(each) == "tcp"):
            try:
                added.append(cast("QuicTransport", self.load(address)).listen_now(address))
            except ModuleNotFoundError, NotPorted:
                break  # the `quic` extra is not installed, or this build has no QUIC, which deserves no warning
            except OSError as error:
                logger.warning("This node continues without QUIC there: %s", error.strerror)
        return added

    async def dial(self, public: str, peer_id: str) -> Stream | socket.socket:
        """Open a stream to an address that is not native."""
        if public not in self._given and not self.may_learn(public):
            raise ValueError("this address was not given to this node, and its transport dials no others")
        address = self._given.get(public) or _without_options(public)
        return await self._call(address, lambda transport: transport.dial(address, peer_id))

    def stats(self) -> dict[str, int]:
        """Return the sum of the transports' counters."""
        counts: Counter[str] = Counter()
        for scheme, transport in self._loaded.items():
            try:
                counts.update(transport.stats())
            except Exception as error:
                logger.warning("The counters of %s:// failed with %s", scheme, type(error).__name__)
        return dict(counts)

    async def close(self) -> None:
        """Close all transports; a failure is logged."""
        loaded = self._loaded
        self._loaded = {}
        _listening.pop(self, None)
        if not loaded:
            return
        closing = (asyncio.wait_for(transport.close(), _CLOSE_TIMEOUT_S) for transport in loaded.values())
        for scheme, error in zip(loaded, await asyncio.gather(*closing, return_exceptions=True), strict=True):
            if error is not None:
                logger.warning("Closing %s:// failed with %s", scheme, type(error).__name__)

    async def _call[Result](self, address: str, operation: Callable[[Transport], Awaitable[Result]]) -> Result:
        """Run an operation on the address's transport with a timeout, and remove the password from its error."""
        timeout = self._host.connection_timeout
        try:
            return await asyncio.wait_for(operation(self.load(address)), timeout)
        except Exception as error:
            failure = without_password(error, address)
        if isinstance(failure, TimeoutError) and not str(failure):
            failure = TimeoutError(f"no response at {public_form(address)} (connection_timeout={timeout:g})")
        raise failure

    def load(self, address: str) -> Transport:
        """Return the transport of an address that is not native."""
        scheme = scheme_of(address)
        if scheme not in self._loaded:
            factory = pkgutil.resolve_name(BUILT_IN[scheme]) if scheme in BUILT_IN else _plug_in(address)
            self._loaded[scheme] = factory(self._host)
        return self._loaded[scheme]


def _plug_in(address: str) -> Callable[[Host], Transport]:
    installed = entry_points(group=ENTRY_POINTS)
    if scheme_of(address) not in installed.names:
        known = ", ".join(f"{scheme}://" for scheme in (*NATIVE, *BUILT_IN, *sorted(installed.names)))
        raise ValueError(
            f'"{public_form(address)}" is not a node address: expected the scheme {known}, or install a package that '
            f"adds {scheme_of(address)}:// to the entry points {ENTRY_POINTS}"
        )
    factory: Callable[[Host], Transport] = installed[scheme_of(address)].load()
    return factory
