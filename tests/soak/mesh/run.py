"""A bad week for a whole mesh: ``python -m tests.soak.mesh.run --seconds 1800 [--seed N]``. It needs root.

The time is divided into rounds of load and faults. After each round the mesh comes to rest: all that is owed has to
arrive, all copies have to agree, and the members are measured. Exit code 1 if a promise is broken or something grows.
Half of the members begin on the last release, and the first round upgrades them.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import random
import signal
import sys
import tempfile
import time
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Any

from benchmarks import last_release
from benchmarks.namespaces import NoNamespaces
from tests.soak.faults import KILL
from tests.soak.mesh.database import Database, database
from tests.soak.mesh.growth import Rest, growth
from tests.soak.mesh.holdings import measure
from tests.soak.mesh.ledger import MeshLedger
from tests.soak.mesh.member import Part
from tests.soak.mesh.network import Network, network
from tests.soak.mesh.seats import FOUNDER, SEATS, STEADY
from tests.soak.mesh.team import KINDS, REPLACE, RESTART, TAKEOVER, UPGRADE, Team, together
from tests.soak.process import Process

_LINES = 30
_WITH_A_START = KILL, RESTART, REPLACE, TAKEOVER, UPGRADE
_NO_MALLOC_CACHES = "GLIBC_TUNABLES=glibc.malloc.tcache_count=0"
"""The freed blocks that glibc keeps for each thread would count as used."""


@dataclass
class Week:
    """A run, and what is known of it."""

    options: argparse.Namespace
    ledger: MeshLedger = field(default_factory=MeshLedger)
    rests: list[Rest] = field(default_factory=list)
    settled_after: list[float] = field(default_factory=list)
    wrong: list[str] = field(default_factory=list)
    team: Team = field(init=False)

    def note_wrong(self, text: str) -> None:
        """Keep what must not happen, and say it at once."""
        self.wrong.append(text)
        if len(self.wrong) <= _LINES:
            print(f"WRONG at {time.monotonic():.1f}: {text}", flush=True)

    async def run(self, net: Network, store: Database, folder: Path) -> None:
        """Let the members live, and end them."""
        options, loop = self.options, asyncio.get_running_loop()
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
            loop.add_signal_handler(number, asyncio.current_task().cancel)
        first = Part(
            FOUNDER, 0, options.seed, str(folder / FOUNDER), None, options.pace, store.url, str(last_release.FOLDER)
        )

        def new_process(seat: str, part: Part) -> Process:
            command = net.hosts[seat].command("env", _NO_MALLOC_CACHES, sys.executable, "-m", "tests.soak.mesh.launch")
            (log := options.report.parent / f"{part.name}.log").unlink(missing_ok=True)
            return Process(command, part, log, self.ledger, self.note_wrong)

        self.team = team = Team(net, store, self.ledger, first, new_process, self.note_wrong)
        try:
            await team.start()
            begun = loop.time()
            for number in range(1, options.rounds + 1):
                await team.ask_all("stir")
                until = begun + options.seconds * number / options.rounds
                seed = f"{options.seed} {number}"
                await together(team.trouble(seed, set(options.faults), options.rate, until), team.upgrade(seed, until))
                await self._settle()
                self.rests.append(await self._measure())
                self._end_round(loop.time() - begun)
            # Only now, because reading the whole log leaves free pages resident, which would count as growth.
            for text in await team.compare_histories():
                self.note_wrong(f"at the last rest, {text}")
            await team.stop()
        except (TimeoutError, OSError) as error:
            self.note_wrong(f"the run has ended early: {error}")
        finally:
            await team.kill()

    async def _settle(self) -> None:
        seconds, disputes = await self.team.settle()
        self.settled_after.append(round(seconds, 1))
        for text in disputes:
            self.note_wrong(f"at rest {len(self.settled_after)}, {text}")

    async def _measure(self) -> Rest:
        members, totals = self.team.members.values(), self.ledger.totals()
        causes = {"events": totals["events_begun"], "successions": totals["members_removed"]}
        causes["starts"] = len(members) + sum(self.team.counts[kind] for kind in _WITH_A_START)
        holdings = await together(*map(measure, members))
        return Rest(causes, {each.name: held for each, held in zip(members, holdings, strict=True)})

    def _end_round(self, seconds: float) -> None:
        """Write the report so far, so that a problem can be looked into while the run goes on."""
        report = self.write_report()
        print(
            f"{seconds:5.0f} s  round {len(self.rests)}: {self.team.counts.total()} faults so far, "
            f"settled after {self.settled_after[-1]:.0f} s, {len(report['problems'])} problems",
            flush=True,
        )

    def problems(self) -> list[str]:
        """Return all that keeps the run from passing."""
        return [*self.wrong, *self.ledger.faults(), *growth(self.rests)]

    def write_report(self) -> dict[str, Any]:
        """Write and return everything. All times are of the machine's monotonic clock."""
        report = {
            "seed": self.options.seed,
            "seconds": self.options.seconds,
            "problems": self.problems(),
            "faults": dict(self.team.counts),
            "messages": {way: asdict(account) for way, account in self.ledger.accounts().items()},
            "totals": self.ledger.totals(),
            "settled_after": self.settled_after,
            "diary": self.team.diary,
            "rests": list(map(asdict, self.rests)),
        }
        self.options.report.write_text(json.dumps(report, indent=1) + "\n", encoding="utf-8")
        return report


def show(report: dict[str, Any]) -> None:
    """Print the summary."""
    print("Faults:", ", ".join(f"{count} × {kind}" for kind, count in report["faults"].items()) or "none")
    columns = ("accepted", "refused", "unsure", "arrived", "again", "lost", "undone", "twice", "astray")
    print(f"{'':6}", *(f"{column:>8}" for column in columns))
    for way, account in report["messages"].items():
        print(f"{way:6}", *(f"{account[column]:8}" for column in columns))
    print(", ".join(f"{name.replace('_', ' ')}: {count}" for name, count in report["totals"].items()))
    if rests := [rest["members"] for rest in report["rests"]]:
        steady = [name for name, seat in SEATS.items() if seat.fate == STEADY]
        ends = {name: [rests[at][name]["figures"] | rests[at][name] for at in (0, -1)] for name in steady}
        print("The members that are never killed, at the first rest and at the last:")
        print(f"{'':20}", *(f"{name:>17}" for name in steady))
        for figure in (*rests[0][FOUNDER]["figures"], "idle_bytes", "relayed_links"):
            print(f"{figure:20}", *(f"{each[figure]:8g}" for name in steady for each in ends[name]))
    for text in report["problems"][:_LINES]:
        print(text)


def main() -> int:
    """Run, print, write the report."""
    parser = argparse.ArgumentParser(description="The soak of a whole mesh.")
    parser.add_argument("--seconds", type=float, default=1800.0, help="until the last round ends; its rest follows")
    parser.add_argument("--rounds", type=int, default=4, help="the first is for warming up")
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 32), help="of what is sent and of the faults")
    parser.add_argument("--faults", nargs="*", choices=KINDS, default=KINDS, metavar="KIND", help=", ".join(KINDS))
    parser.add_argument("--rate", type=float, default=1.0, help="2 brings faults twice as often")
    parser.add_argument("--pace", type=float, default=1.0, help="messages a second of each member")
    parser.add_argument("--report", type=Path, default=Path("build/soak/mesh/report.json"), help="logs go beside it")
    week = Week(options := parser.parse_args())
    if not (last_release.FOLDER / "peercore").is_dir():
        sys.exit(f"The soak of the mesh needs the last release in {last_release.FOLDER}: run `make released`.")
    options.report.parent.mkdir(parents=True, exist_ok=True)
    print(f"Seed {options.seed}.", flush=True)
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.default_int_handler)  # so that the server ends and the namespaces are removed
    try:
        with network() as net, database(net.middle) as store, tempfile.TemporaryDirectory(prefix="soak-") as folder:
            asyncio.run(week.run(net, store, Path(folder)))
    except NoNamespaces as error:
        sys.exit(f"The soak of the mesh needs root and network namespaces: {error}")
    except KeyboardInterrupt, asyncio.CancelledError:
        return 130
    report = week.write_report()
    show(report)
    verdict = f"{len(report['problems'])} problems" if report["problems"] else "Balanced"
    print(f"{verdict}. Report: {options.report}")
    return bool(report["problems"])


if __name__ == "__main__":
    sys.exit(main())
