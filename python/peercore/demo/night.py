"""The act `sleep`: an agent sleeps, messages for it are stored, a sender is killed, the agent wakes.

It shows that the offline queue delivers every acknowledged message once, ordered by priority and time. A killed sender
may have stored up to `CALLERS` more messages than it reported, one for each call in progress.
"""

from __future__ import annotations

import json
import sqlite3
import time
from collections import Counter
from collections.abc import Callable, Mapping
from contextlib import ExitStack, closing
from dataclasses import dataclass, field
from functools import partial
from itertools import pairwise
from typing import Any

from peercore.demo.agent import ASLEEP
from peercore.demo.delivery import delivery
from peercore.demo.process import Process, spawned
from peercore.demo.sender import CALLERS, RECIPIENT
from peercore.demo.stage import Figures, Stage

NIGHT_S = 2.0


@dataclass
class Sender:
    """One sender and its tally. acknowledged: message id -> the sender's own number of the message."""

    name: str
    priority: int
    killed_after_s: float | None = None
    acknowledged: dict[str, int] = field(default_factory=dict)


@dataclass(frozen=True)
class Night:
    """The outcome of the act.

    `received` has the agent's messages in order of arrival, and `wake_s` is how long receiving them took. `left` counts
    the messages that were still pending afterwards.
    """

    senders: list[Sender]
    received: list[dict[str, Any]]
    wake_s: float
    left: int

    def received_from(self, name: str) -> int:
        """Messages of a sender that the agent received."""
        return sum(one["from"] == name for one in self.received)

    def problems(self) -> list[str]:
        ids = Counter(one["id"] for one in self.received)
        found = [f"{self.left} messages are still pending"] if self.left else []
        if twice := [message_id for message_id, count in ids.items() if count > 1]:
            found.append(f"received twice: {twice[0]} and {len(twice) - 1} more")
        for sender in self.senders:
            if lost := sender.acknowledged.keys() - ids.keys():
                found.append(f"{sender.name}: {len(lost)} acknowledged messages never arrived")
            extra = self.received_from(sender.name) - len(sender.acknowledged)
            if extra > (CALLERS if sender.killed_after_s else 0):
                found.append(f"{sender.name}: {extra} messages arrived that were never sent")
            if not sender.acknowledged:
                found.append(f"{sender.name}: no messages were acknowledged")
        return found + self._order_problems()

    def _order_problems(self) -> list[str]:
        keys = [(one["priority"], one["created_at"]) for one in self.received]
        found = [f"received {b} after {a}" for a, b in pairwise(keys) if b < a][:1]
        for sender in self.senders:
            numbers = [one["number"] for one in self.received if one["from"] == sender.name]
            if numbers != sorted(numbers):
                found.append(f"{sender.name}: its messages arrived out of order")
        return found

    def success(self) -> str:
        return (
            f"{len(self.received):,} messages were delivered in {self.wake_s:.1f} s, ordered by priority and time. "
            "No acknowledged message was lost or duplicated."
        )

    def figures(self) -> Mapping[str, float]:
        acknowledged = [message_id for sender in self.senders for message_id in sender.acknowledged]
        return delivery(acknowledged, [one["id"] for one in self.received])

    def as_dict(self) -> dict[str, Any]:
        return {
            "senders": [
                {
                    "name": sender.name,
                    "priority": sender.priority,
                    "killed": sender.killed_after_s is not None,
                    "acknowledged": len(sender.acknowledged),
                    "received": self.received_from(sender.name),
                }
                for sender in self.senders
            ],
            "wake_s": round(self.wake_s, 3),
            "problems": self.problems(),
        }


def cast() -> list[Sender]:
    """Return the senders; one of them will be killed."""
    return [Sender("news", 9), Sender("tasks", 5, killed_after_s=NIGHT_S / 2), Sender("alarm", 1)]


def play(stage: Stage) -> Night:
    """Play the act, with the queue file in the stage's folder. Raises ProcessFailed."""
    path = stage.folder / "offline_queue.db"
    senders = cast()
    with ExitStack() as stack:
        agent = stack.enter_context(spawned(stage, RECIPIENT, "agent", path))
        agent.wait_for(ASLEEP)
        agent.state = ASLEEP
        stage.cast[RECIPIENT] = partial(_figures_of_agent, agent)
        stage.say("The agent is offline. Three sender processes enqueue messages for it.")
        processes = []
        for one in senders:
            processes.append(stack.enter_context(spawned(stage, one.name, "sender", path, one.name, str(one.priority))))
            stage.cast[one.name] = partial(_figures_of_sender, processes[-1])
        _run_senders(senders, processes, stage.say)
        stored = sum(len(sender.acknowledged) for sender in senders)
        stage.say(f"The queue has acknowledged {stored:,} messages. The agent comes online.")
        agent.state = "online"
        start = time.perf_counter()
        lines = agent.finish("wake up\n")
        wake_s = time.perf_counter() - start
    received = [json.loads(line) for line in lines if line != ASLEEP]
    with closing(sqlite3.connect(path)) as connection:
        ((left,),) = connection.execute("SELECT COUNT(*) FROM messages WHERE status = 'pending'")
    return Night(senders, received, wake_s, left)


def _figures_of_agent(agent: Process) -> Figures:
    received = agent.output().count("\n") - 1  # a line each, after the one that it is asleep
    waits_for = "reconnect" if agent.state == ASLEEP else ""
    return {**agent.figures(), "sent": "", "received": received, "waiting for": waits_for}


def _figures_of_sender(sender: Process) -> Figures:
    return {**sender.figures(), "sent": sender.output().count("\n")}


def _run_senders(senders: list[Sender], processes: list[Process], say: Callable[[str], object]) -> None:
    for process in processes:
        process.wait_for("\n")  # the time starts when each has had a message acknowledged
    start = time.monotonic()
    for sender, process in zip(senders, processes, strict=True):
        if sender.killed_after_s is not None:
            time.sleep(max(0.0, start + sender.killed_after_s - time.monotonic()))
            process.kill()
            say(f"The {sender.name!r} sender is killed with kill -9 while it is sending.")
    time.sleep(max(0.0, start + NIGHT_S - time.monotonic()))
    for sender, process in zip(senders, processes, strict=True):
        for line in process.finish():
            message_id, number = line.split()
            sender.acknowledged[message_id] = int(number)
