"""Keeps members behind a NAT or firewall reachable through hubs (docs/advanced/nat.md, "Hubs").

Such a member cannot be dialled. It therefore holds a *reservation*, a standing connection over which a hub relays
incoming links, and advertises the hub's relay address as its own. Each member reserves at the two hubs with the lowest
round-trip time. The choice is sticky, because each change of address sends a new record to every member.

`Mesh` runs one `Hubs`. The relay itself is in `node/nat/`.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import TYPE_CHECKING

from peercore import _core
from peercore.base import randomness
from peercore.base.logs import get_logger
from peercore.base.race import first_success
from peercore.base.url import ascii_url, parse_url, scheme_of
from peercore.base.waiting import is_set_within
from peercore.members import Entry, Members
from peercore.node.nat.hole_punch import HolePunch
from peercore.node.nat.relay_client import RelayClient, check_address
from peercore.node.nat.reservation import Reservation, client_for
from peercore.node.nat.udp_addresses import serve_stun
from peercore.node.protocol import Protocol, Timer
from peercore.transports.addresses import is_loopback, public_form

if TYPE_CHECKING:
    from peercore.mesh.member_list import Member, MemberList
    from peercore.node.node import Node

logger = get_logger("peercore.mesh")

SECTION = "hub"
MEASURE_INTERVAL_S = 30.0
"""One hub is measured at a time, so the cost does not grow with their number."""
ABSENCE_S = 30.0
"""A lost reservation keeps its addresses for so long, since each change sends a new record to every member."""
_CHOSEN = 2  # how many hubs a member uses
_MAX_TRIED = 8  # how many of a hub's TCP addresses are tried, and how many of its WebSocket addresses
_HEAD_START_S = 0.25  # the delay before the next address is tried in parallel
_RESPONSE_TIMEOUT_S = 5.0
_FIRST_ATTEMPT_S = 3.0
_GREETING_JITTER_S = 0.2  # for each live member
# Another hub replaces a chosen one only if its round trip is 30 % and a further 5 ms shorter.
_STICKY_FACTOR = 0.7
_STICKY_MARGIN_S = 0.005


class Hubs(Protocol):
    """Makes a hub's node a relay and a STUN server. Any other member holds reservations at the two nearest hubs."""

    def __init__(self, node: Node, member_list: MemberList, is_hub: bool) -> None:
        super().__init__(node)
        self._members = Members.of(node)
        self._member_list = member_list
        self._is_hub = is_hub
        self._hubs: dict[str, Entry] = {}
        self._samples: dict[str, list[float]] = {}  # each hub's last two round trips; the stalest hub comes first
        self._ranking: list[str] = []  # all hubs, of which the first two are chosen
        self._reservations: dict[str, _HubReservation] = {}
        self._addresses: list[str] = []  # those that the reservations have added to the node's
        self._replaced = 0
        if is_hub:
            self._members.set_section(SECTION, True)
        for hole_punch in self.attached(HolePunch):
            hole_punch.stun_port_at = self._stun_port_at

    def nearest(self) -> list[str]:
        """Return the peer ids of up to two other living hubs."""
        return [peer_id for peer_id in self._ranking if self._hubs[peer_id].is_living][:_CHOSEN]

    def get_stats(self) -> dict[str, int]:
        """Return how many other hubs are `known`, `living` and hold `reservations` for us, or were `replaced`."""
        return {
            "known": len(self._hubs),
            "living": sum(hub.is_living for hub in list(self._hubs.values())),
            "reservations": sum(each.is_held for each in list(self._reservations.values())),
            "replaced": self._replaced,
        }

    async def first_attempts(self) -> None:
        """Wait briefly for new reservations at living hubs, so that the member's first tickets name them."""
        tried = [each.tried for peer_id, each in self._reservations.items() if peer_id in self.nearest()]
        await asyncio.gather(*(is_set_within(each, _FIRST_ATTEMPT_S) for each in tried))

    def on_start(self) -> None:
        """Follow the list of members."""
        if self._is_hub:
            self.serve_as_relay()
            serve_stun(self.node.transport_host)
            if not relay_addresses(self.node.addresses):
                logger.warning("This hub cannot relay, because it does not listen on a tcp://, ws:// or wss:// address")
        self._stop_watching = self._member_list.watch(self._on_member)
        for member in list(self._member_list.values()):
            self._on_member(member)
        self.every(MEASURE_INTERVAL_S, self._measure_stalest)

    def on_stop(self) -> None:
        """Give the reservations up."""
        self._stop_watching()
        self._ranking = []
        self._hubs = {}
        self._samples = {}
        self._reserve_at([])

    async def find_addresses(self, peer_id: str) -> list[str]:
        """On a hub, return the local address of its own relay for a member that has reserved here.

        The member advertises the hub's public address, which the hub itself may be unable to dial.
        """
        entry = self._members.get(peer_id) if self._is_hub else None
        if entry is None or set(entry.addresses).isdisjoint(relay_addresses(self._members.own.addresses)):
            return []
        return [kind[-1] for kind in _by_kind(relay_addresses(self.advertised_addresses()))[:1]]

    def _stun_port_at(self, relay: str) -> int | None:
        """Return the STUN port of the hub behind a relay address: its QUIC port on that host, or the relay's port."""
        where = parse_url(relay)
        for hub in self._hubs.values():
            if relay in relay_addresses(hub.addresses) and (ports := _quic_ports(hub.addresses)):
                return ports.get(where.host, where.port)
        return None

    def _on_member(self, member: Member) -> None:
        """Update the known hubs, and choose again if the member is or was one."""
        peer_id = member.peer_id
        entry = self._members.get(peer_id) if peer_id != self.node.peer_id else None
        if entry is not None and member.is_hub and peer_id in self._member_list:
            self._hubs[peer_id] = entry
        elif self._hubs.pop(peer_id, None) is None:
            return
        if member.status == "alive" and peer_id in self._reservations:
            self._reservations[peer_id].on_hub_alive()

        living = {each for each, hub in self._hubs.items() if hub.is_living}
        if peer_id not in living:
            self._samples.pop(peer_id, None)
        if len(living) > _CHOSEN:  # otherwise all are chosen, and measuring is pointless
            for each in living.difference(self._samples):
                self._samples[each] = []
                self.spawn(self._measure(each, times=2))
        self._choose()

    async def _measure_stalest(self) -> None:
        if len(self._samples) > _CHOSEN:
            await self._measure(next(iter(self._samples)))

    async def _measure(self, peer_id: str, times: int = 1) -> None:
        if (hub := self._hubs.get(peer_id)) is None:
            return
        round_trips = [(await first_to_respond(relay_addresses(hub.addresses)))[1] for _ in range(times)]
        if peer_id in self._samples:
            self._samples[peer_id] = (self._samples.pop(peer_id) + round_trips)[-2:]
            self._choose()

    def _choose(self) -> None:
        """Rank the hubs, and reserve at the best.

        An offline hub is kept while no live one can replace it, since it may be the only way back into the mesh.
        """
        before = self._ranking
        self._ranking = sorted(self._hubs, key=self._rank)
        self._replaced += len(set(before[:_CHOSEN]).difference(self._ranking[:_CHOSEN]))
        if not self._is_hub:
            self._reserve_at(self._ranking[:_CHOSEN])

    def _rank(self, peer_id: str) -> tuple[bool, float, bool, int]:
        """Return a hub's sort key. Lower is better."""
        samples = self._samples.get(peer_id)
        is_chosen = peer_id in self._ranking[:_CHOSEN]
        if is_chosen:
            round_trip = min(samples or [0.0]) * _STICKY_FACTOR - _STICKY_MARGIN_S
        else:
            round_trip = max(samples or [_RESPONSE_TIMEOUT_S])
        tie_breaker = int(peer_id, 16) ^ int(self.node.peer_id, 16)  # differs by member, which balances the load
        is_usable = self._hubs[peer_id].is_living or self._may_be_restarting(peer_id)
        return not is_usable, round_trip, not is_chosen, tie_breaker

    def _may_be_restarting(self, peer_id: str) -> bool:
        """Return whether a hub may only be restarting, while this member can still be called through another."""
        held = (self._hubs.get(each) for each, reservation in self._reservations.items() if reservation.is_held)
        is_recent = peer_id in self._reservations and bool(self._reservations[peer_id].addresses)
        return is_recent and any(hub and hub.is_living for hub in held)

    def _reserve_at(self, chosen: list[str]) -> None:
        """Hold reservations at exactly these hubs, and advertise their relay addresses."""
        for peer_id in set(self._reservations).difference(chosen):
            self._reservations.pop(peer_id).detach()
        for peer_id in chosen:
            if peer_id not in self._reservations:
                hub = self._hubs[peer_id]
                self._reservations[peer_id] = _HubReservation(self.node, hub, self._choose)
                self._reservations[peer_id].attach()

        # Two reservations share an address when a new hub has taken the place of an old one.
        before = self._addresses
        self._addresses = [address for each in self._reservations.values() for address in each.addresses]
        for address in set(before).difference(self._addresses):
            self.node.transport_host.remove_address(address)
        for address in self._addresses:
            self.node.transport_host.add_address(address)


class _HubReservation(Reservation):
    """A reservation at whichever of a hub's addresses works. `on_change` is called when its attributes have changed.

    Attributes
    ----------
    addresses
        Where the member can be called: the address in use, and the hub's first of each kind, which is its most public
        one. So a caller that has only the web reaches a member that came by TCP, and the other way round.
        They stay for `ABSENCE_S` after `is_held` has become False.
    """

    def __init__(self, node: Node, hub: Entry, on_change: Callable[[], None]) -> None:
        super().__init__(node._connector, "")
        self._members = Members.of(node)
        self.addresses: list[str] = []
        self.is_held = False
        self._hub = hub
        self._on_change = on_change
        self._expiry: Timer | None = None

    def on_stop(self) -> None:
        self.is_held = False  # so that the stop does not count as a loss
        super().on_stop()

    def on_hub_alive(self) -> None:
        """Try again at once, since callers that hear the same news will ask the hub for this member."""
        if self.running and not self.is_held:
            self._relay_is_back.set()

    async def _choose_address(self) -> None:
        addresses = relay_addresses(self._hub.addresses)
        found = addresses[0] if len(addresses) == 1 else (await first_to_respond(addresses))[0]
        if found and self.addresses and (last := self.addresses[-1]) != found and last in addresses:
            # The hub may have come back in the middle of that race, and another winner would change the record.
            found = (await first_to_respond(sorted([last, found], key=addresses.index)))[0]
        if not found:
            raise ConnectionError("none of its addresses responds")
        self._address = found

    async def _reserve(self, relay: RelayClient) -> None:
        # Under one name at all addresses, so that it replaces a reservation whose end the hub has not noticed.
        await relay.reserve(self._address, self._host.identity, name=self._hub.peer_id)

    def _set_held(self, held: bool) -> None:
        """Advertise the relay addresses when the reservation is made, and let them expire when it is lost."""
        was_held = self.is_held
        self.is_held = held
        if held:
            if self._expiry:
                self._expiry.cancel()
            kinds = _by_kind(relay_addresses(self._hub.addresses))
            self._greet_hub()
            self._set_addresses([*(kind[0] for kind in kinds), self._address])
            self._members.announce()
        elif was_held:
            self._expiry = self.call_later(ABSENCE_S, lambda: self._set_addresses([]))
            self._on_change()

    def _greet_hub(self) -> None:
        """Have the membership contact the hub.

        A member with neighbours waits a random time first, since one greeting tells all of them that the hub is back.
        """
        members = self._members
        delay = (
            randomness.source.uniform(0, _GREETING_JITTER_S * members.get_stats()["alive"]) if members.neighbours else 0
        )
        self.call_later(delay, lambda: members.suggest(self._hub.peer_id, self._hub.addresses))

    def _set_addresses(self, addresses: list[str]) -> None:
        self.addresses = addresses
        self._on_change()

    def _log_failure(self, reason: str) -> None:
        logger.info("No reservation at the hub %s; retrying: %s", self._hub.peer_id, reason)


def relay_addresses(addresses: Iterable[str]) -> list[str]:
    """Derive a hub's relay addresses from the untrusted addresses in its record, skipping invalid ones.

    TCP comes before WebSockets, since hole punching needs it. Loopback addresses come last.
    """
    by_tcp = []
    by_web = []
    for address in addresses:
        with suppress(ValueError):
            if not (url := parse_url(address)).host.encode("idna"):
                continue
            if url.scheme == "tcp":
                by_tcp.append((url.host, check_address("relay" + address[len("tcp") :])))
            elif url.scheme in ("ws", "wss") and public_form(address) == address:
                _core.WebSocketHandshake(ascii_url(address), bytes(16))  # which refuses what cannot be dialled
                by_web.append((url.host, f"relay+{address}"))
    found = sorted(by_tcp[:_MAX_TRIED] + by_web[:_MAX_TRIED], key=lambda each: is_loopback(each[0]))
    return [relay for _, relay in found]


def _by_kind(relays: list[str]) -> list[list[str]]:
    """Split relay addresses into a list for TCP and one for WebSockets, leaving out an empty list."""
    by_tcp = [each for each in relays if scheme_of(each) == "relay"]
    return [kind for kind in (by_tcp, [each for each in relays if each not in by_tcp]) if kind]


def _quic_ports(addresses: Iterable[str]) -> dict[str, int]:
    ports = {}
    for address in addresses:
        with suppress(ValueError):
            if scheme_of(address) == "quic":
                url = parse_url(address)
                ports[url.host] = url.port
    return ports


async def first_to_respond(addresses: list[str]) -> tuple[str, float]:
    """Return the address at which a relay responds first, and its round trip; else "" and infinity.

    Each address has a head start on the next.
    """

    async def ask(address: str) -> tuple[str, float] | None:
        with client_for(address) as relay, suppress(OSError):
            return address, await asyncio.wait_for(relay.round_trip(address), _RESPONSE_TIMEOUT_S)
        return None

    return await first_success(addresses, ask, _HEAD_START_S) or ("", math.inf)
