"""The act `gossip`: three nodes gossip, one is killed, the others notice and keep serving."""

from __future__ import annotations

import json
import socket
import time
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from dataclasses import asdict, dataclass
from http.client import HTTPConnection
from typing import Any

from peercore.demo.node import READY, SPEED, Task
from peercore.demo.process import Process, ProcessFailed, spawned
from peercore.demo.stage import Stage

AGENTS: dict[str, dict[str, list[str]]] = {
    "north": {"nora": ["review", "translate"], "nils": ["plan"]},
    "south": {"sven": ["review", "paint"], "sara": ["translate"]},
    "west": {"willa": ["review", "translate"], "wolf": ["paint", "plan"]},
}
"""Node -> agent id -> capabilities."""
CAPABILITIES = ("review", "translate", "paint", "plan")
KILLED = "west"
EXPIRE_S = 120.0
"""Seconds after its last heartbeat at which a registry expires an agent."""
_TIMEOUT_S = 20.0
_POLL_S = 0.02
_REQUEST_TIMEOUT_S = 5.0

Listing = dict[str, list[str]]
"""Capability -> ids of the agents that have it, sorted."""


@dataclass(frozen=True)
class Cluster:
    """The outcome of the act. Times are in real seconds, while the nodes' clocks run `SPEED` times as fast.

    - `before` and `after` have each node's listing before the kill and at the end.
    - `met_s` is the time until every node knew all agents.
    - `noticed_s` has, for each survivor, the time from the kill until it stopped listing the killed node's agents.
    """

    before: dict[str, Listing]
    after: dict[str, Listing]
    met_s: float
    noticed_s: dict[str, float]

    def problems(self) -> list[str]:
        found = []
        for node in AGENTS:
            if self.before.get(node) != expected():
                found.append(f"{node} did not discover all agents: {self.before.get(node)}")
        for node in survivors():
            if self.after.get(node) != expected(without=KILLED):
                found.append(f"{node} does not list exactly the surviving agents: {self.after.get(node)}")
            elif self.noticed_s[node] * SPEED < EXPIRE_S / 2:
                found.append(f"{node} expired the agents of {KILLED} after only {self.noticed_s[node] * SPEED:.0f} s")
        return found

    def success(self) -> str:
        noticed = max(self.noticed_s.values())
        return (
            f"the failure was detected within {noticed:.1f} s ({noticed * SPEED:.0f} s of simulated time). "
            "Only the surviving agents are listed."
        )

    def figures(self) -> Mapping[str, float]:
        return {
            "agents": sum(map(len, AGENTS.values())),
            "seconds_to_meet": round(self.met_s, 1),
            "seconds_to_notice_the_kill": round(max(self.noticed_s.values()), 1),
        }

    def as_dict(self) -> dict[str, Any]:
        return {"killed": KILLED, "clock_speed": SPEED, **asdict(self), "problems": self.problems()}


def survivors() -> list[str]:
    """Return the nodes that are not killed."""
    return [node for node in AGENTS if node != KILLED]


def expected(without: str = "") -> Listing:
    """Return the listing that every node should have, without the agents of the node `without`."""
    having = [
        (capability, entity_id)
        for node, agents in AGENTS.items()
        if node != without
        for entity_id, capabilities in agents.items()
        for capability in capabilities
    ]
    return {name: sorted(entity_id for capability, entity_id in having if capability == name) for name in CAPABILITIES}


def play(stage: Stage) -> Cluster:
    """Play the act. Raises ProcessFailed."""
    with ExitStack() as stack:
        listeners = {name: stack.enter_context(socket.create_server(("127.0.0.1", 0))) for name in AGENTS}
        ports = {name: listener.getsockname()[1] for name, listener in listeners.items()}
        began = time.time()
        nodes = {}
        for name, listener in listeners.items():
            others = {other: port for other, port in ports.items() if other != name}
            task = json.dumps(asdict(Task(name, listener.fileno(), began, AGENTS[name], others)))
            nodes[name] = stack.enter_context(spawned(stage, name, "node", task, pass_fds=[listener.fileno()]))
        for name, node in nodes.items():
            node.wait_for(READY)
            listeners[name].close()  # or this process would keep the port of a dead one open
        stage.say(
            f"Three node processes with two agents each gossip over HTTP. Their clocks run {SPEED:g} "
            f"times as fast as real time, so the {EXPIRE_S:g} s heartbeat timeout takes {EXPIRE_S / SPEED:g} s."
        )
        met_s = _wait_for_listings(nodes, ports, dict.fromkeys(AGENTS, expected()))
        before = {name: fetch_listing(port) for name, port in ports.items()}
        slowest = max(met_s.values())
        stage.say(
            f"After {slowest:.1f} s, every node lists all {sum(map(len, AGENTS.values()))} agents. kill -9 {KILLED}."
        )
        nodes.pop(KILLED).kill()
        noticed_s = _wait_for_listings(nodes, ports, dict.fromkeys(survivors(), expected(without=KILLED)))
        after = {name: fetch_listing(ports[name]) for name in nodes}
        for node in nodes.values():
            node.finish()
    return Cluster(before, after, slowest, noticed_s)


def _wait_for_listings(
    nodes: dict[str, Process], ports: dict[str, int], wanted: dict[str, Listing]
) -> dict[str, float]:
    """Poll until every node has the wanted listing, or the timeout; return the seconds that each took."""
    start = time.monotonic()
    taken: dict[str, float] = {}
    while taken.keys() != wanted.keys() and time.monotonic() - start < _TIMEOUT_S:
        for name in wanted.keys() - taken.keys():
            nodes[name].check()
            if fetch_listing(ports[name]) == wanted[name]:
                taken[name] = time.monotonic() - start
        time.sleep(_POLL_S)
    return {name: taken.get(name, _TIMEOUT_S) for name in wanted}


def fetch_listing(port: int, capabilities: Sequence[str] = CAPABILITIES) -> Listing:
    """Return the listing of the node at `port`. Raises ProcessFailed if it does not respond."""
    listing = {}
    for capability in capabilities:
        connection = HTTPConnection("127.0.0.1", port, timeout=_REQUEST_TIMEOUT_S)
        try:
            connection.request("GET", f"/agents/{capability}")
            listing[capability] = sorted(json.loads(connection.getresponse().read()))
        except (OSError, ValueError) as error:
            raise ProcessFailed(f"the node at port {port} does not respond: {error!r}") from error
        finally:
            connection.close()
    return listing
