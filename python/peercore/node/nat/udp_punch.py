"""Finds a UDP path between two nodes behind NATs, over which `hole_punch.py` can then open a QUIC connection.

`own_side` collects this node's addresses for its offer. `Probing` sends small datagrams (probes) along every candidate
path. A probe carries the random token from the receiver's offer, and its arrival proves that the path is open.

The callee probes first. By then the caller has only opened its own NAT. It dials the address that a probe came from.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from typing import TYPE_CHECKING, NamedTuple

from peercore.base import clock, randomness
from peercore.base.waiting import is_set_within, poll_until
from peercore.node.nat.offers import TOKEN_BYTES, UdpOffer, UdpTargets
from peercore.node.nat.relay_client import IpPort, Observation
from peercore.node.nat.udp_addresses import StunAddress, TurnAddress, has_stun, outward_endpoint

if TYPE_CHECKING:
    from peercore.node.base_protocol import BaseProtocol
    from peercore.transports.host import Host
    from peercore.transports.quic import Address, Endpoint

PROBE_FOR_S = 4.0
TURN_AFTER_S = 1.0
"""The head start of the direct paths. They need one, because a link never leaves a TURN server that works."""
_PROBE_INTERVAL_S = 0.2
_STUN_TIMEOUT_S = 0.7  # for one retransmission
_UNUSED_CHECK_S = 5.0
_MAX_PATHS = 8
_PAST_OWN_NAT_HOPS = 2  # a TTL that takes a probe through this node's NAT, but not to the peer's
_PROBE = bytes.fromhex("0011 0000 2112a442")
"""A STUN binding indication, whose transaction id is the receiver's token."""


class Side(NamedTuple):
    """This node's part: its offer, its QUIC endpoint, and the one at a TURN server."""

    offer: UdpOffer
    endpoint: Endpoint
    relayed: Endpoint | None


class Path(NamedTuple):
    """From an endpoint to an address. `scheme` is "turn" if either is at a TURN server, else "quic"."""

    endpoint: Endpoint
    target: Address
    scheme: str


@contextmanager
def at_new_port(protocol: BaseProtocol, host: Host) -> Iterator[Endpoint | None]:
    """Yield a QUIC endpoint on a new port, or None. After the block, it closes once it has no connections.

    A dial that came too early, or a host's last address, can leave an entry in a NAT that blocks the way between two
    ports. The NAT may then map the port anew for all later peers, while STUN still sees the old mapping. Both would
    expire, but each further attempt from that port renews them.
    """
    if (usual := outward_endpoint(host)) is None:
        yield None
        return
    endpoint = usual.sibling("quic")
    try:
        endpoint.bind((usual.address[0], 0))
    except OSError:  # the attempt goes on from the usual port, and over TCP
        yield None
        return
    try:
        yield endpoint
    finally:
        if endpoint.connections and protocol.running:
            in_use = protocol.spawn(poll_until(lambda: not endpoint.connections, interval=_UNUSED_CHECK_S))
            in_use.add_done_callback(lambda _: endpoint.close())
        else:
            endpoint.close()


async def own_side(
    protocol: BaseProtocol, host: Host, endpoint: Endpoint, seen: Observation, hub: IpPort | None
) -> Side:
    """Collect this node's UDP addresses. `hub` is the STUN server to ask if none from `stun=` is responding."""
    ip, port = endpoint.address
    local = IpPort(seen.local.ip, port) if endpoint.is_wildcard else IpPort.of((ip.partition("%")[0], port))
    known = next((each for each in protocol.attached(StunAddress) if each.outside), None)
    outside = IpPort(seen.outside.ip, port)  # most NATs keep the port if they can
    if known and known.outside and endpoint is outward_endpoint(host):
        outside = known.outside
    if (server := known.server if known else hub) is not None and has_stun():
        from peercore.node.nat import stun

        with suppress(ConnectionError, TimeoutError):  # ask anew, since the host may just have moved
            outside = await asyncio.wait_for(stun.ask(endpoint, server), _STUN_TIMEOUT_S + seen.round_trip)
    token = randomness.token(TOKEN_BYTES)
    for turn in protocol.attached(TurnAddress):
        if turn.allocation is not None:
            turn.allocation.renew_now()  # if the server has lost the allocation, only this attempt fails
            return Side(UdpOffer(outside, local, turn.allocation.address, token), endpoint, turn.endpoint)
    return Side(UdpOffer(outside, local, None, token), endpoint, None)


class Probing:
    """Probes all paths between two nodes, and hears the peer's probes while the context lasts."""

    def __init__(self, own: Side, targets: UdpTargets, peer_token: bytes) -> None:
        self._own = own
        self._relayed = targets.turn and targets.turn.name  # the peer's address at its TURN server
        self._expected = _PROBE + own.offer.token
        self._probe = _PROBE + peer_token
        self._paths = [Path(own.endpoint, each.name, "quic") for each in targets.direct]
        if self._relayed:
            self._paths.append(Path(own.endpoint, self._relayed, "turn"))
        if own.relayed is not None:
            self._paths += [Path(own.relayed, each.name, "turn") for each in (targets.outside, targets.turn) if each]
        self._open: list[Path] = []  # the paths on which a probe has arrived
        self._heard = asyncio.Event()
        self._undo = ExitStack()

    def open_own_nat(self) -> None:
        """Create mappings in this node's NAT, with probes whose TTL expires before they reach the peer's NAT.

        A probe that arrived there before the peer had sent anything could leave an entry that forces the peer onto
        another outside port.
        """
        for path in self._paths:
            if path.scheme == "quic":
                path.endpoint.send(self._probe, path.target, hops=_PAST_OWN_NAT_HOPS)

    async def first_open(self, listen_for_s: float, is_needed: Callable[[], bool]) -> Path | None:
        """Return the path of the peer's first probe, if one comes. This side begins to probe after `listen_for_s`."""
        if not await is_set_within(self._heard, listen_for_s):
            await self.probe(lambda: is_needed() and not self._open)
        return self._open[0] if self._open else None

    async def probe(self, is_needed: Callable[[], bool]) -> None:
        """Probe for a few seconds, while that is needed."""
        begun = clock.monotonic()
        while self._paths and is_needed() and (elapsed := clock.monotonic() - begun) < PROBE_FOR_S:
            for path in self._paths:
                if path.scheme == "quic" or elapsed >= TURN_AFTER_S:
                    path.endpoint.send(self._probe, path.target)
            self._heard.clear()
            await is_set_within(self._heard, _PROBE_INTERVAL_S)

    def _on_datagram(self, endpoint: Endpoint, data: bytes, source: Address) -> bool:
        """Record the path on which a probe has arrived. Return whether the datagram was the peer's probe."""
        if data != self._expected:
            return False
        # A symmetric NAT changes the port. The IP address must be one that was vetted.
        near = [each for each in self._paths if each.endpoint is endpoint and each.target[0] == source[0]]
        if near and len(self._open) < _MAX_PATHS:
            path = next((each for each in near if each.target == source), near[0]._replace(target=source))
            if path not in self._paths:
                self._paths.append(path)
            if path not in self._open:
                self._open.append(path)
                self._heard.set()
        return True

    def __enter__(self) -> Probing:
        for endpoint in filter(None, (self._own.endpoint, self._own.relayed)):
            endpoint.add_handler(handler := partial(self._on_datagram, endpoint))
            self._undo.callback(endpoint.remove_handler, handler)
        if self._relayed:
            self._own.endpoint.scheme_of_source[self._relayed] = "turn"
            self._undo.callback(self._own.endpoint.scheme_of_source.pop, self._relayed, None)
        return self

    def __exit__(self, *exception: object) -> None:
        self._undo.close()
