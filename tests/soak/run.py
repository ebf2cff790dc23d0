"""The soak of the whole product: ``python -m tests.soak.run --seconds 1800 [--seed N]``.

Agents with every service talk to each other at random while they are killed, stopped, cut off, left without disk and
given wrong times. In the end the ledger has to balance: every accepted message arrived, as often as promised, and no
process holds more than it did. Exit code 1 if not. `--report` gets everything as JSON.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import random
import sys
import tempfile
from collections import Counter
from contextlib import AsyncExitStack, suppress
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Any

from rich.console import Console
from rich.table import Table

from peercore import Identity
from tests.soak.agent import Task
from tests.soak.disk import SIZE_MB, mounted
from tests.soak.faults import KILL, KINDS, Trouble
from tests.soak.ledger import PROMISES, Account, Ledger
from tests.soak.process import AgentProcess
from tests.soak.resources import SHORTEST_S, Sample, Trend, look, trends
from tests.soak.roles import MORTAL, NAMES

_FAULT_EVERY_S = 12.0
_SETTLE_S = 90.0
_TASKS_SLACK = 10
"""At rest, agents that were killed late have as many tasks as those that have been there all the time, or nearly."""
_LINES = 30


@dataclass
class Soak:
    """A run: its agents, and what is known of them. kinds: of faults. tasks: that each agent has at rest."""

    seed: int
    seconds: float
    kinds: set[str]
    ways: list[str]
    pace: float
    console: Console
    ledger: Ledger = field(default_factory=Ledger)
    agents: list[AgentProcess] = field(default_factory=list)
    lives: dict[tuple[str, int], list[Sample]] = field(default_factory=dict)
    faults: Counter[str] = field(default_factory=Counter)
    tasks: dict[str, int] = field(default_factory=dict)
    wrong: list[str] = field(default_factory=list)

    def note_wrong(self, text: str) -> None:
        """Keep what must not happen, and say it at once."""
        self.wrong.append(text)
        if len(self.wrong) <= _LINES:
            self.console.print(f"WRONG: {text}", style="red", markup=False, highlight=False)

    async def run(self, folder: Path, logs: Path) -> None:
        """Let the agents live, and end them."""
        async with AsyncExitStack() as stack:
            for task in tasks(self.seed, folder, self.ways, self.pace):
                disk = stack.enter_context(mounted(Path(task.disk)))
                agent = AgentProcess(task, disk, logs / f"{task.name}.log", self.ledger, self.note_wrong)
                stack.push_async_callback(agent.stop)
                self.agents.append(agent)
            self.console.print(f"Seed {self.seed}. Disks: {self._disks()}.", highlight=False)
            await asyncio.gather(*(agent.start() for agent in self.agents))
            for order in ("meet", "stir"):
                await asyncio.gather(*(agent.ask(order) for agent in self.agents))
            watching = asyncio.create_task(self._watch())
            await self._trouble()
            watching.cancel()
            await self._settle()

    def _disks(self) -> str:
        if self.agents[0].disk.is_mounted:
            return f"tmpfs of {SIZE_MB} MB each, which are filled"
        return "no right to mount any; RLIMIT_FSIZE stands in for a full one"

    async def _trouble(self) -> None:
        until = asyncio.get_running_loop().time() + self.seconds
        interval = min(_FAULT_EVERY_S, self.seconds / 4)
        troubles = []
        for agent in self.agents:
            kinds = self.kinds if agent.name in MORTAL else self.kinds - {KILL}
            troubles.append(Trouble(agent, self.seed, interval, kinds, self.faults).run(until))
        await asyncio.gather(*troubles)
        await asyncio.sleep(until - asyncio.get_running_loop().time())

    async def _watch(self) -> None:
        """Measure the processes two hundred times, and say something every tenth."""
        clock, begun = asyncio.get_running_loop().time, asyncio.get_running_loop().time()
        for number in range(10**9):
            for agent in self.agents:
                with suppress(OSError):  # it was killed just now
                    sample = look(agent.pid, clock() - begun)
                    self.lives.setdefault((agent.name, agent.task.life), []).append(sample)
            if number % 10 == 0:
                self._say(clock() - begun)
            await asyncio.sleep(max(self.seconds / 200, 0.2))

    def _say(self, at: float) -> None:
        accounts = self.ledger.accounts().values()
        sent, arrived = sum(each.sent for each in accounts), sum(each.arrived for each in accounts)
        now = [self.lives.get((agent.name, agent.task.life)) for agent in self.agents]
        memory = " ".join(f"{samples[-1].resident_mib:.0f}" if samples else "-" for samples in now)
        self.console.print(
            f"{at:6.0f} s  {sent} sent, {arrived} arrived, {self.ledger.missing} accepted and on their way; "
            f"{self.faults.total()} faults; MiB {memory}",
            highlight=False,
        )

    async def _settle(self) -> None:
        """Without new trouble and new messages everything has to arrive, and all agents to agree."""
        clock = asyncio.get_running_loop().time
        begun = clock()
        await asyncio.gather(*(agent.ask("rest") for agent in self.agents))
        while True:
            looks = await asyncio.gather(*(agent.ask("look") for agent in self.agents))
            disputes = self._disputes(looks)
            if not disputes and not self.ledger.missing:
                break
            if clock() - begun > _SETTLE_S:
                for text in disputes:
                    self.note_wrong(text)
                break
            await asyncio.sleep(0.2)
        self.tasks = {agent.name: each["tasks"] for agent, each in zip(self.agents, looks, strict=True)}
        if max(self.tasks.values()) - min(self.tasks.values()) > _TASKS_SLACK:
            self.note_wrong(f"some agents have more tasks at rest than others: {self.tasks}")
        self.console.print(f"Settled after {clock() - begun:.1f} s.", highlight=False)

    def _disputes(self, looks: list[dict[str, Any]]) -> list[str]:
        """Return what the agents do not agree on yet, in words."""
        found = [
            f"the agents do not agree on {what}: {[each[what] for each in looks]}"
            for what in ("entries", "members", "retained")
            if any(each[what] != looks[0][what] for each in looks)
        ]
        ids = {peer_id for agent in self.agents for peer_id, _ in agent.task.peers.values()}
        if not ids <= looks[0]["entries"].keys():
            found.append(f"the registries lack an agent: {sorted(looks[0]['entries'])}")
        if not all(each["own_state_holds"] for each in looks):
            found.append(f"an older retained value has won: {looks[0]['retained']}")
        return found


def tasks(seed: int, folder: Path, ways: list[str], pace: float) -> list[Task]:
    """Return what each agent is to be. They stand in a ring: multi-hop messages go to a neighbour first.

    Each has a loopback address of its own, on which no other program gets one of its ports while it is down.
    """
    network = f"127.{random.randrange(1, 255)}.{random.randrange(255)}"
    who = {}
    for number, name in enumerate(NAMES, 1):
        identity = Identity.create()
        identity.save(folder / f"{name}.pem")
        who[name] = (identity.peer_id, f"{network}.{number}")
    found = []
    for number, name in enumerate(NAMES):
        others = {other: where for other, where in who.items() if other != name}
        neighbours = [NAMES[number - 1], NAMES[(number + 1) % len(NAMES)]]
        disk = str(folder / f"{name}.disk")
        found.append(Task(name, 0, seed, str(folder), disk, who[name][1], others, neighbours, ways, pace))
    return found


def show(console: Console, soak: Soak, accounts: dict[str, Account], found: list[Trend]) -> None:
    """Print the ledger and what the processes held."""
    table = Table(title="Messages", title_justify="left")
    for column in ("way", *(name for name in asdict(Account("")))):
        table.add_column(column, justify="left" if column in ("way", "promise") else "right")
    for way, account in accounts.items():
        table.add_row(way, *map(str, asdict(account).values()), style="" if account.balances else "red")
    console.print(table)
    table = Table(title="Processes: second quarter of their lives, last quarter", title_justify="left")
    for column in ("agent", "life", "seconds", "MiB", "descriptors", "threads"):
        table.add_column(column, justify="right")
    for each in found:
        pairs = (each.resident_mib, each.descriptors, each.threads)
        shown = [f"{before:.1f}  {after:.1f}" for before, after in pairs]
        table.add_row(each.agent, str(each.life), f"{each.seconds:.0f}", *shown, style="red" if each.problems() else "")
    if found:
        console.print(table)
    else:
        console.print(f"No process lived for {SHORTEST_S:g} s: what they held is not judged.", highlight=False)
    told = ", ".join(f"{count} × {fault}" for fault, count in soak.faults.most_common())
    console.print(f"Faults: {told or 'none'}.", highlight=False)
    console.print(
        f"Tasks at rest: {', '.join(f'{name} {count}' for name, count in soak.tasks.items())}.", highlight=False
    )


def main() -> int:
    """Run, print, write the report."""
    parser = argparse.ArgumentParser(description="The soak of the whole product.")
    parser.add_argument("--seconds", type=float, default=1800.0, help="of load and faults; settling comes after them")
    parser.add_argument("--seed", type=int, default=None, help="of what is sent and of the faults")
    parser.add_argument("--faults", nargs="*", choices=KINDS, default=KINDS, metavar="KIND", help=", ".join(KINDS))
    parser.add_argument(
        "--ways", nargs="*", choices=PROMISES, default=[*PROMISES], metavar="WAY", help=", ".join(PROMISES)
    )
    parser.add_argument("--pace", type=float, default=20.0, help="messages a second of each agent")
    parser.add_argument("--report", type=Path, default=Path("build/soak/report.json"))
    given = parser.parse_args()
    seed = given.seed if given.seed is not None else random.SystemRandom().randrange(1 << 32)
    given.report.parent.mkdir(parents=True, exist_ok=True)
    console = Console(soft_wrap=True, width=None if sys.stdout.isatty() else 140)
    soak = Soak(seed, given.seconds, set(given.faults), given.ways, given.pace, console)
    try:
        with tempfile.TemporaryDirectory(prefix="soak-") as folder:
            asyncio.run(soak.run(Path(folder), given.report.parent))
    except KeyboardInterrupt:
        return 130
    accounts, found = soak.ledger.accounts(), trends(soak.lives)
    show(console, soak, accounts, found)
    unbalanced = soak.ledger.faults()
    problems = [*soak.wrong, *unbalanced, *(text for each in found for text in each.problems())]
    report = {
        "seed": seed,
        "seconds": given.seconds,
        "faults": dict(soak.faults),
        "messages": {way: asdict(account) for way, account in accounts.items()},
        "processes": [asdict(each) for each in found],
        "tasks": soak.tasks,
        "problems": problems,
    }
    given.report.write_text(json.dumps(report, indent=2) + "\n", encoding="utf-8")
    for text in problems[:_LINES]:
        console.print(text, style="red", markup=False, highlight=False)
    console.print(
        f"{'Balanced' if not problems else f'{len(problems)} problems'}. Report: {given.report}", highlight=False
    )
    return bool(problems)


if __name__ == "__main__":
    sys.exit(main())
