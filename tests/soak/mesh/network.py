"""A network namespace for each seat, on the internet of `benchmarks.node.nat` or behind one of its two NATs."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from benchmarks.namespaces import Host, connect, hosts
from benchmarks.node.nat import ORDINARY, OUTSIDE, SYMMETRIC, Internet, internet
from tests.soak.mesh.seats import HOME, OFFICE, PUBLIC, SEATS

SITES_WITH_NAT = HOME, OFFICE
_CUT = """
table ip cut_{0} {{
    chain transit {{ type filter hook forward priority -10; iifname "to-{0}" drop; oifname "to-{0}" drop; }}
}}
"""


class Network:
    """hosts: by the name of the seat. middle: the internet's router. No route leads out of these namespaces."""

    def __init__(self, net: Internet, made: list[Host]) -> None:
        self.hosts = dict(zip(SEATS, made, strict=True))
        self.middle = net.middle
        self._routers = {PUBLIC: net.middle, **dict(zip(SITES_WITH_NAT, net.routers, strict=True))}
        net.set_nats(ORDINARY, SYMMETRIC)
        for number, (name, seat) in enumerate(SEATS.items(), 10):
            subnet = f"198.18.{number}" if seat.site == PUBLIC else f"192.168.{number}"
            connect(f"to-{name}", self.hosts[name], f"{subnet}.2", self._routers[seat.site], f"{subnet}.1")
            self.hosts[name].run(f"ip route add default via {subnet}.1")

    @contextmanager
    def cut(self, seat: str) -> Iterator[None]:
        """Silently drop all packets from and to a seat."""
        router = self._routers[SEATS[seat].site]
        router.run("nft -f -", _CUT.format(seat))
        try:
            yield
        finally:
            router.run(f"nft delete table ip cut_{seat}")

    @contextmanager
    def outage(self, site: str) -> Iterator[None]:
        """Take a site's uplink down. Its members still reach each other, and its NAT forgets all mappings."""
        side, router = SITES_WITH_NAT.index(site), self._routers[site]
        router.run(f"ip link set dev wan{side} down")
        try:
            yield
        finally:
            router.run(f"ip link set dev wan{side} up")
            router.run(f"ip route add default via {OUTSIDE[side][:-1]}1")


@contextmanager
def network() -> Iterator[Network]:
    """Give the network, and remove it. Raises NoNamespaces."""
    with internet() as net, hosts(len(SEATS)) as made:
        yield Network(net, made)
