"""The act `switch`: it plays, checks itself, and leaves nothing behind."""

from __future__ import annotations

import glob
import json
import re
import signal
import subprocess
import sys
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from demo_processes import alive, children, until

from peercore.base.shared_memory import path_of
from peercore.bench import baseline
from peercore.demo import switch
from peercore.demo.stage import Stage
from peercore.demo.switch import NATIVE, PLAIN, WORK

pytestmark = pytest.mark.integration

MODULES = {PLAIN: dict.fromkeys(WORK, "services.x"), NATIVE: dict.fromkeys(WORK, "peercore.x")}


def files_of_the_store(said: str) -> list[Path]:
    (store,) = re.findall(r"shm://([\w-]+)", said)
    return [Path(each) for each in glob.glob(path_of(f"{store}.*"))]


def descendants(pid: int) -> list[int]:
    return [each for child in children(pid) for each in (child, *descendants(child))]


@pytest.mark.extended
def test_the_stack_is_switched_whatever_the_user_has_set(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PEERCORE_LIMITER_STORE", "nonsense")
    said: list[str] = []
    result = switch.play(Stage(tmp_path, said.append))
    assert result.problems() == []
    assert (result.different, result.admitted_apart, result.admitted_shared) == ([], 30, 10)
    assert json.loads(json.dumps(result.as_dict()))["request_us"].keys() == {PLAIN, NATIVE}
    assert re.findall(r"\[cyan](\w+)", "".join(said)) == ["registry", "router", "pool", "queue", "limiter"]
    assert result.as_dict()["limiter"] == {PLAIN: "services.rate_limiter", NATIVE: "peercore.services.rate_limiter"}
    assert "$ python -m uvicorn server:app" in "".join(said)
    assert "$ python -m peercore run --compat v1.2 -m uvicorn server:app" in "".join(said)
    assert re.findall(r"peercore run (\S+ \S+)", "".join(said)) == ["--compat v1.2"] * 3
    assert files_of_the_store("".join(said)) == []


@pytest.mark.extended
@pytest.mark.slow
def test_without_a_checkout_the_second_half_plays(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(baseline, "checkout", lambda: None)
    said: list[str] = []
    result = switch.play(Stage(tmp_path, said.append))
    assert (result.problems(), result.different, list(result.request_us)) == ([], None, [NATIVE])
    assert "requires a source checkout" in said[1]


@pytest.mark.extended
@pytest.mark.slow
@pytest.mark.parametrize(("how", "sight"), [(signal.SIGINT, "shm://"), (signal.SIGKILL, "--workers")])
def test_no_worker_outlives_the_demonstration(how: signal.Signals, sight: str) -> None:
    command = [sys.executable, "-m", "peercore", "demo", "switch", "--no-compare"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        line = until(lambda: found if sight in (found := process.stdout.readline()) else None, "the command")
        if how is signal.SIGINT:
            until(lambda: files_of_the_store(line), "the store")
        started = until(lambda: found if len(found := descendants(process.pid)) > 5 else None, "the workers")
        process.send_signal(how)
        process.wait()
    until(lambda: not any(map(alive, started)), "the end of every process")
    assert how is signal.SIGKILL or files_of_the_store(line) == []


@pytest.mark.parametrize(
    ("changes", "says"),
    [
        ({"different": ["/login"]}, "the responses to /login differ"),
        (
            {"modules": {NATIVE: MODULES[NATIVE] | {"pool": "services.x"}}},
            "peercore, the pool was imported from services.",
        ),
        (
            {"modules": {PLAIN: MODULES[PLAIN] | {"limiter": "peercore.x"}}},
            "pure Python, the limiter was imported from",
        ),
        ({"work": WORK | {"queue": []}}, "the queue returned [], expected"),
        ({"statuses": [500]}, "got status codes [500]"),
        ({"admitted_apart": 10}, "per-worker limits allowed 10 logins"),
        ({"admitted_shared": 11}, "the shared limit allowed 11 logins"),
    ],
)
def test_the_act_checks_itself(changes: dict[str, Any], says: str) -> None:
    fine = switch.Switch(MODULES, {PLAIN: 2.0, NATIVE: 1.0}, [200, 404, 429], [], WORK, 30, 10)
    (problem,) = replace(fine, **changes).problems()
    assert says in problem
