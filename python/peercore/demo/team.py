"""The act `team`: agents find each other, call a tool and talk in a group; a provider and the seed are killed."""

from __future__ import annotations

import itertools
import json
from collections import Counter
from collections.abc import Mapping
from contextlib import ExitStack
from dataclasses import asdict, dataclass
from typing import Any

from rich.markup import escape

from peercore.demo.process import Process, spawned
from peercore.demo.stage import Stage
from peercore.demo.teammate import HAS_MCP, TOOL

CALLER, KILLED, SURVIVOR = "ann", "ben", "cleo"
CALLS = 10
GREETINGS = {CALLER: "hello, team", KILLED: "ready", SURVIVOR: "ready too"}
MISSED = ("ben is gone", "cleo takes over", "all work is done")
"""What the caller sends to the group while the killed provider is away."""
_TEXT = "one two three"
_TIMEOUT_S = 60.0
_numbers = itertools.count()


@dataclass(frozen=True)
class Team:
    """The outcome. before, after: who responded -> calls, before the kill and after it. by_sdk: who responded to
    `mcp.Client`; None without the extra. heard: member -> its group messages. caught_up: those of the restarted one."""

    before: dict[str, int]
    by_sdk: str | None
    after: dict[str, int]
    heard: dict[str, list[str]]
    caught_up: list[str]

    def problems(self) -> list[str]:
        found = []
        if self.before.keys() != {KILLED, SURVIVOR}:
            found.append(f"the providers did not share the calls: {_listed(self.before)}")
        if self.by_sdk not in (None, SURVIVOR):
            found.append(f"mcp.Client called {SURVIVOR}, and got {self.by_sdk}")
        if self.after != {SURVIVOR: CALLS}:
            found.append(f"{SURVIVOR} did not take all calls after the kill: {_listed(self.after)}")
        missed = [f"{CALLER}: {text}" for text in MISSED]
        for name, heard in self.heard.items():
            greetings = [f"{other}: {text}" for other, text in GREETINGS.items() if other != name]
            if heard != greetings + (missed if name == SURVIVOR else []):
                found.append(f"{name} heard {heard}")
        # A killed member may get each sender's last message again.
        if [text for text in self.caught_up if text not in self.heard[KILLED]] != missed:
            found.append(f"after its restart {KILLED} heard {self.caught_up}, not {missed}")
        return found

    def success(self) -> str:
        return f"no call failed, and {KILLED} got what it had missed, in order."

    def figures(self) -> Mapping[str, float]:
        succeeded = sum(calls.get(name, 0) for calls in (self.before, self.after) for name in (KILLED, SURVIVOR))
        caught_up = len(set(self.caught_up) - set(self.heard[KILLED]))
        return {"calls": 2 * CALLS, "failed": 2 * CALLS - succeeded, "missed_messages_delivered": caught_up}

    def as_dict(self) -> dict[str, Any]:
        return {"killed": [KILLED, "seed"], **asdict(self), "problems": self.problems()}


def play(stage: Stage) -> Team:
    """Play the act. Raises ProcessFailed."""
    with ExitStack() as stack:

        def start(name: str, *arguments: str) -> Process:
            return stack.enter_context(spawned(stage, name, "teammate", name, stage.folder, *arguments))

        seed = start("seed")
        address = _ask(seed, "address")
        stage.say(f"{CALLER}, {KILLED} and {SURVIVOR} are processes that know only a seed, {address}.")
        caller = start(CALLER, address)
        members = {CALLER: caller} | {name: start(name, address, "provider") for name in (KILLED, SURVIVOR)}
        for member in members.values():
            _ask(member, "address")
        targets = {target.partition(":")[2]: target for target in _ask(caller, "find", 2)}
        stage.say(f"{CALLER} looks for the capability {TOOL}, and finds {' and '.join(sorted(targets))}.")
        if HAS_MCP:
            stage.say("Each has an MCPServer with that tool.")
        else:
            stage.say("Each has a plain function: an MCPServer needs Python 3.11 and peercore\\[mcp].")
        before = _call(stage, caller)
        by_sdk = None
        if HAS_MCP:
            result = _ask(caller, "call_with_sdk", targets[SURVIVOR], _TEXT)
            stage.say(f'  [cyan]mcp.Client[/], the official one: "{_TEXT}" -> {escape(json.dumps(result))}')
            by_sdk = _responder(result)

        stage.say("\nThey talk in a group, encrypted end to end:")
        _ask(caller, "create_group", list(targets.values()))
        for name, text in GREETINGS.items():
            _ask(members[name], "say", text, True)
            stage.say(f"  {name}: {text}")

        stage.say(f"\n[red]kill -9[/] {KILLED} and the seed. {CALLER} goes on calling, and writes to the group.")
        for process in (members[KILLED], seed):
            process.kill()
            process.finish()
        after = _call(stage, caller)
        for text in MISSED:
            _ask(caller, "say", text, False)
        members[SURVIVOR].wait_for(MISSED[-1], _TIMEOUT_S)
        heard = {name: _heard(member) for name, member in members.items()}

        stage.say(f"{KILLED} starts again, without a seed to ask, and receives:")
        back = start(KILLED, address, "provider")
        back.wait_for(MISSED[-1], _TIMEOUT_S)
        for text in (caught_up := _heard(back)):
            stage.say(f"  {text}")
    return Team(before, by_sdk, after, heard, caught_up)


def _ask(process: Process, method: str, *arguments: object) -> Any:
    """Call a method of the `Teammate` in a process, and return its result."""
    number = next(_numbers)
    process.write_line(json.dumps([number, method, *arguments]))
    process.wait_for(done := f"done {number} ", _TIMEOUT_S)
    return json.loads(process.output().partition(done)[2].partition("\n")[0])


def _call(stage: Stage, caller: Process) -> dict[str, int]:
    """Call the tool by its capability; return who responded how often."""
    calls = dict(Counter(_responder(_ask(caller, "call", _TEXT)) for _ in range(CALLS)))
    stage.say(f"  [cyan]call_capability[/], {CALLS} times: {escape(_listed(calls))}")
    return calls


def _responder(result: Any) -> str:
    """Return the provider of a correct result, or else the result as text."""
    return str(result["by"] if result and result.get("words") == len(_TEXT.split()) else result)


def _listed(calls: dict[str, int]) -> str:
    return ", ".join(f"{count} by {name}" for name, count in sorted(calls.items()))


def _heard(member: Process) -> list[str]:
    return [line.removeprefix("heard ") for line in member.output().splitlines() if line.startswith("heard ")]
