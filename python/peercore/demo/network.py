"""The act `links`: agents over encrypted links, and among them one that speaks HTTP only.

It shows that nodes and unmodified v1.2 services can call each other. The planner sends each work item to the writer and
the checker, and then files it with the v1.2 service, `OLD`. Meanwhile that service calls the checker.
"""

from __future__ import annotations

import json
import socket
from collections.abc import Mapping
from contextlib import ExitStack
from dataclasses import asdict, dataclass
from typing import Any

from peercore.demo.delivery import delivery
from peercore.demo.linked_agent import OLD, WRITE, Outcome, Task
from peercore.demo.old_agent import CHECK, REPORTS, RESPONSES
from peercore.demo.process import spawned
from peercore.demo.stage import Stage
from peercore.identity import Identity

AGENTS = {"planner": "plan", "writer": WRITE, "checker": CHECK}
"""Name -> what it can do."""
PIECES = 500
REQUESTS = 100
_WAYS = {"writer": "link", "checker": "link", OLD: "HTTP"}


@dataclass(frozen=True)
class Network:
    """The outcome of the act.

    `work` is the planner's result. `reports` has the numbers of the work items that the v1.2 service received, and
    `answers` counts the correct responses to that service's own requests.
    """

    work: Outcome
    reports: list[int]
    answers: int

    def problems(self) -> list[str]:
        found = []
        if self.work.ways != _WAYS:
            found.append(f"the planner used the transports {self.work.ways}, expected {_WAYS}")
        if self.work.filed != PIECES:
            found.append(f"{PIECES - self.work.filed} work items were rejected by {OLD}")
        filed = delivery(range(PIECES), self.reports)
        if lost := filed["lost"]:
            found.append(f"{OLD} is missing {lost} work items")
        if twice := filed["doubled"]:
            found.append(f"{OLD} received {twice} duplicate work items")
        if self.answers != REQUESTS:
            found.append(f"{REQUESTS - self.answers} requests from {OLD} got no correct response")
        return found

    def success(self) -> str:
        ways = ", ".join(f"{name} via {way}" for name, way in self.work.ways.items())
        return (
            f"discovery took {self.work.met_s:.1f} s, and the work took {self.work.seconds:.1f} s "
            f"({ways}). The v1.2 service received all {self.answers} responses."
        )

    def figures(self) -> Mapping[str, float]:
        return {**delivery(range(PIECES), self.reports), "seconds_to_meet": round(self.work.met_s, 1)}

    def as_dict(self) -> dict[str, Any]:
        fields = {**asdict(self), "reports": len(self.reports)}
        return {"pieces": PIECES, "questions": REQUESTS, **fields, "problems": self.problems()}


def play(stage: Stage) -> Network:
    """Play the act; keys and sockets are in the stage's folder. Raises ProcessFailed."""
    folder = stage.folder
    with ExitStack() as stack:
        listeners = {name: stack.enter_context(socket.create_server(("127.0.0.1", 0))) for name in (*AGENTS, OLD)}
        urls = {name: f"http://127.0.0.1:{each.getsockname()[1]}" for name, each in listeners.items()}
        peers = {name: Identity.create() for name in AGENTS}
        addresses = {name: f"unix://{folder / name}.socket" for name in AGENTS}
        agents = {}
        for name, capability in AGENTS.items():
            key = folder / f"{name}.pem"
            fd = listeners[name].fileno()
            peers[name].save(key)
            others = {peers[other].peer_id: addresses[other] for other in AGENTS if other != name}
            if name == "planner":
                known = {**others, OLD: urls[OLD]}
                pieces = PIECES
            else:
                known = others
                pieces = 0
            task = Task(name, capability, str(key), addresses[name], fd, known, pieces)
            agents[name] = stack.enter_context(
                spawned(stage, name, "linked_agent", json.dumps(asdict(task)), pass_fds=[fd])
            )
        fd = listeners[OLD].fileno()
        old = stack.enter_context(
            spawned(stage, OLD, "old_agent", str(fd), urls["checker"], str(REQUESTS), pass_fds=[fd])
        )
        stage.say(
            f"Three agents discover each other by gossip over encrypted links. A v1.2 service, {OLD}, only supports "
            f"HTTP. The planner sends {PIECES} work items to the writer, the checker and then the {OLD}."
        )
        agents["planner"].wait_for("\n")
        old.wait_for("\n")
        outputs = {name: agent.finish() for name, agent in agents.items()}
        responses, reports = map(json.loads, old.finish())
    return Network(Outcome(**json.loads(outputs["planner"][0])), reports[REPORTS], responses[RESPONSES])
