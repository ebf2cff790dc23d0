"""`python -m peercore node`: a node in a process, pinged and sent to by others."""

from __future__ import annotations

import asyncio
import json
import os
import re
import signal
import subprocess
import sys
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest
from stack_process import python

from peercore import Identity, Node

pytestmark = pytest.mark.integration

COMMAND = [sys.executable, "-m", "peercore", "node"]


def run(*arguments: str) -> tuple[int, str, str]:
    """Return exit code, output and errors of one call."""
    ended = subprocess.run([*COMMAND, *arguments], capture_output=True, text=True, timeout=60, check=False)
    return ended.returncode, ended.stdout, ended.stderr


class Shown:
    """A node in a process, and the lines that it prints."""

    def __init__(self, *arguments: str) -> None:
        self.process = subprocess.Popen(
            [*COMMAND, *arguments], stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True
        )
        first = self.line()
        self.peer_id, (self.address,) = first["peer_id"], first["addresses"]

    def line(self) -> Any:
        assert self.process.stdout is not None
        return json.loads(self.process.stdout.readline())


@pytest.fixture
def shown(tmp_path: Path) -> Iterator[Shown]:
    node = Shown("--identity", str(tmp_path / "node.pem"), "--listen", f"unix://{tmp_path}/node.sock")
    yield node
    node.process.kill()
    node.process.communicate()


def test_it_shows_what_it_is_sent(shown: Shown) -> None:
    assert run("send", shown.address, "note", '{"n": [1, null]}') == (0, "", "")
    line = shown.line()
    assert (line["type"], line["payload"]) == ("note", {"n": [1, None]})
    code, output, _ = run("send", shown.address, "ask", "[1]", "--request", "--peer-id", shown.peer_id)
    assert (code, json.loads(output)) == (0, [1])


async def test_what_json_has_not_is_shown_in_a_form_of_its_own(shown: Shown) -> None:
    payload = {b"k": 1, (1, None): [b"\x01", {2}], datetime(2026, 1, 2, tzinfo=UTC): frozenset([b"\x02"])}
    deep: Any = payload
    for _ in range(250):
        deep = {3: deep}
    async with Node(Identity.create(), None) as own:
        peer = await own.dial(shown.address)
        for value in (payload, deep):
            assert await own.request(peer, "note", value) == value
            line = shown.line()["payload"]
            while "3" in line:
                line = line["3"]
            assert line == {
                '{"$hex": "6b"}': 1,
                "[1, null]": [{"$hex": "01"}, [2]],
                "2026-01-02T00:00:00+00:00": [{"$hex": "02"}],
            }


def test_ping_tells_who_answers_and_how_fast(shown: Shown) -> None:
    code, output, _ = run("ping", shown.address, "--count", "3")
    assert code == 0
    assert output.startswith(shown.peer_id)
    assert "3 responses" in output


def test_its_identity_stays(shown: Shown, tmp_path: Path) -> None:
    assert Identity.load(tmp_path / "node.pem").peer_id == shown.peer_id
    assert (tmp_path / "node.pem").stat().st_mode & 0o777 == 0o600


@pytest.mark.slow
def test_what_goes_wrong_is_said_in_one_line(shown: Shown) -> None:
    for arguments, word in (
        (("ping", "tcp://127.0.0.1:1"), "refused"),
        (("ping", shown.address, "--peer-id", "0" * 64), "peer"),
    ):
        code, output, error = run(*arguments)
        assert (code, output, len(error.splitlines())) == (1, "", 1)
        assert word in error
    code, _, error = run("ping", "http://x")
    assert (code, "not a node address" in error) == (2, True)
    assert run("send", shown.address, "note", "{")[0] == 2
    code, _, error = run("--identity", "node.pem", "ping", shown.address)
    assert (code, "options must come after the 'ping' subcommand" in error) == (2, True)


@pytest.mark.slow
def test_ctrl_c_ends_it(shown: Shown) -> None:
    os.kill(shown.process.pid, signal.SIGINT)
    assert shown.process.wait(30) == 130


@pytest.mark.slow
def test_a_relay_reaches_it(shown: Shown) -> None:
    command = [*COMMAND, "relay", f"{shown.peer_id}={shown.address}"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as relay:
        assert relay.stdout is not None
        (address,) = json.loads(relay.stdout.readline())["addresses"]
        assert run("ping", address, "--peer-id", shown.peer_id, "--count", "1")[0] == 0
        assert "peer_id is missing" in run("ping", address)[2]
        relay.send_signal(signal.SIGINT)
        assert relay.wait(30) == 130
    assert run("relay", "nobody")[0] == 2


@pytest.mark.slow
async def test_doctor_links_to_it_and_shows_its_links_to_its_operator(tmp_path: Path) -> None:
    def doctor(*arguments: str) -> tuple[int, str]:
        ended = python("-m", "peercore", "doctor", *arguments, cwd=tmp_path, environ={"COLUMNS": "200"})
        return ended.returncode, ended.stdout

    operator = Identity.create()
    operator.save(tmp_path / "operator.pem")
    shown = Shown("--status-for", operator.peer_id)
    try:
        async with Node(Identity.create(), None) as other:
            await other.request(await other.dial(shown.address), "ping")
            code, output = await asyncio.to_thread(doctor, "--node", shown.address, "--identity", "operator.pem")
            assert code == 0
            assert f"links of {shown.address}" in output
            assert re.search(rf"\d ms .* {other.peer_id}", output)
            assert f"ok: {shown.peer_id}: Noise_XX" in output
            assert operator.peer_id not in output
        code, output = doctor("--json", "--node", shown.address, "--node", "tcp://127.0.0.1:1")
    finally:
        shown.process.kill()
        shown.process.communicate()
    report = json.loads(output)
    assert (code, report["links"]) == (1, {shown.address: None})
    assert [check["name"] for check in report["checks"] if not check["ok"]] == ["link to tcp://127.0.0.1:1"]
