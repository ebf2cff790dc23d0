"""The demonstration's seventh act: questions over relays of which none knows who asks whom, and one is killed."""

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

ASKING, ANSWERING = "alice", "bob"
RELAYS = ("relay-1", "relay-2", "relay-3", "relay-4", "relay-5")
QUESTIONS = 400


@dataclass(frozen=True)
class Privacy:
    """The outcome. answered: questions of which Alice has the answer. heard: number -> how often Bob was asked.
    senders: whom he takes the questions to be from. met: whether one of the two ever had a link to the other."""

    answered: int
    heard: dict[str, int]
    senders: list[str]
    met: bool
    seconds: float

    def problems(self) -> list[str]:
        found = []
        if self.answered != QUESTIONS:
            found.append(f"{QUESTIONS - self.answered} questions were not answered")
        if twice := sum(count > 1 for count in self.heard.values()):
            found.append(f"{twice} questions came twice")
        if self.senders != [""]:
            found.append(f"{ANSWERING} knows who asked: {self.senders}")
        if self.met:
            found.append(f"{ASKING} and {ANSWERING} had a link between them")
        return found

    def success(self) -> str:
        return (
            f"every question was answered once, within {self.seconds:.1f} s; who asked, the messages do not say, and "
            "the two never had a link between them."
        )

    def figures(self) -> Mapping[str, float]:
        return {
            "sent": QUESTIONS,
            "delivered": len(self.heard),
            "lost": QUESTIONS - len(self.heard),
            "doubled": sum(count > 1 for count in self.heard.values()),
            "answered": self.answered,
            "senders_known": sum(map(bool, self.senders)),
        }

    def as_dict(self) -> dict[str, Any]:
        return {"questions": QUESTIONS, **asdict(self), "heard": len(self.heard), "problems": self.problems()}


def play(stage: Stage) -> Privacy:
    """Play the act. Raises ProcessFailed."""
    names = (ASKING, ANSWERING, *RELAYS)
    with ExitStack() as stack:
        agents = {name: stack.enter_context(spawned(stage, name, "private_agent")) for name in names}
        who = {}
        for name, agent in agents.items():
            agent.wait_for("\n")
            who[name] = json.loads(agent.said())
        target = who[ANSWERING]["peer_id"]
        stage.say(
            f"{ASKING.title()} asks {ANSWERING.title()} {QUESTIONS} questions, each over three of {len(RELAYS)} relays "
            "that know only their neighbours. kill -9 relay-1, meanwhile."
        )
        began = time.monotonic()
        cards = [each["card"] for each in who.values()]
        for name, agent in agents.items():
            agent.tell(json.dumps({"cards": cards, "ask": target, "questions": QUESTIONS if name == ASKING else 0}))
        agents[ASKING].wait_for(BUSY)
        agents[RELAYS[0]].kill()
        agents[ASKING].wait_for("done")
        seconds = time.monotonic() - began
        alice, bob = (Outcome(**json.loads(agents[name].finish()[-1])) for name in (ASKING, ANSWERING))
    met = target in alice.peers or who[ASKING]["peer_id"] in bob.peers
    return Privacy(alice.answered, bob.heard, bob.senders, met, seconds)  # type: ignore[arg-type]  # JSON's keys
