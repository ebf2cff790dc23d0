"""The act `relays`: Alice sends messages to Carol through a relay, which is killed and restarted meanwhile.

It shows that `MultiHopRouter` neither loses nor duplicates messages. `HopNode.ask` sends a command to a node's process,
or returns its status if there are no arguments.
"""

from __future__ import annotations

import time
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import ExitStack
from dataclasses import asdict, dataclass
from functools import partial
from itertools import pairwise
from typing import Any

from peercore.bench.hop_line import HopNode, connect, introduce, running
from peercore.demo.delivery import delivery
from peercore.demo.process import ProcessFailed
from peercore.demo.stage import Figures, Stage

NODES = ("alice", "relay", "carol")
MESSAGES = 2000
_DOWN_S = 1.0
_POLL_S = 0.2


@dataclass(frozen=True)
class Relay:
    """The outcome of the act.

    `confirmed` counts the deliveries that were confirmed to Alice. `received` has the numbers of Carol's messages in
    order of arrival, and `early` is how many of them arrived before the relay was killed.
    """

    confirmed: int
    received: list[int]
    early: int
    seconds: float

    def problems(self) -> list[str]:
        found = []
        if self.confirmed != MESSAGES:
            found.append(f"{MESSAGES - self.confirmed} messages were not acknowledged")
        arrived = self.figures()
        if lost := arrived["lost"]:
            found.append(f"{lost} messages never arrived")
        if twice := arrived["doubled"]:
            found.append(f"{twice} messages were duplicated")
        return found

    def success(self) -> str:
        return (
            f"all {self.confirmed:,} messages were acknowledged within {self.seconds:.1f} s, with no losses "
            "or duplicates."
        )

    def figures(self) -> Mapping[str, float]:
        return delivery(range(MESSAGES), self.received)

    def as_dict(self) -> dict[str, Any]:
        fields = {**asdict(self), "received": len(self.received)}
        return {"sent": MESSAGES, **fields, "problems": self.problems()}


def play(stage: Stage) -> Relay:
    """Play the act; the nodes keep their queues in the stage's folder. Raises ProcessFailed."""
    try:
        return _play(stage)
    except (OSError, ValueError) as error:
        raise ProcessFailed(f"a node does not respond: {error!r}") from error


def _play(stage: Stage) -> Relay:
    figures: dict[str, Figures] = {name: {"state": "starting"} for name in NODES}
    stage.cast.update({name: partial(figures.__getitem__, name) for name in NODES})
    with running(dict.fromkeys(NODES, ""), stage.folder) as nodes, ThreadPoolExecutor(1) as pool, ExitStack() as stack:
        for node in nodes.values():
            # In a graceful shutdown Alice would wait for her confirmations, which would delay Ctrl-C.
            stack.callback(node.kill)
        alice, relay, carol = (nodes[name] for name in NODES)
        connect(nodes, pairwise(NODES))
        figures |= _figures(nodes)
        stage.say(f"Alice sends Carol {MESSAGES:,} messages through a relay, which is killed mid-transfer.")
        began = time.monotonic()
        sending = pool.submit(alice.ask, send=list(range(MESSAGES)), to=NODES[-1], confirm=True)
        while not carol.ask()["received"]:
            time.sleep(0.001)
        relay.kill()
        early = len(carol.ask()["received"])
        figures |= _figures(nodes, "killed")
        time.sleep(_DOWN_S)
        relay.start()
        introduce(nodes)
        connect(nodes, pairwise(NODES))
        stage.say(f"Carol received {early:,} before the crash. The relay restarts after {_DOWN_S:g} s.")
        while not wait([sending], _POLL_S).done:
            figures |= _figures(nodes, "restarted")
        confirmed = sending.result()
        return Relay(len(confirmed), carol.ask()["received"], early, time.monotonic() - began)


def _figures(nodes: Mapping[str, HopNode], relay: str = "running") -> dict[str, Figures]:
    """Return the figures of all three nodes; `relay` is the relay's state."""
    sender = nodes["alice"].ask()["stats"]
    receiver = nodes["carol"].ask()
    relay_stats = nodes["relay"].ask()["stats"] if relay != "killed" else None
    unconfirmed = MESSAGES - sender["messages_delivered"]
    return {
        "alice": {
            "state": "running",
            "sent": sender["messages_forwarded"],
            "waiting for": f"{unconfirmed:,} acknowledgements",
        },
        "relay": {
            "state": relay,
            "forwarded": relay_stats["messages_forwarded"] + relay_stats["messages_delivered"] if relay_stats else "",
        },
        "carol": {"state": "running", "received": len(receiver["received"])},
    }
