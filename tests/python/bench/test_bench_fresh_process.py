"""Work of the benchmark in a process of its own: what comes back from there, and that it never stays behind."""

from __future__ import annotations

import os
import signal
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path

import pytest

from peercore.bench import fresh_process
from peercore.bench.rounds import ResultsDiffer


@pytest.fixture(autouse=True)
def importable(monkeypatch: pytest.MonkeyPatch) -> None:
    """The other process finds the functions of this module."""
    monkeypatch.chdir(Path(__file__).parents[__name__.count(".")])


def report(announce: Callable[[str], object], done: Callable[[], object]) -> int:
    for name in ("first", "second"):
        announce(name)
        done()
    return os.getpid()


def differ() -> None:
    raise ResultsDiffer("1 here, 2 there")


def die() -> None:
    os.kill(os.getpid(), signal.SIGKILL)


def work_on(file: Path, begun: Callable[[], object]) -> None:
    try:
        file.touch()
        begun()
        time.sleep(60)
    finally:
        time.sleep(0.5)  # longer than subprocess waits for a child after Ctrl-C
        file.unlink()


@pytest.mark.integration
def test_callbacks_run_here_and_each_work_in_another_process() -> None:
    heard: list[str] = []
    processes = {fresh_process.call(report, heard.append, lambda: heard.append("done")) for _ in range(2)}
    assert heard == ["first", "done", "second", "done"] * 2
    assert len(processes - {os.getpid()}) == 2


def test_an_error_is_raised_here_and_says_where_it_was() -> None:
    with pytest.raises(ResultsDiffer, match="1 here, 2 there") as raised:
        fresh_process.call(differ)
    assert "in differ" in str(raised.value.__cause__)


def test_a_process_that_dies_is_an_error() -> None:
    with pytest.raises(ChildProcessError, match="died, with code -9"):
        fresh_process.call(die)


@pytest.mark.slow
def test_interrupted_work_cleans_up_and_says_nothing(tmp_path: Path, capfd: pytest.CaptureFixture[str]) -> None:
    def interrupt() -> None:
        assert (tmp_path / "in use").exists()
        raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        fresh_process.call(partial(work_on, tmp_path / "in use"), interrupt)
    assert not (tmp_path / "in use").exists()
    assert capfd.readouterr().err == ""
