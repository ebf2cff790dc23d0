"""Opens and releases links for the membership, and detects crashed neighbours quickly.

The node's links are shared with other protocols, so the membership releases only those that it has opened itself.

When a neighbour's link breaks, either the process or the network has failed. `Links` redials the neighbour a few times.
If all its addresses refuse the connection, the process has probably ended, and the decider need not wait for a timeout.
The driver calls `tick` and the `on_` methods.
"""

from __future__ import annotations

import asyncio
import ipaddress
from collections.abc import Iterable
from contextlib import suppress

from peercore.base import routes
from peercore.base.logs import get_logger
from peercore.base.url import parse_url, scheme_of
from peercore.members.records import Entry, Record
from peercore.members.view import View
from peercore.node.errors import NodeError
from peercore.node.protocol import Protocol
from peercore.transports.addresses import RELAY_SCHEMES

logger = get_logger("peercore.members")

LINK_FAILURES = (NodeError, OSError)
DIRECT_SCHEMES = ("tcp", "tls", "unix")

_REDIAL_DELAYS_S = (0.03, 0.2, 0.8, 1.0, 1.0)
"""The delay before each redial of a lost neighbour.

The first lets a dying process close its listener too, and a newer run with this node's key make itself known. The last
shows whether a refusal has lasted three seconds.
"""
_MAX_CHECKED_ADDRESSES = 8


class Links:
    """The links of one run. `protocol` dials, and owns the tasks.

    Attributes
    ----------
    opened
        The peers that were dialled only to be neighbours. Other links belong to somebody else, and stay.
    """

    def __init__(self, protocol: Protocol, view: View) -> None:
        self._protocol = protocol
        self._view = view
        self._node = protocol.node
        self.linked = set(self._node.links)
        self.opened: set[str] = set()
        self._unrefused: dict[str, set[str]] = {}  # the addresses at which a lost neighbour may still listen

    def open(self, peer_id: str) -> None:
        """Dial a peer unless it is linked. The decider is told of the link, or of the failure."""

        def report() -> None:
            self._view.decider().on_link(peer_id, peer_id in self.linked)

        if peer_id in self.linked:
            return report()
        self.opened.add(peer_id)
        if entry := self._view.entries.get(peer_id):
            self._protocol.learn_addresses(peer_id, entry.addresses)
        try:
            self._protocol.if_unreachable(peer_id, report)  # this dials; a success arrives through `on_link`
        except NodeError:
            report()

    def on_link(self, peer_id: str, up: bool) -> None:
        """As `Protocol.on_link`."""
        if up:
            self.linked.add(peer_id)
        else:
            self.linked.discard(peer_id)

        was_in_contact = self._view.core.is_in_contact(peer_id)  # as a neighbour, or on the way to being one
        self._view.decider().on_link(peer_id, up)
        self._unrefused.pop(peer_id, None)
        if not up and (entry := self._view.entries.get(peer_id)):
            self.on_entry(entry)
            if was_in_contact or entry.status == "suspect":
                # A broken link proves nothing. Only a refusal at each address suggests that the process has ended.
                addresses = self._unrefused[peer_id] = self._conclusive_addresses(entry)
                self._protocol.spawn(self._redial(entry, addresses))

    def on_nobody_at(self, peer_id: str, address: str) -> None:
        """Record that a peer does not listen at an address, and tell the decider once that holds for all of them."""
        if address in (addresses := self._unrefused.get(peer_id, set())):
            addresses.remove(address)
            if not addresses:
                self._view.decider().on_refused(peer_id)

    def on_entry(self, entry: Entry) -> None:
        """Keep the node from redialling a member that is known to have ended."""
        if not entry.is_living:
            self._unrefused.pop(entry.peer_id, None)
        if entry.is_gone and entry.peer_id not in self.linked:
            self._protocol.release_link(entry.peer_id)

    def on_moved(self, record: Record, before: Entry) -> None:
        """Give the node a member's new addresses. It would prefer the old ones while an older run listens there."""
        self._unrefused.pop(record.peer_id, set()).clear()  # a running `_redial` shares this set
        may_still_run = before.status == "alive" or (before.is_living and record.peer_id in self.linked)
        if before.run != record.run and may_still_run:
            self.forget_addresses(record.peer_id)
        self._protocol.learn_addresses(record.peer_id, record.addresses)

    def forget_addresses(self, peer_id: str) -> None:
        """Make the node forget where a peer is, unless the application has said so. A link is not disturbed."""
        if peer_id not in self._protocol.added_peers():
            self._node.remove_peer(peer_id)

    def tick(self) -> None:
        """Release the links of former neighbours. That of a silent one stays, since it may wake up."""
        for peer_id in self.opened - self._view.neighbours:
            entry = self._view.entries.get(peer_id)
            is_silent = entry and entry.status in ("suspect", "dead") and peer_id in self.linked
            if is_silent or self._view.core.is_in_contact(peer_id):
                continue
            # The application may count on a link to a peer that it has named, if that cannot dial back.
            stays = not (entry and self._view.own.addresses) and peer_id in self._protocol.added_peers()
            if stays or self._protocol.release_link(peer_id):
                self.opened.remove(peer_id)

    def _conclusive_addresses(self, entry: Entry) -> set[str]:
        """Return the addresses that must all refuse before a lost neighbour counts as gone.

        The set is empty if refusals would prove nothing. Only a timeout then detects the death.
        """
        if address := self._protocol.address_in_use(entry.peer_id):
            return {address}

        # The peer had dialled this node. If it is on another host, its loopback addresses refuse here while it runs.
        if _are_local(entry.addresses) and not _are_local(self._protocol.advertised_addresses()):
            return set()
        # QUIC belongs to the same process as the others, and firewalls often drop its refusals.
        addresses = {each for each in entry.addresses if scheme_of(each) != "quic"}
        # One listener serves IPv4 and IPv6, and an address to which this host has no route would never refuse.
        has_ipv6 = any("://[" in each for each in addresses)
        if has_ipv6:
            addresses = set(filter(_has_route, addresses))
        if _are_local(addresses) and not _are_local(entry.addresses):
            return set()
        can_tell = all(scheme_of(each) in (*DIRECT_SCHEMES, *RELAY_SCHEMES) for each in addresses)
        return addresses if can_tell and len(addresses) <= _MAX_CHECKED_ADDRESSES else set()

    async def _redial(self, entry: Entry, unrefused: set[str]) -> None:
        """Probe a lost neighbour's addresses. `on_nobody_at` removes those that refuse from `unrefused`."""
        conclusive = set(unrefused)
        for delay in _REDIAL_DELAYS_S:
            await asyncio.sleep(delay)
            if entry.peer_id in self.linked or entry.is_gone or self._view.core.newer_run():
                continue
            if entry.is_refusing:
                addresses = conclusive  # check that the refusal lasts
            elif entry.status == "suspect":
                addresses = unrefused
            else:
                continue
            for address in sorted(addresses):
                with suppress(ValueError, NodeError):
                    self._protocol.dial_nowait(address, entry.peer_id)


def _has_route(address: str) -> bool:
    try:
        routes.source_toward(str(ipaddress.ip_address(parse_url(address).host)))
    except ValueError:  # a name, or a path
        return True
    except OSError:
        return False
    return True


def _are_local(addresses: Iterable[str]) -> bool:
    """Return whether all addresses are loopback addresses or Unix sockets."""
    return all(each.partition("://")[2].startswith(("127.", "[::1]", "localhost:", "/", "@")) for each in addresses)
