"""`Dht`, the asyncio interface to the native DHT node.

The native node runs on its own thread, so it responds even while Python is busy. `_call` submits an operation under a
ticket number, and `_on_outcomes` resolves its future. This module also resolves the seeds' host names, repeats that in
the background, and warns about seeds that do not work.
"""

from __future__ import annotations

import asyncio
import hashlib
import itertools
import socket
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Any

from peercore import _core
from peercore.base import life_cycle
from peercore.base.backoff import backoff_delay
from peercore.base.clock_offset import check_clock_offset
from peercore.base.fork import reset_after_fork
from peercore.base.logs import get_logger
from peercore.base.monitored import monitored
from peercore.base.task_group import TaskGroup
from peercore.dht.addresses import Address, bind, read_address, resolve

logger = get_logger("peercore.dht")

Value = int | float | bool | str | bytes
_Outcome = tuple[bool, Any]  # success, and the value

MAX_VALUE_BYTES = 8137
"""The maximum size of a str or bytes value. The native node enforces it."""

_JOINED = 0
"""The reserved ticket with which the native node reports a join through a new seed."""
_CLOCK_OFFSET = 2**64 - 1
"""The reserved ticket with which it reports how far another node's clock is ahead."""
_NAME_WAIT_S = 3.0
"""How long `start` waits for names, which are still looked up afterwards."""
_FIRST_NAME_RETRY_S = 2.0
_NAME_INTERVAL_S = 30.0
_SEED_CHECK_S = 2.0
"""The delay before silent seeds are looked for. Live seeds have responded by then."""
_LOOPBACK_FOR = {"0.0.0.0": "127.0.0.1", "::": "::1"}


@monitored
class Dht:
    """A node of a Kademlia network. Use it with ``async with``, or call `start` and `stop`.

    A started node belongs to its event loop. It serves other nodes from a native thread, so it responds even while that
    loop is busy. The methods that use the network raise RuntimeError while the node is not running.

    Parameters
    ----------
    listen
        The address to listen on, as ``udp://host:port``. Port 0 means any free port. ``udp://[::]:port`` serves both
        IPv4 and IPv6.
    bootstrap
        The seeds, which are the addresses of other DHT nodes. The node retries in the background those that do not
        respond.
    network_key
        32 secret bytes. The node then encrypts its datagrams, and talks only with nodes that have the same key.

    Raises
    ------
    TypeError, ValueError
        An address or the key is malformed.
    """

    def __init__(
        self,
        listen: str = "udp://0.0.0.0:8468",
        bootstrap: str | Iterable[str] | None = None,
        *,
        network_key: bytes | None = None,
    ) -> None:
        if network_key is not None and (not isinstance(network_key, bytes) or len(network_key) != 32):
            raise ValueError("network_key must be 32 bytes, such as secrets.token_bytes(32)")
        self._listen = self._address = read_address("listen", listen, any_port=True)
        seeds = [bootstrap] if isinstance(bootstrap, str) else bootstrap or ()
        self._seeds = list(dict.fromkeys(read_address("a seed in bootstrap", seed) for seed in seeds))
        self._network_key = network_key
        self._core: _core.Dht | None = None
        self._loop: asyncio.AbstractEventLoop | None = None
        self._tickets = itertools.count(_JOINED + 1)
        self._pending: dict[int, asyncio.Future[_Outcome]] = {}
        self._tasks = TaskGroup()
        self._ipv4 = self._ipv6 = False
        self._joins = 0
        reset_after_fork(self, Dht._forget_loop)

    @property
    def address(self) -> str:
        """The ``udp://`` address on which the node listens. After the start, the address has the real port."""
        return str(self._address)

    @property
    def running(self) -> bool:
        """Whether the node has started, and has not been stopped."""
        return self._core is not None

    @property
    def joins(self) -> int:
        """How often the node has joined the network through a seed that had not responded before."""
        return self._joins

    async def start(self) -> None:
        """Listen, and join the network through the first seed that responds.

        If no seed responds, the node logs a warning, runs alone, and keeps retrying the seeds.

        Raises
        ------
        OSError
            The address is in use, or does not belong to this host.
        RuntimeError
            The node is already running.
        """
        address = (await resolve(self._listen))[0]
        if self._core is not None:
            raise RuntimeError("this Dht is running already")
        with bind(address) as bound:
            self._address = Address(*bound.getsockname()[:2])
            self._ipv6 = bound.family == socket.AF_INET6
            self._ipv4 = not self._ipv6 or self._address.host == "::"
            self._core = _core.Dht(bound.fileno(), self._ipv4, self._ipv6, self._network_key)
        self._loop = asyncio.get_running_loop()
        self._loop.add_reader(self._core.fileno(), self._on_outcomes, self._core)
        try:
            if self._seeds and not await self._join_any():
                seeds = ", ".join(map(str, self._seeds[:5]))
                logger.warning("No DHT seed has answered (%s): continuing without peers, and retrying them", seeds)
            elif len(self._seeds) > 1:
                self._tasks.spawn(self._log_silent_seeds())
        except BaseException:
            await self.stop()
            raise

    async def stop(self) -> None:
        """Close the socket, and drop the values that this node holds. Pending calls raise RuntimeError."""
        core = self._core
        self._core = None
        if core is None or self._loop is None:
            return
        self._loop.remove_reader(core.fileno())  # does nothing on a closed loop
        core.close()
        if self._loop.is_closed():
            return
        tasks = self._tasks.cancel()
        for waiter in self._pending.values():
            if not waiter.done():
                waiter.set_exception(RuntimeError("the Dht was stopped during this call"))
        if tasks:
            await asyncio.wait(tasks)

    __aenter__ = life_cycle.enter
    __aexit__ = life_cycle.leave

    async def set(self, key: object, value: Value) -> bool:
        """Store a value on the 20 nodes that are closest to its key. Any node of the network may read and replace it.

        Parameters
        ----------
        key
            The key as bytes. For any other object, the key is ``str(key)``.
        value
            An int that fits in 64 bits, a float, a bool, or a str or bytes of up to 8,137 bytes.

        Returns
        -------
        bool
            Whether another node has stored the value. A node that is alone keeps the value for the nodes that join
            later.

        Raises
        ------
        TypeError, ValueError
            The value has another type, or is too large.
        """
        if not isinstance(value, Value):
            raise TypeError(f"a DHT value must be an int, float, bool, str or bytes, not {type(value).__name__}")
        if isinstance(value, int) and not -(2**63) <= value < 2**64:
            raise ValueError(f"an int in the DHT must fit in 64 bits, got one of {value.bit_length()}; store its str")
        return (await self._call(_core.Dht.set, _digest(key), value))[0]

    async def get(self, key: object) -> Value | None:
        """Return the value for a key, or None if none of the nodes that respond has a value for it."""
        value: Value | None = (await self._call(_core.Dht.get, _digest(key), None))[1]
        return value

    async def join(self, seeds: Iterable[Address]) -> bool:
        """Add further seeds, and return whether the node has joined the network through one of them.

        Each seed is a ``peercore.dht.addresses.Address`` whose host is an IP address. Host names are not resolved.
        """
        usable = [(_LOOPBACK_FOR.get(seed.host, seed.host), seed.port) for seed in seeds if not self._obstacle(seed)]
        return (await self._call(_core.Dht.join, usable))[0]

    async def get_signed(self, digest: bytes) -> bytes | None:
        """Return the newest valid entries that the network has under a key, or None if it has none.

        `Discovery` reads its records and provider pages with this method. docs/internals/formats/dht.md describes both
        formats, and how `digest` is derived.
        """
        value: bytes | None = (await self._call(_core.Dht.collect, digest, None))[1]
        return value

    async def set_signed(self, digest: bytes, value: bytes) -> bytes | None:
        """Merge signed entries with those that the network has under a key, store the result there, and return it.

        `Discovery` writes its records and provider pages with this method. The result is None if this node has refused
        the value, or if all other nodes that responded have refused it.
        """
        merged: bytes | None = (await self._call(_core.Dht.publish, digest, value))[1]
        return merged

    def get_stats(self) -> dict[str, int]:
        """Return the current numbers of contacts and stored values, and the node's counters.

        Raises
        ------
        RuntimeError
            The node is not running.
        """
        return self._started().stats()

    def __repr__(self) -> str:
        return f"<Dht {self.address}{'' if self._core else ', stopped'}>"

    def _forget_loop(self) -> None:
        """Detach a forked child from the loop.

        They share an epoll set, so removing the reader would hang the parent.
        """
        self._loop = None

    def _started(self) -> _core.Dht:
        if self._core is None:
            raise RuntimeError("this Dht is not running: use it inside `async with`")
        return self._core

    async def _call(self, method: Callable[..., None], *arguments: object) -> _Outcome:
        core = self._started()
        loop = asyncio.get_running_loop()
        ticket = next(self._tickets)
        if loop is not self._loop:
            raise RuntimeError("this Dht belongs to the event loop, and the process, that started it")
        method(core, ticket, *arguments)
        waiter = self._pending[ticket] = loop.create_future()
        try:
            outcome: _Outcome = await waiter
            return outcome
        finally:
            del self._pending[ticket]

    def _on_outcomes(self, core: _core.Dht) -> None:
        for ticket, ok, value in core.take():
            self._joins += ticket == _JOINED
            if ticket == _CLOCK_OFFSET:
                host, port, offset = value
                check_clock_offset(f"the DHT node {Address(host, port)}", offset)
            if (waiter := self._pending.get(ticket)) is not None and not waiter.done():
                waiter.set_result((ok, value))

    def _obstacle(self, seed: Address) -> str:
        """Return why a numeric address cannot be a seed of this node, or an empty string."""
        if seed.is_group:
            return "it is a multicast or broadcast address"
        if not (self._ipv6 if ":" in seed.host else self._ipv4):
            return f"{self.address} cannot reach it: listen on udp://[::] for IPv4 and IPv6"
        return ""

    async def _join_any(self) -> bool:
        """Try all seeds concurrently, and return whether one responded. Unfinished attempts keep running."""
        for seed in self._seeds:
            if seed.is_numeric and (obstacle := self._obstacle(seed)):
                logger.warning("The DHT seed %s is skipped, because %s", seed, obstacle)
        names = [seed for seed in self._seeds if not seed.is_numeric]
        numeric = self._tasks.spawn(self.join([seed for seed in self._seeds if seed.is_numeric]))
        attempts = {numeric, *(self._tasks.spawn(self._join_by_name(name)) for name in names)}
        joined = False
        while attempts:
            timeout = None if numeric in attempts else _NAME_WAIT_S
            done, attempts = await asyncio.wait(attempts, timeout=timeout, return_when=asyncio.FIRST_COMPLETED)
            has_contacts = self.get_stats()["contacts"] > 0  # not if the seed that answered was this node
            joined = joined or any(attempt.result() for attempt in done)
            if not done or (joined and has_contacts):
                break
        return joined

    async def _log_silent_seeds(self) -> None:
        """A join succeeds through any seed, so only joining through one at a time shows which are silent."""
        await asyncio.sleep(_SEED_CHECK_S)
        if self._joins == len(self._seeds):
            return
        for seed in self._seeds:
            with suppress(OSError):  # a name that does not resolve has been logged
                others = [each for each in await resolve(seed) if not self._obstacle(each)]
                if others and not any(map(self._is_own, others)) and not await self.join(others):
                    logger.warning("The DHT seed %s does not respond; retrying", seed)

    def _is_own(self, seed: Address) -> bool:
        """Whether a seed is this node itself, which is common when all nodes share one list of seeds."""
        if self._address.host in _LOOPBACK_FOR and seed.port == self._address.port:
            with suppress(OSError), bind(Address(seed.host, 0)):  # only this host's addresses can be bound
                return True
        return seed == self._address

    async def _join_by_name(self, name: Address, look_ups: int = 0, known: list[Address] | None = None) -> bool:
        """Join, and arrange the next look-up: the name may not exist yet, or move to another host."""
        if look_ups:
            await asyncio.sleep(backoff_delay(look_ups - 1, _FIRST_NAME_RETRY_S, _NAME_INTERVAL_S))
        try:
            found = await resolve(name)
            problem = self._obstacle(found[0]) if all(map(self._obstacle, found)) else ""
        except OSError as error:
            found = []
            problem = str(error)
        if problem and found != known:
            logger.warning("The DHT seed %s is skipped for now: %s", name, problem)
        self._tasks.spawn(self._join_by_name(name, look_ups + 1, found))
        new = [address for address in found if address not in (known or ())]
        return bool(new) and await self.join(new)


def _digest(key: object) -> bytes:
    return hashlib.sha1(key if isinstance(key, bytes) else str(key).encode(), usedforsecurity=False).digest()
