"""The act `privacy`: requests over onion relays, none of which knows both ends; one is killed."""

from __future__ import annotations

import json
import time
from collections.abc import Mapping
from contextlib import ExitStack
from dataclasses import asdict, dataclass
from typing import Any

from peercore.demo.private_agent import BUSY, Outcome
from peercore.demo.process import spawned
from peercore.demo.stage import Stage

CLIENT = "alice"
SERVER = "bob"
RELAYS = ("relay-1", "relay-2", "relay-3", "relay-4", "relay-5")
REQUESTS = 400


@dataclass(frozen=True)
class Privacy:
    """The outcome of the act.

    `answered` counts Alice's requests that got a correct response. `heard` counts how often Bob received each request.
    `senders` has the senders that he saw, where "" means anonymous. `met` says whether the two had a direct link.
    """

    answered: int
    heard: dict[str, int]
    senders: list[str]
    met: bool
    seconds: float

    def problems(self) -> list[str]:
        found = []
        if self.answered != REQUESTS:
            found.append(f"{REQUESTS - self.answered} requests got no correct response")
        if twice := sum(count > 1 for count in self.heard.values()):
            found.append(f"{twice} requests were duplicated")
        if self.senders != [""]:
            found.append(f"{SERVER} knows the sender: {self.senders}")
        if self.met:
            found.append(f"{CLIENT} and {SERVER} had a direct link")
        return found

    def success(self) -> str:
        return (
            f"every request got one response within {self.seconds:.1f} s. No message revealed its sender, and "
            "the two never had a direct link."
        )

    def figures(self) -> Mapping[str, float]:
        return {
            "sent": REQUESTS,
            "delivered": len(self.heard),
            "lost": REQUESTS - len(self.heard),
            "doubled": sum(count > 1 for count in self.heard.values()),
            "answered": self.answered,
            "senders_known": sum(map(bool, self.senders)),
        }

    def as_dict(self) -> dict[str, Any]:
        return {"questions": REQUESTS, **asdict(self), "heard": len(self.heard), "problems": self.problems()}


def play(stage: Stage) -> Privacy:
    """Play the act. Raises ProcessFailed."""
    names = (CLIENT, SERVER, *RELAYS)
    with ExitStack() as stack:
        agents = {name: stack.enter_context(spawned(stage, name, "private_agent")) for name in names}
        who = {}
        for name, agent in agents.items():
            agent.wait_for("\n")
            who[name] = json.loads(agent.output())
        target = who[SERVER]["peer_id"]
        stage.say(
            f"{CLIENT.title()} sends {SERVER.title()} {REQUESTS} requests, each through 3 of {len(RELAYS)} onion "
            "relays. A relay only knows the previous and next hop. One is killed mid-transfer."
        )
        began = time.monotonic()
        cards = [each["card"] for each in who.values()]
        for name, agent in agents.items():
            agent.write_line(
                json.dumps({"cards": cards, "target": target, "requests": REQUESTS if name == CLIENT else 0})
            )
        agents[CLIENT].wait_for(BUSY)
        agents[RELAYS[0]].kill()
        agents[CLIENT].wait_for("done")
        seconds = time.monotonic() - began
        alice, bob = (Outcome(**json.loads(agents[name].finish()[-1])) for name in (CLIENT, SERVER))
    met = target in alice.peers or who[CLIENT]["peer_id"] in bob.peers
    return Privacy(alice.answered, bob.heard, bob.senders, met, seconds)  # type: ignore[arg-type]  # JSON's keys
