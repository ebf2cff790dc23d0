"""The act `team`: a mesh with a tool, a group, a space and a task; a worker and the founder are killed.

It shows that calls fail over, that another worker resumes the task from its progress in the space (a replicated map),
and that a restarted member receives the group messages that it missed. The founder is the member that created the mesh.
"""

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
from peercore.demo.teammate import HALFWAY, HAS_MCP, TOOL

FOUNDER = "founder"
CALLER = "ann"
KILLED = "ben"
SURVIVOR = "cleo"
CALLS = 10
GREETINGS = {CALLER: "hello, team", KILLED: "ready", SURVIVOR: "ready too"}
MISSED = ("ben is gone", "cleo takes over", "all work is done")
"""What the caller sends to the group while the killed provider is away."""
BOOK = {f"page {number}": "word " * 100 for number in range(1, 7)}
COUNTED_BY = {page: KILLED if place < len(BOOK) // 2 else SURVIVOR for place, page in enumerate(BOOK)}
"""Who should count each page: the survivor goes on where the killed worker stopped."""
TASK_RESULT = {"words": sum(len(text.split()) for text in BOOK.values()), "by": SURVIVOR, "attempt": 2}
_TEXT = "one two three"
_TIMEOUT_S = 60.0
_numbers = itertools.count()


@dataclass(frozen=True)
class Team:
    """The outcome of the act.

    - `before` and `after` count the calls that each member served, before and after the kill.
    - `by_sdk` is the member that responded to `mcp.Client`, or None without the `mcp` extra.
    - `heard` has each member's group messages, and `caught_up` those that the killed member got after its restart.
    - `task` is the task's result.
    - `space` has each member's final replica, which says who counted each page.
    """

    before: dict[str, int]
    by_sdk: str | None
    after: dict[str, int]
    heard: dict[str, list[str]]
    caught_up: list[str]
    task: dict[str, Any]
    space: dict[str, dict[str, str]]

    def problems(self) -> list[str]:
        found = []
        if self.before.keys() != {KILLED, SURVIVOR}:
            found.append(f"the calls were not load-balanced: {_listed(self.before)}")
        if self.by_sdk not in (None, SURVIVOR):
            found.append(f"mcp.Client called {SURVIVOR}, and got {self.by_sdk}")
        if self.after != {SURVIVOR: CALLS}:
            found.append(f"{SURVIVOR} did not serve all calls after the kill: {_listed(self.after)}")
        missed = [f"{CALLER}: {text}" for text in MISSED]
        for name, heard in self.heard.items():
            greetings = [f"{other}: {text}" for other, text in GREETINGS.items() if other != name]
            if heard != greetings + (missed if name == SURVIVOR else []):
                found.append(f"{name} received the wrong group messages: {heard}")
        # A killed member may get each sender's last message again.
        if [text for text in self.caught_up if text not in self.heard[KILLED]] != missed:
            found.append(f"after its restart {KILLED} received {self.caught_up}, expected {missed}")
        if self.task != TASK_RESULT:
            found.append(f"the task returned {self.task}, expected {TASK_RESULT}")
        for name, copy in self.space.items():
            if copy != COUNTED_BY:
                found.append(f"{name}'s replica of the space has {copy}, expected {COUNTED_BY}")
        return found

    def success(self) -> str:
        return f"no call failed, the task finished, and {KILLED} received every missed message."

    def figures(self) -> Mapping[str, float]:
        succeeded = sum(calls.get(name, 0) for calls in (self.before, self.after) for name in (KILLED, SURVIVOR))
        caught_up = len(set(self.caught_up) - set(self.heard[KILLED]))
        return {
            "calls": 2 * CALLS,
            "failed": 2 * CALLS - succeeded,
            "missed_messages_delivered": caught_up,
            "task_resumed": int(self.task == TASK_RESULT),
            "equal_copies_of_the_space": sum(copy == COUNTED_BY for copy in self.space.values()),
        }

    def as_dict(self) -> dict[str, Any]:
        return {"killed": [KILLED, FOUNDER], **asdict(self), "problems": self.problems()}


def play(stage: Stage) -> Team:
    """Play the act. Raises ProcessFailed."""
    with ExitStack() as stack:

        def spawn(name: str, *arguments: str) -> Process:
            return stack.enter_context(spawned(stage, name, "teammate", name, stage.folder, *arguments))

        founder = spawn(FOUNDER)
        members = {name: spawn(name, "mcp") for name in (CALLER, KILLED, SURVIVOR)}
        caller = members[CALLER]
        _form_mesh(stage, founder, members)
        before, by_sdk = _use_tool(stage, members)
        _greet(stage, members)
        _begin_task(stage, members)

        stage.say(f"\n[red]kill -9[/] {KILLED} and the {FOUNDER}. The remaining members take over:")
        for process in (members[KILLED], founder):
            process.kill()
            process.finish()
        task = _ask(caller, "result")
        stage.say(f"  [cyan]task[/]   {task['by']} finishes it on attempt {task['attempt']}: {task['words']} words")
        _read_space(stage, caller)
        after = _call(stage, caller)
        for text in MISSED:
            _ask(caller, "say", text, False)
        stage.say(f"  [cyan]group[/]  {CALLER} sends {len(MISSED)} messages while {KILLED} is offline")
        members[SURVIVOR].wait_for(MISSED[-1], _TIMEOUT_S)
        heard = {name: _heard(member) for name, member in members.items()}

        stage.say(f"\n{KILLED} restarts from its state directory and catches up, without the {FOUNDER}:")
        back = spawn(KILLED)
        _ask(back, "start", {})
        _ask(back, "open_space")
        back.wait_for(MISSED[-1], _TIMEOUT_S)
        for text in (caught_up := _heard(back)):
            stage.say(f"  [cyan]group[/]  {text}")
        space = {KILLED: _read_space(stage, back)}
        space |= {name: _ask(members[name], "read_space") for name in (CALLER, SURVIVOR)}
    return Team(before, by_sdk, after, heard, caught_up, task, space)


def _form_mesh(stage: Stage, founder: Process, members: dict[str, Process]) -> None:
    _ask(founder, "start", {"create": True})
    for name, member in members.items():
        _ask(member, "start", {"join": _ask(founder, "invite", name)})
        _ask(member, "open_space")
    stage.say(f"A {FOUNDER} creates a mesh. {CALLER}, {KILLED} and {SURVIVOR} each join with a ticket.")
    stage.say("Each member is a process. There is no broker and no database server.")


def _use_tool(stage: Stage, members: dict[str, Process]) -> tuple[dict[str, int], str | None]:
    """Return the fields `before` and `by_sdk` of `Team`."""
    for name in (KILLED, SURVIVOR):
        _ask(members[name], "offer_tool")
    targets = {target.partition(":")[0]: target for target in _ask(members[CALLER], "find", 2)}
    stage.say(f"\n{' and '.join(targets)} provide the {TOOL} tool. {CALLER}'s calls are load-balanced:")
    calls = _call(stage, members[CALLER])
    if not HAS_MCP:
        stage.say("  Running the tool without MCP, which requires peercore\\[mcp].")
        return calls, None
    result = _ask(members[CALLER], "call_with_sdk", targets[SURVIVOR], _TEXT)
    stage.say(f"  [cyan]tool[/]   the official MCP client gets {escape(json.dumps(result))}")
    return calls, _responder(result)


def _greet(stage: Stage, members: dict[str, Process]) -> None:
    stage.say("\nThe members exchange messages in an end-to-end encrypted group:")
    _ask(members[CALLER], "create_group", [KILLED, SURVIVOR])
    for name, text in GREETINGS.items():
        _ask(members[name], "say", text, True)
        stage.say(f"  [cyan]group[/]  {name}: {text}")


def _begin_task(stage: Stage, members: dict[str, Process]) -> None:
    stage.say(f"\n{CALLER} submits a task to count the words on {len(BOOK)} pages. The worker saves its progress")
    stage.say("in a space, a data store that is replicated between members:")
    _ask(members[KILLED], "serve")
    _ask(members[CALLER], "submit", BOOK)
    members[KILLED].wait_for(HALFWAY, _TIMEOUT_S)
    _ask(members[SURVIVOR], "serve")  # only now, or it might have taken the first attempt
    stage.say(f"  [cyan]task[/]   {KILLED} starts the task and completes half of it")
    _read_space(stage, members[CALLER])


def _read_space(stage: Stage, member: Process) -> dict[str, str]:
    """Return who has counted each page, as a member's replica of the space has it."""
    copy: dict[str, str] = _ask(member, "read_space")
    stage.say(f"  [cyan]space[/]  {len(copy)} pages counted: {_listed(Counter(copy.values()))}")
    return copy


def _ask(process: Process, method: str, *arguments: object) -> Any:
    """Call a method of the `Teammate` in a process, and return its result."""
    number = next(_numbers)
    process.write_line(json.dumps([number, method, *arguments]))
    process.wait_for(done := f"done {number} ", _TIMEOUT_S)
    return json.loads(process.output().partition(done)[2].partition("\n")[0])


def _call(stage: Stage, caller: Process) -> dict[str, int]:
    """Call the tool by its capability; return who responded how often."""
    calls = dict(Counter(_responder(_ask(caller, "call", _TEXT)) for _ in range(CALLS)))
    stage.say(f"  [cyan]tool[/]   {CALLS} calls served: {escape(_listed(calls))}")
    return calls


def _responder(result: Any) -> str:
    """Return the provider of a correct result, or else the result as text."""
    return str(result["by"] if result and result.get("words") == len(_TEXT.split()) else result)


def _listed(calls: dict[str, int]) -> str:
    return ", ".join(f"{count} by {name}" for name, count in sorted(calls.items()))


def _heard(member: Process) -> list[str]:
    return [line.removeprefix("heard ") for line in member.output().splitlines() if line.startswith("heard ")]
