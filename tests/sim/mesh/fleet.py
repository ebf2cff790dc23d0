"""``python -m tests.sim.mesh.fleet [MEMBERS]`` runs a large mesh under the judge's rules. Exit code 1 if one is broken.

The members start at once with one ticket and work. Meanwhile a hub loses power, and ten members restart in turn.
The run prints what each part costs a member, so that runs of several sizes show what grows.
"""

from __future__ import annotations

import argparse
import asyncio
import resource
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager

from tests.sim.mesh.judge.faults import POWER, STOP
from tests.sim.mesh.judge.records import now
from tests.sim.mesh.judge.topics import Publication
from tests.sim.mesh.plan import WORK, Plan
from tests.sim.mesh.program.app import Step
from tests.sim.mesh.runs import fix_hashes, show
from tests.sim.mesh.seats import FLEET, FOUNDER, Seat
from tests.sim.mesh.simulation import Simulation

_HUBS, _RESTARTS = 3, 10
_WORK = (
    *("calls.call", "calls.stream", "mail.send", "topics.publish", "groups.send", "members.set_presence"),
    *("spaces.write", "spaces.append", "spaces.sync", "tasks.submit"),
)
_PACE = 3.0
_SETTLE_S, _PART_S = 10.0, 15.0
_LOOKS_A_SECOND = 10
"""The rate for all members together, since each look judges a whole list."""


def plan_for(members: int, seed: int) -> Plan:
    """Return a plan with the everyday work of each subject. Every fifth member of the fleet has no folder."""
    seats = [Seat(FOUNDER, is_admin=True), *(Seat(f"hub{number}", is_hub=True) for number in range(_HUBS))]
    seats += [
        Seat(
            f"m{number}", has_folder=number % 5 > 0, region="eu" if number % 2 else None, gpus=number % 3, ticket=FLEET
        )
        for number in range(members - len(seats))
    ]
    work = {kind: WORK[kind].weight for kind in _WORK}
    return Plan(seed, tuple(seats), work, {}, _PACE, 0, 0, look_every_s=members / _LOOKS_A_SECOND)


class Fleet(Simulation):
    """One story in place of the drawn faults."""

    async def _play(self) -> None:
        program = self.program
        self.world.max_turns *= len(self._plan.seats) // 10
        with self._measured("start"):
            await program.members.found()
            await self._recover()
            await asyncio.sleep(_SETTLE_S)
        with self._measured("idle"):
            await asyncio.sleep(_SETTLE_S)
        await self._publish(1)  # the first message takes every link, which builds the tree
        with self._measured("ten topic messages of 100 B"):
            await self._publish(10)
        with self._measured("all open a space"):
            await program.subjects["groups"].found_two()
            await program.subjects["tasks"].prepare()
            await program.subjects["spaces"].open_everywhere()
            await asyncio.sleep(_SETTLE_S)
        working = program.spawn(program.keep_working())
        with self._measured("work"):
            await asyncio.sleep(_PART_S)
        with program.hosts[1].kept_down(POWER):
            with self._measured("work, and a hub is lost"):
                await asyncio.sleep(_PART_S)
            with self._measured("work, and ten restart"):
                for host in self.world.dice("restarts").sample(program.hosts[1 + _HUBS :], _RESTARTS):
                    host.end(STOP)
                    await program.until(lambda host=host: host.app.is_running, f"{host} is back")
        working.cancel()
        with self._measured("the hub returns, and all rest"):
            await self._rest()

    async def _publish(self, count: int) -> None:
        """Publish one message after the other, to which nobody subscribes."""
        app = self.program.hosts[0].app
        for _ in range(count):
            (publication := Publication(Step(app), "$unheard")).length = 100
            await self.program.run_on(app, self.program.subjects["topics"].send(publication))
            await asyncio.sleep(0.5)

    @contextmanager
    def _measured(self, part: str) -> Iterator[None]:
        """Print what the block costs. The CPU time includes that of the simulator and the judge."""
        network, members = self.program.network, len(self._plan.seats)
        begun, cpu, before = now(), time.process_time(), network.sent.copy()
        yield
        sent, links = network.sent - before, [len(app.mesh.node.links) for app in self.program.present()]
        print(
            f"{part:30} {now() - begun:5.1f} s. Each member: {(time.process_time() - cpu) / members:5.3f} s of CPU, "
            f"{sent.total() / members / 1000:7.1f} kB sent (at most {max(sent.values()) / 1000:.0f}), "
            f"{sum(links) / len(links):.1f} links (at most {max(links)}).",
            flush=True,
        )


def main() -> int:
    """Run the fleet that the arguments ask for."""
    parser = argparse.ArgumentParser(description="Runs a large mesh in virtual time.")
    parser.add_argument("members", nargs="?", type=int, default=250)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--events", type=int, default=0, help="how many of a failure's last events to show")
    options = parser.parse_args()
    if options.members <= _HUBS + _RESTARTS:
        parser.error(f"a fleet needs more than {_HUBS + _RESTARTS} members")
    resource.setrlimit(resource.RLIMIT_NOFILE, resource.getrlimit(resource.RLIMIT_NOFILE)[1:] * 2)
    outcome = Fleet(plan_for(options.members, options.seed)).run()
    show(outcome, options.events, replay=f"python -m tests.sim.mesh.fleet {options.members} --seed {options.seed}")
    peak_mib = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss / 1024
    print(f"{len(outcome.judged)} rules have judged {outcome.judged.total():,} cases, in {peak_mib:.0f} MiB of memory.")
    return bool(outcome.problems)


if __name__ == "__main__":
    fix_hashes()
    sys.exit(main())
