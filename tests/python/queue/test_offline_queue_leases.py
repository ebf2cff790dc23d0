"""Workers in four processes on one file, killed at random: all arrives, and nothing while another has its lease."""

import asyncio
import collections
import random
import subprocess
import sys
import time
from datetime import UTC, datetime
from pathlib import Path

import pytest
from queue_files import TIMEOUT_S, execute, put

from peercore.services.persistent_offline_queue import PersistentOfflineQueue

WORKER = Path(__file__).with_name("queue_worker.py")
WORKERS = 4


class Fleet:
    """Worker processes on one file; one that is killed is replaced."""

    def __init__(self, path, log, lease_seconds):
        self.path, self.log, self.lease_seconds = path, log, lease_seconds
        self.started = 0
        self.processes = [self.start() for _ in range(WORKERS)]

    def start(self):
        self.started += 1
        command = [sys.executable, "-W", "error", str(WORKER), str(self.path), str(self.log)]
        command += [f"worker-{self.started}", str(self.lease_seconds)]
        return subprocess.Popen(command, stdin=subprocess.PIPE, stderr=subprocess.PIPE)

    def kill(self, index):
        self.end(self.processes[index], killed=True)
        self.processes[index] = self.start()

    def end(self, process, killed=False):
        if killed:
            process.kill()
        _, errors = process.communicate(timeout=TIMEOUT_S)
        assert (process.returncode, errors) == (-9 if killed else 0, b"")

    def stop(self):
        for process in self.processes:
            self.end(process)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        for process in self.processes:
            process.kill()
            with process:  # closes its pipes and waits for it
                pass


def wait_until(condition, timeout=TIMEOUT_S):
    give_up = time.monotonic() + timeout
    while not condition():
        assert time.monotonic() < give_up
        time.sleep(0.005)


def lines_of(log):
    return [line.split() for line in log.read_text().split("\n")[:-1]] if log.exists() else []


def check_leases(lines):
    """Whoever sent a message held its lease then, and nobody else began before that was over."""
    faults, earlier = [], collections.defaultdict(list)
    gave_back = {tuple(line[1:3]) for line in lines if line[0] == "end" and line[4] == "False"}
    for _, message_id, name, when, owner, until in sorted(
        (line for line in lines if line[0] == "start"), key=lambda line: float(line[3])
    ):
        for other, other_until in earlier[message_id]:
            if other != name and float(when) < other_until and (message_id, other) not in gave_back:
                faults.append(("two at a time", message_id, name, other))
        if until == "unknown":
            continue
        end = datetime.fromisoformat(until).timestamp()
        if end < float(when) or not owner.startswith(f"{name}:"):
            faults.append(("sent without a lease", message_id, name, owner))
        earlier[message_id].append((name, end))
    return faults


def deliver(path, log, count, kills, lease_seconds, seed):
    """Let a fleet deliver messages while its workers are killed one after the other; the log."""

    async def fill(size):
        async with PersistentOfflineQueue(str(path), busy_timeout=TIMEOUT_S) as queue:
            return await asyncio.gather(
                *(put(queue, f"peer {number % 10}", max_retries=1000) for number in range(size))
            )

    def left():
        return execute(path, "SELECT COUNT(*) FROM messages WHERE status <> 'delivered'")[0][0]

    def have_sent(workers):
        """Add messages until so many have sent one: the others can empty the queue while a process starts."""
        if left():
            return False
        if len({line[2] for line in lines_of(log)}) >= workers:
            return True
        sent.extend(asyncio.run(fill(20)))
        return False

    sent, chance = asyncio.run(fill(20)), random.Random(seed)
    with Fleet(path, log, lease_seconds) as fleet:
        wait_until(lambda: have_sent(WORKERS))
        sent.extend(asyncio.run(fill(count)))
        for number in range(kills):
            wait_until(lambda goal=count * (number + 1) // (2 * kills): count - left() >= goal)
            fleet.kill(chance.randrange(WORKERS))
        wait_until(lambda: have_sent(WORKERS + 1), timeout=TIMEOUT_S + count / 20)
        fleet.stop()
    assert {line[1] for line in lines_of(log) if line[0] == "end" and line[4] == "True"} >= set(sent)
    assert execute(path, "PRAGMA integrity_check") == [("ok",)]
    assert execute(path, "SELECT COUNT(*) FROM peercore_leases") == [(0,)]
    return lines_of(log)


@pytest.mark.slow
def test_four_workers_with_random_kills(queue_path, tmp_path):
    lines = deliver(queue_path, tmp_path / "log", count=200, kills=3, lease_seconds=1.0, seed=1)
    assert check_leases(lines) == []
    assert len([line for line in lines if "unknown" not in line]) > len(lines) // 2
    assert len({line[2] for line in lines}) > WORKERS


@pytest.mark.soak
@pytest.mark.parametrize("seed", range(2))
def test_four_workers_with_random_kills_for_long(queue_path, tmp_path, seed):
    lines = deliver(queue_path, tmp_path / "log", count=5000, kills=40, lease_seconds=1.0, seed=seed)
    assert check_leases(lines) == []


def start(name, second, until, owner=None):
    """A line of the log: times are seconds of 1970."""
    end = datetime.fromtimestamp(until, UTC).isoformat()
    return ["start", "m", name, str(second), owner or f"{name}:1", end]


@pytest.mark.parametrize(
    ("later", "expected"),
    [
        ([start("worker-2", 103, 109)], ["two at a time"]),
        ([["end", "m", "worker-1", "101", "True"], start("worker-2", 103, 109)], ["two at a time"]),
        ([["end", "m", "worker-1", "101", "False"], start("worker-2", 103, 109)], []),
        ([start("worker-2", 106, 109)], []),
        ([start("worker-2", 106, 105)], ["sent without a lease"]),
        ([start("worker-2", 106, 109, owner="nobody")], ["sent without a lease"]),
        ([start("worker-2", 106, 109, owner="worker-1:1")], ["sent without a lease"]),
    ],
)
def test_the_check_finds_what_it_looks_for(later, expected):
    assert [fault[0] for fault in check_leases([start("worker-1", 100, 105), *later])] == expected
