"""Moves a relayed link to a direct connection by hole punching, modelled on libp2p's DCUtR.

A NAT lets packets in only after its own side has sent some out, so two nodes behind NATs must dial each other at the
same time. The callee sends an offer over the relayed link, and the caller responds with its own. Each offer has the
outside address at which the relay has seen a new local port. Both nodes then dial the other's address from that port,
which is a simultaneous TCP open. If both listen on QUIC, they also punch over UDP (`udp_punch.py`).
"""

from __future__ import annotations

import asyncio
import math
import socket
from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import AbstractContextManager, nullcontext, suppress
from itertools import starmap
from typing import TYPE_CHECKING, Any

from peercore.base import clock
from peercore.base.backoff import backoff_delay
from peercore.base.logs import get_logger
from peercore.base.url import scheme_of
from peercore.node.base_protocol import BaseProtocol, Protocols
from peercore.node.errors import NodeError
from peercore.node.nat.offers import Offer, read_offer, tcp_targets, udp_targets, write_offer
from peercore.node.nat.relay_client import IpPort, Observation, RelayClient, connect, shared_socket
from peercore.node.nat.udp_addresses import outward_endpoint
from peercore.node.nat.udp_punch import Probing, Side, at_new_port, own_side
from peercore.transports.host import Host

if TYPE_CHECKING:
    from peercore.transports.quic import Endpoint

logger = get_logger("peercore.node")

Request = Callable[[str, str, object, float], Awaitable[object]]
"""Sends an urgent request. The arguments are the peer id, the type, the payload and the timeout."""

OFFER = "peercore.punch"
_OPEN_TIMEOUT_S = 2.5
"""Long enough for the kernel to repeat a SYN that came too early."""
_SIGNAL_TIMEOUT_S = 5.0
_LOCAL_HEAD_START_S = 0.25
"""The delay between the dials to two targets. Without it, the nodes might choose different connections."""
_TCP_HEAD_START_S = 0.05  # delays the QUIC dial, since TCP is preferred if both work
_FIRST_PROBE_S = 0.3
"""How much longer than the round trip the caller waits for a probe, before it sends its own."""
_MAX_PUNCHING = 32
_MIN_INTERVAL_S = 0.5
"""The shortest time between two attempts with one peer. An attempt counts as running for so long after its end."""
_STABLE_S = 30.0  # a peer's backoff is reset if its link is still direct this long after the next attempt was due
_CALLED_PORT_PERIOD = 2
_CALLER_PORT_PERIOD = 3
"""Every Nth punch uses the listener's UDP port, which may be the only open one. The others use new ports.

The periods have no common factor, so every pairing comes up within six punches even if the two nodes' counts differ.
"""
_FAILURES = (OSError, ValueError, NodeError)


def retry_delay(attempts: int) -> float:
    """Return the seconds until the next attempt. The final delay is long enough for an unused link to close as idle."""
    return backoff_delay(attempts - 1, 1.0, 20.0) if attempts < 20 else 600.0


class HolePunch(BaseProtocol):
    """Every node responds to offers; one with a reservation also makes them, to peers that called through a relay.

    Attributes
    ----------
    stun_port_at
        Returns the UDP port at which a relay's host responds to STUN, or None.
    """

    def __init__(self, protocols: Protocols, host: Host, request: Request) -> None:
        super().__init__(protocols)
        self._host = host
        self._request = request
        self.stun_port_at: Callable[[str], int | None] = lambda relay: None
        self._makes_offers = False
        self._punching: set[str] = set()
        self._retries: dict[str, tuple[int, float]] = {}  # peer id -> attempts, and the time of the next
        self._punches: Counter[str] = Counter()  # by peer id, the attempts in which both made an offer
        self.claim(OFFER, self._on_offer)

    def on_start(self) -> None:
        """Forget the last run."""
        self._punching.clear()
        self._retries.clear()
        self._punches.clear()
        self._makes_offers = False

    def make_offers(self) -> None:
        """Poll for relayed links until the node stops, because `on_link` does not report a move to a relay."""
        if not self._makes_offers:
            self._makes_offers = True
            self.every(_MIN_INTERVAL_S, self._scan)

    def on_link(self, peer_id: str, up: bool) -> None:
        """Make the first offer at once."""
        if not up:
            self._forget(peer_id)
        elif self._makes_offers:
            self._offer_if_due(peer_id)

    def _scan(self) -> None:
        """Make the offers that are due, and reset the backoff of links that have stayed direct."""
        for peer_id, scheme in self._node_core().transports().items():
            if scheme == "relay":
                self._offer_if_due(peer_id)
            elif peer_id in self._retries and clock.monotonic() > self._retries[peer_id][1] + _STABLE_S:
                self._forget(peer_id)

    def _forget(self, peer_id: str) -> None:
        self._retries.pop(peer_id, None)
        self._punches.pop(peer_id, None)

    def _relay_of(self, peer_id: str, dialled: bool) -> str | None:
        """Return the relay of a link to a peer that punches holes, if it was opened in that direction."""
        found = self.relay_to_punch_through(peer_id)
        return found[0] if found is not None and found[1] == dialled and _is_by_tcp(found[0]) else None

    def _begin(self, peer_id: str) -> bool:
        """Reserve a slot for a punch. Return False if one with this peer is running, or too many are."""
        if peer_id in self._punching or len(self._punching) >= _MAX_PUNCHING:
            return False
        self._punching.add(peer_id)
        return True

    def _end(self, peer_id: str) -> None:
        if self.running:
            self.call_later(_MIN_INTERVAL_S, lambda: self._punching.discard(peer_id))

    def _is_relayed(self, peer_id: str) -> bool:
        return self.relay_to_punch_through(peer_id) is not None

    def _new_port_if_due(self, peer_id: str, period: int) -> AbstractContextManager[Endpoint | None]:
        return at_new_port(self, self._host) if self._punches[peer_id] % period else nullcontext()

    async def _own_side(self, relay: str, seen: Observation, endpoint: Endpoint | None) -> Side | None:
        """Return this node's side of the UDP punch, or None if it does not listen on QUIC."""
        if (endpoint := endpoint or outward_endpoint(self._host)) is None:
            return None
        port = self.stun_port_at(relay)
        return await own_side(self, self._host, endpoint, seen, IpPort(seen.relay.ip, port) if port else None)

    async def _try_all(self, peer_id: str, *attempts: Awaitable[None]) -> None:
        """Let each attempt finish, since TCP replaces QUIC. Raises the first failure if the link has not moved."""
        for outcome in await asyncio.gather(*attempts, return_exceptions=True):
            if outcome is not None and (not isinstance(outcome, _FAILURES) or self._is_relayed(peer_id)):
                raise outcome

    # -- the node that was called

    def _offer_if_due(self, peer_id: str) -> None:
        attempts, due = self._retries.get(peer_id, (0, 0.0))
        if clock.monotonic() >= due and (relay := self._relay_of(peer_id, dialled=False)) and self._begin(peer_id):
            self._retries[peer_id] = attempts + 1, clock.monotonic() + retry_delay(attempts + 1)
            self.spawn(self._offer(peer_id, relay))

    async def _offer(self, peer_id: str, address: str) -> None:
        """Run one attempt as the callee. `address` is the relay's."""
        try:
            with RelayClient() as relay:
                seen = await asyncio.wait_for(relay.observe(address), _SIGNAL_TIMEOUT_S)
                if seen.outside.ip.is_loopback:  # no peer dials a loopback address
                    if peer_id in self._retries:
                        self._retries[peer_id] = 0, math.inf
                    return
                new_port = self._new_port_if_due(peer_id, _CALLED_PORT_PERIOD)
                with _listener(relay, seen) as listener, new_port as endpoint:
                    own = await self._own_side(address, seen, endpoint)
                    offer = write_offer(seen, own.offer if own else None)
                    theirs = await self._request(peer_id, OFFER, offer, _SIGNAL_TIMEOUT_S)
                    if theirs is not None:
                        self._punches[peer_id] += 1
                        await self._punch_as_callee(peer_id, listener, seen, own, read_offer(theirs))
        except _FAILURES as error:
            _log_failure(peer_id, error)
        finally:
            self._end(peer_id)

    async def _punch_as_callee(
        self, peer_id: str, listener: socket.socket, seen: Observation, own: Side | None, theirs: Offer
    ) -> None:
        """Open a TCP connection and send UDP probes. It is the caller that then moves the link."""

        async def by_tcp() -> None:
            self._host.accept(await _open(listener, seen, theirs), "tcp")

        with _probing(own, theirs, seen) as probing:
            by_udp = [probing.probe(lambda: self._is_relayed(peer_id))] if probing else []
            await self._try_all(peer_id, by_tcp(), *by_udp)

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
        """Run one attempt as the caller. Set `response` to this node's offer once its sockets are ready."""
        try:
            theirs = read_offer(offer)
            with RelayClient() as relay, self._new_port_if_due(peer_id, _CALLER_PORT_PERIOD) as endpoint:
                seen = await asyncio.wait_for(relay.observe(address), _SIGNAL_TIMEOUT_S)
                own = await self._own_side(address, seen, endpoint) if theirs.udp else None
                if own is None:
                    _require_tcp_targets(theirs, seen)
                with _listener(relay, seen) as listener, _probing(own, theirs, seen) as probing:
                    if probing:
                        probing.open_own_nat()
                    response.set_result(write_offer(seen, own.offer if own else None))
                    self._punches[peer_id] += 1
                    await self._punch_as_caller(peer_id, listener, seen, probing, theirs)
            self._punches.pop(peer_id, None)
        except _FAILURES as error:
            _log_failure(peer_id, error)
        finally:
            self._end(peer_id)

    async def _punch_as_caller(
        self, peer_id: str, listener: socket.socket, seen: Observation, probing: Probing | None, theirs: Offer
    ) -> None:
        """Try TCP and UDP concurrently, and move the link to what works."""
        host = self._host
        moving = asyncio.Lock()  # only one transport at a time may move the link
        round_trip = theirs.round_trip + seen.round_trip

        async def by_tcp() -> None:
            await asyncio.sleep(round_trip / 2)  # until the peer has the response, and dials too
            with await _open(listener, seen, theirs) as direct:
                async with moving:
                    await host.connect(direct, "tcp", peer_id)

        async def by_udp(probing: Probing) -> None:
            if path := await probing.first_open(round_trip + _FIRST_PROBE_S, lambda: self._is_relayed(peer_id)):
                await asyncio.sleep(round_trip / 2 + _TCP_HEAD_START_S)
                async with moving:
                    if self._is_relayed(peer_id):
                        stream = await asyncio.wait_for(path.endpoint.dial(path.target), _SIGNAL_TIMEOUT_S)
                        await host.connect(stream, path.scheme, peer_id)

        await self._try_all(peer_id, *([by_udp(probing)] if probing else []), by_tcp())


def _is_by_tcp(relay: str) -> bool:
    """Return whether a relay is reached by TCP. Only then does it see the port from which this node would punch."""
    return scheme_of(relay) == "relay" and "///" not in relay


def _probing(own: Side | None, theirs: Offer, seen: Observation) -> AbstractContextManager[Probing | None]:
    if own is None or theirs.udp is None:
        return nullcontext()
    return Probing(own, udp_targets(theirs.udp, theirs, seen), theirs.udp.token)


def _require_tcp_targets(theirs: Offer, seen: Observation) -> list[IpPort]:
    if not (targets := tcp_targets(theirs, seen)):
        raise ValueError(f"its address {theirs.outside} is internal, or has a well-known port")
    return targets


def _listener(relay: RelayClient, seen: Observation) -> socket.socket:
    """Listen on the observed port: without a NAT in front of it, the peer's SYN may come first."""
    listener = shared_socket(relay.connection.family, seen.local)
    try:
        listener.listen(8)
    except OSError:
        listener.close()
        raise
    return listener


async def _open(listener: socket.socket, seen: Observation, theirs: Offer) -> socket.socket:
    """Return the first TCP connection with the peer, whoever made it. Raises TimeoutError or ValueError."""
    targets = _require_tcp_targets(theirs, seen)

    async def dial(index: int, target: IpPort) -> socket.socket:
        await asyncio.sleep(index * _LOCAL_HEAD_START_S)
        return await connect(listener.family, target.name, seen.local)

    async def accept() -> socket.socket:
        while True:
            accepted, source = await asyncio.get_running_loop().sock_accept(listener)
            if IpPort.of(source).ip in [each.ip for each in targets]:  # a symmetric NAT changes the port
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
    tasks = [asyncio.ensure_future(each) for each in (*starmap(dial, enumerate(targets)), accept())]
    for task in tasks:
        task.add_done_callback(on_done)
    try:
        return await asyncio.wait_for(first, _OPEN_TIMEOUT_S)
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.wait(tasks)


def _log_failure(peer_id: str, error: Exception) -> None:
    reason = str(error) or "no response"
    logger.debug("The link to %s stays on its relay: %s", peer_id, reason, extra={"peer_id": peer_id})
