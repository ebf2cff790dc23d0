"""The act `calls`: agents call each other through connection pools; one is killed, and comes back.

It shows that circuit breakers reject calls to a dead peer and close again after its restart, while calls between the
other agents never fail.
"""

from __future__ import annotations

import json
import socket
import time
from collections.abc import Mapping
from contextlib import ExitStack
from dataclasses import asdict, dataclass
from typing import Any

from peercore.demo.colleague import RECOVERY_S, RESPONDED, STOPPED_CALLING, Tally, Task
from peercore.demo.process import Process, spawned
from peercore.demo.stage import Stage

AGENTS = ("anna", "boris", "clara")
KILLED = "clara"
_PHASE_S = 1.0
_DOWNTIME_S = 3 * RECOVERY_S


@dataclass(frozen=True)
class Calls:
    """The outcome. tallies: caller -> called -> call counts, for the agents that were not killed."""

    tallies: dict[str, dict[str, Tally]]

    def problems(self) -> list[str]:
        found = []
        for caller, others in self.tallies.items():
            for called, tally in others.items():
                who = f"{caller} calling {called}"
                if tally.wrong:
                    found.append(f"{who}: {tally.wrong} responses came from the wrong agent")
                if called != KILLED and (tally.failed or tally.refused):
                    found.append(f"{who}: {tally.failed + tally.refused} calls failed although both were running")
                if called == KILLED and "open" not in tally.states:
                    found.append(f"{who}: the circuit breaker never opened")
                elif called == KILLED and tally.refused <= tally.failed:
                    found.append(f"{who}: the circuit breaker rejected too few calls")
                if not tally.since or tally.states[-1] != "closed":
                    found.append(f"{who}: no responses at the end")
        return found

    def success(self) -> str:
        return "all calls to live agents succeeded, and the breakers closed on recovery."

    def figures(self) -> Mapping[str, float]:
        of_killed = [others[KILLED] for others in self.tallies.values()]
        of_running = [tally for others in self.tallies.values() for name, tally in others.items() if name != KILLED]
        return {
            "answered": sum(tally.answered for tally in [*of_running, *of_killed]),
            "failed_though_there": sum(tally.failed + tally.refused for tally in of_running),
            "spared": sum(tally.refused for tally in of_killed),
            "seconds_to_notice_the_kill": round(max(tally.noticed_s for tally in of_killed), 2),
        }

    def as_dict(self) -> dict[str, Any]:
        return {"killed": KILLED, **asdict(self), "problems": self.problems()}


def play(stage: Stage) -> Calls:
    """Play the act. Raises ProcessFailed."""
    with ExitStack() as stack:
        listeners = {name: socket.create_server(("127.0.0.1", 0)) for name in AGENTS}
        ports = {name: listener.getsockname()[1] for name, listener in listeners.items()}

        def start(name: str, listener: socket.socket) -> Process:
            task = Task(name, listener.fileno(), {other: port for other, port in ports.items() if other != name})
            with listener:  # closed here: this process would keep the port of a dead one open
                return stack.enter_context(
                    spawned(stage, name, "colleague", json.dumps(asdict(task)), pass_fds=[listener.fileno()])
                )

        agents = {name: start(name, listener) for name, listener in listeners.items()}
        for name, agent in agents.items():
            _wait_for_responses(name, agent)
        stage.say("Three agent processes call each other over HTTP, using connection pools.")
        time.sleep(_PHASE_S)
        agents.pop(KILLED).kill()
        stage.say(f"kill -9 {KILLED}. The callers' circuit breakers open, so calls to it fail fast.")
        time.sleep(_DOWNTIME_S)
        back = start(KILLED, socket.create_server(("127.0.0.1", ports[KILLED])))
        _wait_for_responses(KILLED, back)
        stage.say(f"{KILLED} has restarted.")
        time.sleep(_PHASE_S + RECOVERY_S)
        for agent in (*agents.values(), back):
            agent.write_line("enough")
        for agent in (*agents.values(), back):
            agent.wait_for(STOPPED_CALLING)  # no agent ends while another still calls it
        outputs = {name: json.loads(agent.finish()[-1]) for name, agent in agents.items()}
        back.finish()
    return Calls({name: {other: Tally(**tally) for other, tally in others.items()} for name, others in outputs.items()})


def _wait_for_responses(name: str, agent: Process) -> None:
    """Wait until all others have responded to the agent `name`."""
    for other in AGENTS:
        if other != name:
            agent.wait_for(RESPONDED.format(other))
