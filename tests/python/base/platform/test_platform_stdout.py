"""Noticing that the reader of stdout has gone."""

import os
import select
import threading
import time
from contextlib import redirect_stdout
from pathlib import Path
from types import SimpleNamespace

import pytest

from peercore.base.platform import stdout as platform_stdout
from peercore.base.platform.stdout import reader_watch


def test_it_fires_when_the_reader_of_a_pipe_goes() -> None:
    reader, writer = os.pipe()
    with open(writer, "w") as stdout, redirect_stdout(stdout), reader_watch() as polled, reader_watch() as selected:
        print("unread", flush=True)
        assert not polled.poll(0)
        assert select.select([selected], [], [], 0.05)[0] == []
        os.close(reader)
        assert polled.poll(10)
        assert select.select([selected], [], [], 10)[0] == [selected]


def test_it_never_fires_for_a_file(tmp_path: Path) -> None:
    with (tmp_path / "output").open("w") as stdout, redirect_stdout(stdout), reader_watch() as watch:
        assert not watch.poll(0.01)


@pytest.mark.parametrize("events", [[], [(1, select.POLLNVAL)]], ids=["file", "terminal"])
def test_a_poll_that_returns_early_as_on_macos_neither_fires_it_nor_leaves_a_thread(
    monkeypatch: pytest.MonkeyPatch, events: list[tuple[int, int]]
) -> None:
    monkeypatch.setattr(platform_stdout, "POSIX", True)
    monkeypatch.setattr(select, "poll", lambda: SimpleNamespace(register=lambda *_: None, poll=lambda _: events))
    earlier = set(threading.enumerate())
    with reader_watch() as watch:
        assert select.select([watch], [], [], 0.1)[0] == []
        (thread,) = set(threading.enumerate()) - earlier
        start = time.monotonic()
        assert not watch.poll(0.05)
        assert time.monotonic() - start > 0.04
    thread.join(10)
    assert not thread.is_alive()
