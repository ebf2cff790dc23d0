"""Two hosts behind NATs, in five network namespaces; and how often their link becomes direct.

Each host is a thread with an event loop: a namespace belongs to a thread, and to the threads that it starts.
"""

from __future__ import annotations

import asyncio
import ctypes
import os
import statistics
import threading
import time
from collections.abc import Coroutine, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from typing import Any

from benchmarks import servers
from benchmarks.namespaces import Host, NoNamespaces, connect, hosts
from peercore import Identity, Node, Relay
from peercore.bench.node import NodeBench
from peercore.bench.report import Row

ORDINARY, SYMMETRIC = "masquerade", "masquerade fully-random"
DROPS, REJECTS, RESPONDS = "drop", "reject", "accept"
"""What a router does with an unasked packet. Without a firewall its system responds, and its NAT notes the packet."""
MIDDLE = "198.51.100.1"
OUTSIDE = ("198.51.100.2", "203.0.113.2")
INSIDE = ("192.168.1.2", "192.168.2.2")

_CLONE_NEWNET = 0x40000000
_DIRECT_WITHIN_S = 5.0
_ROW = "direct within 5 s, through two ordinary NATs"
_REJECTING_ROW = "direct within 5 s, through two NATs that reject unsolicited packets"
_RULES = """
flush ruleset
table inet filter {{
    chain miniupnpd {{ }}
    chain prerouting_miniupnpd {{ }}
    chain postrouting_miniupnpd {{ }}
    chain unasked {{
        iifname != "wan*" return; ct state established return; {unasked}
    }}
    chain input {{ type filter hook input priority 0; jump unasked; }}
    chain forward {{
        type filter hook forward priority 0; jump miniupnpd; iifname "wan*" ct state != established drop
    }}
    chain prerouting {{ type nat hook prerouting priority -100; jump prerouting_miniupnpd; }}
    chain postrouting {{ type nat hook postrouting priority 100; oifname "wan*" {kind}; }}
}}
"""


@dataclass(frozen=True)
class Internet:
    """Host, router, middle, router, host. A router's devices are ``lan`` and ``wan0`` or ``wan1``."""

    hosts: tuple[Host, Host]
    routers: tuple[Host, Host]
    middle: Host

    def set_nats(self, *kinds: str, unasked: str = DROPS) -> None:
        """Make each router `ORDINARY` or `SYMMETRIC`. A punch by TCP needs routers that drop what is unasked."""
        verdict = "meta l4proto tcp reject with tcp reset; reject" if unasked == REJECTS else unasked
        for router, kind in zip(self.routers, kinds, strict=True):
            router.run("nft -f -", _RULES.format(kind=kind, unasked=verdict))

    def forward(self, on: bool) -> None:
        """Let the routers reach each other, or drop what they send. They still reach the middle."""
        policy = "accept" if on else "drop"
        self.middle.run(
            "nft -f -", f"table ip cut {{ chain transit {{ type filter hook forward priority 0; policy {policy}; }}; }}"
        )


@contextmanager
def internet() -> Iterator[Internet]:
    """Give the five, with ordinary NATs. Raises NoNamespaces."""
    with hosts(5) as (left, left_router, middle, right_router, right):
        made = Internet((left, right), (left_router, right_router), middle)
        for side, (host, router) in enumerate(zip(made.hosts, made.routers, strict=True)):
            gateway, uplink = INSIDE[side][:-1] + "1", OUTSIDE[side][:-1] + "1"
            connect("lan", host, INSIDE[side], router, gateway)
            connect(f"wan{side}", router, OUTSIDE[side], middle, uplink)
            host.run(f"ip route add default via {gateway}")
            router.run(f"ip route add default via {uplink}")
        for router in (*made.routers, middle):
            router.run("tee /proc/sys/net/ipv4/ip_forward", "1")
        made.set_nats(ORDINARY, ORDINARY)
        yield made


@contextmanager
def entered(host: Host) -> Iterator[None]:
    """Put this thread on a host. Sockets and threads that it makes meanwhile stay there."""

    def enter(namespace: int) -> None:
        if ctypes.CDLL(None, use_errno=True).setns(namespace, _CLONE_NEWNET):
            raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))

    with open("/proc/thread-self/ns/net") as own, open(f"/run/netns/{host.namespace}") as other:
        enter(other.fileno())
        try:
            yield
        finally:
            enter(own.fileno())


class Machine:
    """An event loop on a host, while the context lasts."""

    def __init__(self, host: Host) -> None:
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever, daemon=True)
        with entered(host):
            self._thread.start()

    def run[Result](self, work: Coroutine[Any, Any, Result]) -> Result:
        """Run a coroutine there, and wait for it."""
        return asyncio.run_coroutine_threadsafe(work, self._loop).result(120)

    @contextmanager
    def running(self, node: Node) -> Iterator[Node]:
        """Run a node there."""
        self.run(node.start())
        try:
            yield node
        finally:
            self.run(node.stop())

    def __enter__(self) -> Machine:
        return self

    def __exit__(self, *exception: object) -> None:
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()


def relay_in(net: Internet, *allow: str) -> Relay:
    """Return a relay in the middle."""
    with entered(net.middle):
        return Relay(f"tcp://{MIDDLE}:0", allow=allow)


@contextmanager
def coturn_in(net: Internet, *options: str) -> Iterator[servers.Server]:
    """Run a STUN and TURN server in the middle."""
    with ExitStack() as stack:
        with entered(net.middle):
            server = stack.enter_context(servers.coturn(*options, host=MIDDLE))
        yield server


async def _seconds_until_direct(node: Node, peer_id: str) -> float | None:
    begun = time.monotonic()
    await node.request(peer_id, "echo")
    while time.monotonic() < begun + _DIRECT_WITHIN_S:
        if node.transports.get(peer_id) in ("tcp", "quic"):
            return time.monotonic() - begun if await node.request(peer_id, "echo", 7) == 7 else None
        await asyncio.sleep(0.001)
    return None


def _trial(net: Internet, left: Machine, right: Machine, **options: Any) -> float | None:
    identity = Identity.create()
    with ExitStack() as stack:
        relay = stack.enter_context(relay_in(net, identity.peer_id))
        called, caller = Node(identity, relays=relay.addresses, **options), Node(Identity.create(), **options)
        called.on("echo", lambda message: message.payload)
        caller.add_peer(identity.peer_id, relay.addresses)
        stack.enter_context(right.running(called))
        stack.enter_context(left.running(caller))
        return left.run(_seconds_until_direct(caller, identity.peer_id))


def _row(name: str, trials: int, unasked: str) -> Row:
    try:
        with ExitStack() as stack:
            net = stack.enter_context(internet())
            net.set_nats(ORDINARY, ORDINARY, unasked=unasked)
            left, right = (stack.enter_context(Machine(host)) for host in net.hosts)
            options: dict[str, Any] = {"listen": None}
            if unasked != DROPS:
                server = stack.enter_context(coturn_in(net))
                options = {"listen": "quic://0.0.0.0:0", "stun": f"stun:{MIDDLE}:{server.port}"}
            times = [taken for _ in range(trials) if (taken := _trial(net, left, right, **options)) is not None]
    except NoNamespaces as error:
        return Row(name, "of 10", absent="not measured", note=f"no network namespaces: {error}")
    except (FileNotFoundError, ModuleNotFoundError) as error:
        return Row(name, "of 10", absent="not measured", note=str(error))
    note = f"median {1000 * statistics.median(times):.0f} ms after the first request" if times else ""
    return Row(name, "of 10", ours=10 * len(times) / trials, note=note)


def nat_rows(bench: NodeBench) -> list[Row]:
    """Measure how many of ten new pairs of nodes get a direct link, and the time from the first request.

    Behind routers that reject, the nodes listen on QUIC and have a STUN server.
    """
    trials = bench.scale.pick(10, 2)
    return [_row(_ROW, trials, DROPS), _row(_REJECTING_ROW, trials, REJECTS)]
