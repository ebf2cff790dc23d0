"""Encodes and validates the offers that `hole_punch.py` exchanges, and selects the addresses to dial.

An offer is untrusted: a peer could use it to make this node connect to internal services. `tcp_targets` and
`udp_targets` filter such addresses out. Throughout, `theirs` is the peer's offer, and `seen` is the relay's observation
of this node.
"""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Iterable
from typing import Any, NamedTuple

from peercore.node.nat.relay_client import IpPort, Observation

TOKEN_BYTES = 12
_MAX_ROUND_TRIP_S = 1.0  # caps the peer's value, which decides how long this node waits
_FIRST_UNPRIVILEGED_PORT = 1024
_PRIVATE = [
    ipaddress.ip_network(each)
    for each in ("10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "100.64.0.0/10", "fc00::/7")
]


class UdpOffer(NamedTuple):
    """The addresses of a node's QUIC socket, its address at a TURN server, and what probes to it must carry."""

    outside: IpPort
    local: IpPort
    turn: IpPort | None
    token: bytes


class Offer(NamedTuple):
    """A TCP port's outside and local address, and the round trip to the relay."""

    outside: IpPort
    round_trip: float
    local: IpPort | None = None
    udp: UdpOffer | None = None


class UdpTargets(NamedTuple):
    """Those addresses of a `UdpOffer` that may be probed. `direct` has the local and the outside one."""

    direct: list[IpPort]
    outside: IpPort | None
    turn: IpPort | None


def write_offer(seen: Observation, udp: UdpOffer | None) -> dict[str, Any]:
    """Return the payload of an offer."""
    offer: dict[str, Any] = {"address": str(seen.outside), "round_trip": seen.round_trip, "local": str(seen.local)}
    if udp is not None:
        offer["udp"] = {"address": str(udp.outside), "local": str(udp.local), "token": udp.token.hex()}
        offer["udp"] |= {"turn": str(udp.turn)} if udp.turn else {}
    return offer


def read_offer(offer: object) -> Offer:
    """Return a peer's offer. Raises ValueError."""
    if (
        not isinstance(offer, dict)
        or not isinstance(seconds := offer.get("round_trip"), int | float)
        or not seconds >= 0  # also rejects NaN
    ):
        raise ValueError("expected an offer with an address and a round trip")
    udp = _read_udp(offer["udp"]) if "udp" in offer else None
    return Offer(IpPort.parse(offer.get("address")), min(seconds, _MAX_ROUND_TRIP_S), _optional(offer, "local"), udp)


def _read_udp(udp: object) -> UdpOffer:
    token = udp.get("token") if isinstance(udp, dict) else None
    if not (isinstance(udp, dict) and isinstance(token, str) and re.fullmatch("[0-9a-f]{2}" * TOKEN_BYTES, token)):
        raise ValueError(f"expected an offer for UDP with a token of {TOKEN_BYTES} bytes in hex")
    outside = IpPort.parse(udp.get("address"))
    local = IpPort.parse(udp.get("local"))
    return UdpOffer(outside, local, _optional(udp, "turn"), bytes.fromhex(token))


def _optional(fields: dict[str, Any], name: str) -> IpPort | None:
    return IpPort.parse(fields[name]) if name in fields else None


def tcp_targets(theirs: Offer, seen: Observation) -> list[IpPort]:
    """Return where to dial the peer by TCP, the nearest first."""
    targets = _local_target(theirs.local, theirs, seen), _outside_target(theirs.outside, seen)
    return [each for each in _distinct(targets) if each.ip.version == seen.local.ip.version and each != seen.local]


def udp_targets(udp: UdpOffer, theirs: Offer, seen: Observation) -> UdpTargets:
    """Return where to probe the peer."""
    outside = _outside_target(udp.outside, seen)
    direct = _distinct((_local_target(udp.local, theirs, seen), outside))
    return UdpTargets(direct, outside, _outside_target(udp.turn, seen))


def may_dial(target: IpPort, seen: Observation) -> bool:
    """Return whether it is safe to dial an outside address that came from a peer or a relay.

    This host and well-known ports are never dialled. An address in this host's subnet is dialled only if the relay is
    in that subnet too, and a private address only if the relay's address is private too.
    """
    ip = target.ip
    local = seen.local.ip
    if ip == local or not _is_ordinary(target):
        return False
    own = ipaddress.ip_network((local, 24 if local.version == 4 else 64), strict=False)
    return all(
        any(seen.relay.ip in each for each in networks) or not any(ip in each for each in networks)
        for networks in ([own], _PRIVATE)
    )


def _outside_target(target: IpPort | None, seen: Observation) -> IpPort | None:
    return target if target and may_dial(target, seen) else None


def _local_target(target: IpPort | None, theirs: Offer, seen: Observation) -> IpPort | None:
    """Return the peer's local address if both nodes are behind the same NAT, that is, share an outside IP address."""
    return target if target and theirs.outside.ip == seen.outside.ip and _is_ordinary(target) else None


def _distinct(targets: Iterable[IpPort | None]) -> list[IpPort]:
    return list(dict.fromkeys(filter(None, targets)))


def _is_ordinary(target: IpPort) -> bool:
    """Return whether the target is a routable unicast address with an unprivileged port."""
    ip = target.ip
    is_special = ip.is_loopback or ip.is_link_local or ip.is_multicast or ip.is_reserved or ip.packed[0] == 0
    return not is_special and target.port >= _FIRST_UNPRIVILEGED_PORT
