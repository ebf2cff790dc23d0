"""A writer that is killed under load: all that was acknowledged is in the file, once, and the file is sound."""

import collections
import json
import random
import subprocess
import sys
from pathlib import Path

import pytest
from queue_files import execute, rows_of

WRITER = Path(__file__).with_name("queue_writer.py")
# What the row has to say once a line was printed. Later lines of the same message replace earlier ones.
STATES = {"put": ("pending", 0), "delivered": ("delivered", 0), "retried": ("pending", 1), "dead": ("failed", 1)}
# What may have come after a line, unacknowledged.
LATER = {"put": ("delivered", "retried"), "retried": ("dead",), "delivered": (), "dead": ()}


def killed_after(path, mode, tag, lines):
    """Run a writer, kill it once it has printed `lines` lines; all that it printed."""
    command = [sys.executable, str(WRITER), str(path), mode, tag]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as process:
        printed = [process.stdout.readline() for _ in range(lines)]
        process.kill()
        rest = process.stdout.read()
        errors = process.stderr.read()
    assert errors == b""
    assert all(printed)
    # A line is written with one system call, so all that is there is whole.
    return [line.split() for line in (b"".join(printed) + rest).decode().splitlines()]


def check(path, acknowledged):
    """The file is sound and holds each acknowledged message, once, at least as far as was acknowledged."""
    assert execute(path, "PRAGMA integrity_check") == [("ok",)]
    rows = rows_of(path)
    ids = collections.Counter(row["message_id"] for row in rows)
    assert [message_id for message_id, count in ids.items() if count > 1] == []
    found = {row["message_id"]: (row["status"], row["retry_count"]) for row in rows}
    for message_id, kind in acknowledged.items():
        allowed = [STATES[kind], *(STATES[later] for later in LATER[kind])]
        assert found.get(message_id) in allowed, (message_id, kind)
    for row in rows:
        assert json.loads(row["payload"])["id"] == row["message_id"]


def run_rounds(path, mode, rounds, seed):
    chance = random.Random(seed)
    acknowledged = {}
    for number in range(rounds):
        lines = killed_after(path, mode, f"{number}", chance.randint(1, 400))
        acknowledged.update({message_id: kind for kind, message_id in lines})
        if chance.random() < 0.5:
            check(path, acknowledged)  # otherwise the next writer finds what the killed one left
    check(path, acknowledged)
    return len(acknowledged)


@pytest.mark.integration
@pytest.mark.parametrize("mode", ["delete", "wal"])
def test_kill_9_loses_nothing_acknowledged(queue_path, mode):
    assert run_rounds(queue_path, mode, rounds=6, seed=1) > 100


@pytest.mark.soak
@pytest.mark.parametrize("mode", ["delete", "wal"])
@pytest.mark.parametrize("seed", range(4))
def test_kill_9_loses_nothing_acknowledged_for_long(queue_path, mode, seed):
    assert run_rounds(queue_path, mode, rounds=50, seed=seed) > 1000


@pytest.mark.parametrize("mode", ["delete", "wal"])
@pytest.mark.slow
def test_two_writers_one_of_them_killed(queue_path, mode):
    """The one that lives goes on with the file that the other left."""
    command = [sys.executable, str(WRITER), str(queue_path), mode, "lives"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as process:
        acknowledged = {}
        for number in range(3):
            lines = killed_after(queue_path, mode, f"dies {number}".replace(" ", "-"), 50)
            acknowledged.update({message_id: kind for kind, message_id in lines})
            for _ in range(50):
                kind, message_id = process.stdout.readline().decode().split()
                acknowledged[message_id] = kind
        process.kill()
        rest = process.stdout.read().decode().splitlines()
        assert process.stderr.read() == b""
    acknowledged.update({message_id: kind for kind, message_id in map(str.split, rest)})
    check(queue_path, acknowledged)
