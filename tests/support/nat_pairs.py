"""Two nodes that meet through a relay, on hosts of `benchmarks.node.nat`."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable
from typing import Any

from node_pairs import identity
from waiting import until

from benchmarks.namespaces import Host
from benchmarks.node.nat import Internet, Machine, relay_in
from peercore import Node

ALICE, BOB = identity(1), identity(2)


def wait(condition: Callable[[], Any]) -> None:
    asyncio.run(until(condition))


class Pair:
    """Alice calls Bob through a relay. Numbered messages go both ways and requests one way until `settle`.

    `options` are those of both nodes, and `own` has further ones for each.
    """

    def __init__(
        self,
        stack: contextlib.ExitStack,
        net: Internet,
        hosts: tuple[Host, Host],
        own: tuple[Any, Any] = ({}, {}),
        **options: Any,
    ) -> None:
        self.relay = stack.enter_context(relay_in(net, ALICE.peer_id, BOB.peer_id))
        self.left, self.right = (stack.enter_context(Machine(host)) for host in hosts)
        self.alice = Node(ALICE, **{"listen": None, **options, **own[0]})
        self.bob = Node(BOB, **{"listen": None, "relays": self.relay.addresses, **options, **own[1]})
        self.arrived: tuple[list[int], ...] = [], [], []
        self.sent = 0
        self._ended = False
        self.alice.on("entry", lambda message: self.arrived[0].append(message.payload))
        self.bob.on("entry", lambda message: self.arrived[1].append(message.payload))
        self.bob.on("charge", self._charge)
        stack.enter_context(self.right.running(self.bob))
        stack.enter_context(self.left.running(self.alice))
        wait(lambda: self.relay.addresses[0] in self.bob.addresses)
        for machine, node, each in ((self.left, self.alice, own[0]), (self.right, self.bob, own[1])):
            if "turn" in each:
                machine.run(until(lambda node=node: node.get_stats()["turn_allocations"]))
        self.left.run(self._begin())

    def _charge(self, message: Any) -> None:
        self.arrived[2].append(message.payload)
        self.bob.post(ALICE.peer_id, "entry", message.payload)

    async def _begin(self) -> None:
        self.alice.add_peer(BOB.peer_id, self.relay.addresses)
        self._traffic = asyncio.ensure_future(self._send())

    async def _send(self) -> None:
        while not self._ended:
            numbers = range(self.sent, self.sent + 10)
            requests = (self.alice.request(BOB.peer_id, "charge", number) for number in numbers)
            await asyncio.gather(self.alice.post(BOB.peer_id, "entry", *numbers), *requests)
            self.sent += 10
            await asyncio.sleep(0.002)

    def runs_over(self, scheme: str) -> None:
        """Wait until both say so, and some more has got through."""
        self.left.run(until(lambda: self.alice.transports == {BOB.peer_id: scheme}))
        self.right.run(until(lambda: self.bob.transports == {ALICE.peer_id: scheme}))
        goal = self.sent + 30
        wait(lambda: self.sent >= goal)

    def settle(self) -> None:
        self._ended = True
        wait(lambda: self._traffic.done() and len(self.arrived[0]) >= self.sent)
        self._traffic.result()
        assert self.arrived == (list(range(self.sent)),) * 3
