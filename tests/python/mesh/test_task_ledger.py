"""Workers and submitters in real processes are killed and frozen at random, and no job is lost or has two results."""

import asyncio
import random
import signal
import subprocess
import sys
import time
from collections import defaultdict
from functools import partial

import ledger_member
import pytest
from waiting import SAFETY_S

WORKERS, SUBMITTERS = ["worker1", "worker2"], ["submitter1", "submitter2"]


class Team:
    def __init__(self, folder):
        self.folder, self.commands, self.processes = folder, {}, {}
        self.harmed = set()  # process ids
        (folder / "ledger").touch()

    def entries(self, kind):
        """The ledger's lines of one kind, by their subject."""
        found = defaultdict(list)
        for first, subject, *rest in map(str.split, (self.folder / "ledger").read_text().split("\n")[:-1]):
            if first == kind:
                found[subject].append(tuple(rest))
        return found

    async def until_none(self, missing):
        give_up = time.monotonic() + SAFETY_S
        while left := missing():
            assert time.monotonic() < give_up, sorted(left)[:10]
            await asyncio.sleep(0.1)

    async def add(self, name, *arguments):
        words = [sys.executable, ledger_member.__file__, name[:-1], name, *arguments]
        self.commands[name] = partial(subprocess.Popen, words, cwd=self.folder, stdin=subprocess.PIPE)
        await self.start(name)

    async def start(self, name):
        child = self.processes[name] = self.commands[name]()
        await self.until_none(lambda: {str(child.pid)} - set(self.entries("started")))

    def kill(self, name):
        with self.processes.pop(name) as child:
            self.harmed.add(str(child.pid))
            child.kill()
        return child.returncode

    async def restart(self, name, pause_s):
        assert self.kill(name) == -signal.SIGKILL
        await asyncio.sleep(pause_s)
        await self.start(name)

    async def freeze(self, name, pause_s):
        self.harmed.add(str(self.processes[name].pid))
        self.processes[name].send_signal(signal.SIGSTOP)
        await asyncio.sleep(pause_s)
        self.processes[name].send_signal(signal.SIGCONT)

    async def harm(self, names, chance, rounds, max_pause_s):
        for fault in [self.freeze, self.restart] * rounds:
            await asyncio.sleep(chance.random())
            await fault(chance.choice(names), max_pause_s * chance.random() ** 2)


@pytest.fixture
def team(tmp_path):
    yield (made := Team(tmp_path))
    for name in list(made.processes):
        made.kill(name)


def check_balance(team):
    runs, ended = team.entries("ran"), team.entries("ended")
    assert len(ended) > 20
    for job_id, outcomes in ended.items():
        submitter, number = job_id.split("-")[0], int(job_id.split("-")[1])
        assert len(set(outcomes)) == 1, f"{job_id} has several outcomes"
        harmed_runs = sum(process in team.harmed for (process,) in runs[job_id])
        assert len(runs[job_id]) - harmed_runs <= 1, f"{job_id} was repeated although its worker was well"
        if outcomes[0][0] != "failed":
            assert int(outcomes[0][0]) == (2 * number - 1 if number % 5 == 4 else number)
        elif number % 5 != 4 or ended[f"{submitter}-{number - 1}"][0][0] != "failed":
            assert len(team.harmed) >= 5, f"{job_id} has failed before five of its workers died"
            assert outcomes[0][1] == "WorkerDied"


@pytest.mark.parametrize("store", ["folder", "postgres"])
@pytest.mark.parametrize(
    ("victims", "rounds", "max_pause_s"),
    [
        pytest.param([WORKERS, SUBMITTERS], 1, 2, marks=pytest.mark.slow, id="short"),
        pytest.param([WORKERS, SUBMITTERS], 6, 16, marks=pytest.mark.soak, id="long"),
        pytest.param([SUBMITTERS], 6, 16, marks=pytest.mark.soak, id="submitters"),
    ],
)
async def test_the_ledger_balances(meshes, team, request, store, victims, rounds, max_pause_s):
    print("seed", seed := random.randrange(2**32))
    founder, url = await meshes.found(), [request.getfixturevalue("queue_url")] if store == "postgres" else []
    for names, arguments in ((WORKERS, []), (SUBMITTERS, url)):
        await asyncio.gather(*[team.add(name, await founder.invite(name), *arguments) for name in names])
    await asyncio.gather(*(team.harm(names, random.Random(f"{seed}{names}"), rounds, max_pause_s) for names in victims))
    if url:
        await asyncio.sleep(0.5)
        team.kill(SUBMITTERS[0])  # for good, so the other has to finish its jobs
    (team.folder / "enough").touch()
    await team.until_none(lambda: set(team.entries("accepted")) - set(team.entries("ended")))
    check_balance(team)
