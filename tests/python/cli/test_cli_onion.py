"""`python -m peercore onion`: relays in processes that find each other, and messages over them."""

from __future__ import annotations

import json
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from typing import Any

import pytest

pytestmark = pytest.mark.integration

COMMAND = [sys.executable, "-m", "peercore", "onion"]


class RelayProcess:
    """A relay, and the lines that it prints."""

    def __init__(self, *arguments: str) -> None:
        self.process = subprocess.Popen([*COMMAND, *arguments], stdout=subprocess.PIPE, text=True)
        first = self.line()
        self.peer_id, (self.address,) = first["peer_id"], first["addresses"]

    def line(self) -> Any:
        """The next line, which is JSON."""
        assert self.process.stdout is not None
        return json.loads(self.process.stdout.readline())

    def __enter__(self) -> RelayProcess:
        return self

    def __exit__(self, *_: object) -> None:
        self.process.kill()
        self.process.communicate()


@pytest.fixture(scope="module")
def relays() -> Iterator[list[RelayProcess]]:
    """Three that know of each other by the first one."""
    with ExitStack() as stack:
        first = stack.enter_context(RelayProcess())
        others = [stack.enter_context(RelayProcess("--join", first.address)) for _ in range(2)]
        yield [first, *others]


def run(*arguments: str) -> tuple[int, str, str]:
    """Return exit code, output and errors of one call."""
    ended = subprocess.run([*COMMAND, *arguments], capture_output=True, text=True, timeout=60, check=False)
    return ended.returncode, ended.stdout, ended.stderr


def test_a_message_goes_to_a_node_whose_address_is_not_given(relays: list[RelayProcess]) -> None:
    first, _, last = relays
    given = ("send", last.peer_id, "note", '{"n": [1, null]}', "--join", first.address, "--hops", "2")
    assert run(*given) == (0, "", "")
    assert last.line() == {"anonymous": True, "type": "note", "payload": {"n": [1, None]}}
    assert run(*given, "--request") == (0, '{"n": [1, null]}\n', "")


@pytest.mark.slow
def test_too_few_relays_are_a_line_and_an_exit_code(relays: list[RelayProcess]) -> None:
    first, _, last = relays
    code, output, errors = run("send", last.peer_id, "note", "--join", first.address, "--hops", "5", "--timeout", "3")
    assert (code, output) == (1, "")
    assert errors == "peercore: 5 relays are needed, 2 are known\n"


@pytest.mark.parametrize(
    ("arguments", "text"),
    [
        (["send", "a" * 64, "note"], "--join"),
        (["send", "a" * 64, "note", "{", "--join", "tcp://127.0.0.1:1"], "not JSON"),
        (["send", "a" * 64, "note", "--join", "tcp://127.0.0.1:1", "--hops", "6"], "--hops"),
        (["send", "a", "note", "--join", "tcp://127.0.0.1:1"], "not a peer id"),
    ],
)
@pytest.mark.slow
def test_wrong_usage_exits_with_2(arguments: list[str], text: str) -> None:
    code, _, errors = run(*arguments)
    assert code == 2
    assert text in errors


@pytest.mark.slow
def test_ctrl_c_ends_a_relay() -> None:
    with RelayProcess() as relay:
        relay.process.send_signal(signal.SIGINT)
        assert relay.process.wait(30) == 130
