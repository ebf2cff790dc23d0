"""The mesh commands as the first process of a container."""

import json
import os
import signal
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

import pytest
from privileges import run_privileged
from waiting import SAFETY_S

pytestmark = pytest.mark.integration

ORPHANS = """
import os, subprocess, time
from peercore.cli.first_process import leave_pid_1

leave_pid_1()
own = subprocess.Popen(["sh", "-c", "exit 7"])
orphans = subprocess.check_output(["sh", "-c", "for each in 1 2 3; do sleep 0.05 & echo $!; done"]).split()
while any(os.path.exists(b"/proc/" + each) for each in orphans):
    time.sleep(0.01)
raise SystemExit(own.wait())
"""
SLOW_MODULE = "import time\nprint('importing', flush=True)\ntime.sleep(600)\n"


@contextmanager
def container(*arguments):
    unshare = ["unshare", "--pid", "--fork", "--mount-proc", "--kill-child"]
    run_privileged(*unshare, "true")
    with subprocess.Popen([*unshare, sys.executable, *arguments], stdout=subprocess.PIPE, text=True) as process:
        try:
            yield process
        finally:
            process.kill()


def send(process, number):
    os.kill(int(Path(f"/proc/{process.pid}/task/{process.pid}/children").read_text()), number)


def test_orphans_are_reaped_and_the_statuses_of_own_children_stay():
    with container("-c", ORPHANS) as process:
        assert process.wait(SAFETY_S) == 7


def test_sigterm_stops_a_member_cleanly():
    with container("-m", "peercore", "mesh", "up", "--create", "--ephemeral", "--listen", "tcp://127.0.0.1:0") as up:
        assert json.loads(up.stdout.readline())["ticket"]
        send(up, signal.SIGTERM)
        assert up.wait(SAFETY_S) == 0


def test_sigterm_ends_a_worker_that_has_no_handler_yet(tmp_path):
    (module := tmp_path / "slow.py").write_text(SLOW_MODULE)
    with container("-m", "peercore", "mesh", "worker", module) as worker:
        assert worker.stdout.readline() == "importing\n"
        send(worker, signal.SIGTERM)
        assert worker.wait(SAFETY_S) == 128 + signal.SIGTERM
