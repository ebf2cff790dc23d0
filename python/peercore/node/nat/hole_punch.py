"""Moving a relayed link to a direct connection by a simultaneous TCP open, after libp2p's DCUtR.

The node that was called through its reservation makes an offer over the link, and the caller responds with its own.
Each offer is the address at which the relay has seen a new local port; both nodes then dial the other's from that port.
"""

from __future__ import annotations

import asyncio
import ipaddress
import math
import socket
import time
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from peercore.base.backoff import backoff_delay
from peercore.base.logs import get_logger
from peercore.base.waiting import wait_for
from peercore.node.errors import NodeError
from peercore.node.nat.relay_client import IpPort, Observation, RelayClient, connect, shared_socket
from peercore.node.protocol import Protocol

if TYPE_CHECKING:
    from peercore.node.node import Node

logger = get_logger("peercore.node")

OFFER = "peercore.punch"
_OPEN_TIMEOUT_S = 2.5
"""Long enough for the kernel to repeat a SYN that came too early."""
_SIGNAL_TIMEOUT_S = 5.0
_MAX_ROUND_TRIP_S = 1.0
_MAX_PUNCHING = 32
_MIN_INTERVAL_S = 0.5
"""Between two attempts with one peer, and for which an attempt counts after its end."""
_STABLE_S = 30.0
_FIRST_UNPRIVILEGED_PORT = 1024
_PRIVATE = [
    ipaddress.ip_network(each)
    for each in ("10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "100.64.0.0/10", "fc00::/7")
]
_FAILURES = (OSError, ValueError, NodeError, asyncio.TimeoutError)


def may_dial(target: IpPort, seen: Observation) -> bool:
    """Return whether to dial an address that a peer has named, and that a relay may have made up.

    Never this host or a well-known port; this host's own network, or a private one, only if the relay is in one too.
    """
    ip, local = target.ip, seen.local.ip
    if ip.version != local.version or ip == local or target.port < _FIRST_UNPRIVILEGED_PORT:
        return False
    if ip.is_loopback or ip.is_link_local or ip.is_multicast or ip.is_reserved or ip.packed[0] == 0:
        return False
    own = ipaddress.ip_network((local, 24 if ip.version == 4 else 64), strict=False)
    return all(
        any(seen.relay.ip in each for each in networks) or not any(ip in each for each in networks)
        for networks in ([own], _PRIVATE)
    )


def retry_delay(attempts: int) -> float:
    """Return the seconds between a number of attempts and the next. In the end they let an unused link close."""
    return backoff_delay(attempts - 1, 1.0, 20.0) if attempts < 20 else 600.0


class HolePunch(Protocol):
    """Every node responds to offers; one with a reservation also makes them, to peers that called through a relay."""

    def __init__(self, node: Node) -> None:
        super().__init__(node)
        self._makes_offers = False
        self._punching: set[str] = set()
        self._retries: dict[str, tuple[int, float]] = {}  # peer id -> attempts, and the time of the next
        self.claim(OFFER, self._on_offer)

    def on_start(self) -> None:
        """Forget the last run."""
        self._punching.clear()
        self._retries.clear()
        self._makes_offers = False

    def make_offers(self) -> None:
        """Look for relayed links now and then until the node stops, since a link that moves is not reported."""
        if not self._makes_offers:
            self._makes_offers = True
            self.every(_MIN_INTERVAL_S, self._scan)

    def on_link(self, peer_id: str, up: bool) -> None:
        """Make the first offer at once."""
        if not up:
            self._retries.pop(peer_id, None)
        elif self._makes_offers:
            self._offer_if_due(peer_id)

    def _scan(self) -> None:
        for peer_id, scheme in self.node.transports.items():
            if scheme == "relay":
                self._offer_if_due(peer_id)
            elif peer_id in self._retries and time.monotonic() > self._retries[peer_id][1] + _STABLE_S:
                del self._retries[peer_id]

    def _relay_of(self, peer_id: str, dialled: bool) -> str | None:
        """Return the relay of a link to a peer that punches holes, if it was opened in that direction."""
        found = self.relay_to_punch_through(peer_id)
        return found[0] if found is not None and found[1] == dialled and "///" not in found[0] else None

    def _begin(self, peer_id: str) -> bool:
        if peer_id in self._punching or len(self._punching) >= _MAX_PUNCHING:
            return False
        self._punching.add(peer_id)
        return True

    def _end(self, peer_id: str) -> None:
        if self.running:
            self.call_later(_MIN_INTERVAL_S, lambda: self._punching.discard(peer_id))

    # -- the node that was called

    def _offer_if_due(self, peer_id: str) -> None:
        attempts, due = self._retries.get(peer_id, (0, 0.0))
        if time.monotonic() >= due and (relay := self._relay_of(peer_id, dialled=False)) and self._begin(peer_id):
            self._retries[peer_id] = attempts + 1, time.monotonic() + retry_delay(attempts + 1)
            self.spawn(self._offer(peer_id, relay))

    async def _offer(self, peer_id: str, address: str) -> None:
        try:
            with RelayClient() as relay:
                seen = await wait_for(relay.observe(address), _SIGNAL_TIMEOUT_S)
                if seen.outside.ip.is_loopback:  # which no peer dials
                    if peer_id in self._retries:
                        self._retries[peer_id] = 0, math.inf
                    return
                with _listener(relay, seen) as listener:
                    offer = {"address": str(seen.outside), "round_trip": seen.round_trip}
                    theirs = await self.node.request(
                        peer_id, OFFER, offer, timeout=_SIGNAL_TIMEOUT_S, priority="urgent"
                    )
                    if theirs is not None:
                        target = _vetted(read_offer(theirs)[0], seen)
                        self.node.transport_host.accept(await _open(listener, seen.local, target), "tcp")
        except _FAILURES as error:
            _log_failure(peer_id, error)
        finally:
            self._end(peer_id)

    # -- the caller

    async def _on_offer(self, message: Any) -> dict[str, Any] | None:
        """Return this node's offer, or None to decline."""
        if not (relay := self._relay_of(message.sender, dialled=True)) or not self._begin(message.sender):
            return None
        response: asyncio.Future[dict[str, Any] | None] = asyncio.get_running_loop().create_future()
        task = self.spawn(self._respond(message.sender, relay, message.payload, response))
        task.add_done_callback(lambda _: None if response.done() else response.set_result(None))
        return await asyncio.shield(response)

    async def _respond(
        self, peer_id: str, address: str, offer: object, response: asyncio.Future[dict[str, Any] | None]
    ) -> None:
        try:
            target, round_trip = read_offer(offer)
            with RelayClient() as relay:
                seen = await wait_for(relay.observe(address), _SIGNAL_TIMEOUT_S)
                _vetted(target, seen)
                with _listener(relay, seen) as listener:
                    response.set_result({"address": str(seen.outside), "round_trip": seen.round_trip})
                    await asyncio.sleep((round_trip + seen.round_trip) / 2)  # until the peer has it, and dials too
                    direct = await _open(listener, seen.local, target)
            await self.node.transport_host.connect(direct, "tcp", peer_id)
        except _FAILURES as error:
            _log_failure(peer_id, error)
        finally:
            self._end(peer_id)


def read_offer(offer: object) -> tuple[IpPort, float]:
    """Return a peer's outside address and its round trip to the relay. Raises ValueError."""
    if (
        not isinstance(offer, dict)
        or not isinstance(seconds := offer.get("round_trip"), int | float)
        or not seconds >= 0
    ):
        raise ValueError("expected an offer with an address and a round trip")
    return IpPort.parse(offer.get("address")), min(seconds, _MAX_ROUND_TRIP_S)


def _vetted(target: IpPort, seen: Observation) -> IpPort:
    if not may_dial(target, seen):
        raise ValueError(f"its address {target} is internal, or has a well-known port")
    return target


def _listener(relay: RelayClient, seen: Observation) -> socket.socket:
    """Listen on the observed port: without a NAT in front of it, the peer's SYN may come first."""
    listener = shared_socket(relay.connection.family, seen.local)
    try:
        listener.listen(8)
    except OSError:
        listener.close()
        raise
    return listener


async def _open(listener: socket.socket, local: IpPort, target: IpPort) -> socket.socket:
    """Return the first connection with the target, whoever made it. Raises TimeoutError."""

    async def accept() -> socket.socket:
        while True:
            accepted, source = await asyncio.get_running_loop().sock_accept(listener)
            if IpPort.of(source).ip == target.ip:  # a symmetric NAT changes the port
                return accepted
            accepted.close()

    def on_done(task: asyncio.Future[socket.socket]) -> None:
        with suppress(OSError, asyncio.CancelledError):
            made = task.result()
            if first.done():
                made.close()
            else:
                first.set_result(made)

    first: asyncio.Future[socket.socket] = asyncio.get_running_loop().create_future()
    tasks = [asyncio.ensure_future(each) for each in (connect(listener.family, target.name, local), accept())]
    for task in tasks:
        task.add_done_callback(on_done)
    try:
        return await wait_for(first, _OPEN_TIMEOUT_S)
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.wait(tasks)


def _log_failure(peer_id: str, error: Exception) -> None:
    reason = str(error) or "no response"
    logger.debug("The link to %s stays on its relay: %s", peer_id, reason, extra={"peer_id": peer_id})
