"""Every command with what it cannot use: a line on stderr, an exit code, nothing written, no traceback.

A new command needs a row in `REFUSED` and one in `PRINTING`.
"""

from __future__ import annotations

import asyncio
import contextlib
import importlib
import io
import json
import os
import shutil
import sqlite3
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, TextIO

import pytest
import typer
from agents import record
from queue_command import digest, mixed_file

import peercore
from peercore import cli
from peercore.bench import environment
from peercore.bench.report import Report, Row, Section
from peercore.bench.rounds import Spread

pytestmark = pytest.mark.integration

NO_MESH = ["--home", "missing"]
FOUND = ["--create", "--listen", "tcp://127.0.0.1:0", *NO_MESH]
NOWHERE = "tcp://127.0.0.1:1"
PEER = "0" * 64
DEEP = "[" * 100_000
NO_QUEUE = {
    "missing": "no such file",
    "file/below": "no such file",  # root may do anything, but not this
    "folder": "a directory, not a queue file",
    "rubbish": "not a database",
    "empty": "an empty file",
    "cut.db": "malformed",
    "list.json": "not a database",
}
NO_REGISTRY = {
    "missing": "no such file",
    "file/below": "Not a directory",
    "folder": "regular file",
    "rubbish": "not JSON",
    "empty": "not JSON",
    "queue.db": "not JSON",
    "list.json": "neither a registry file",
}
NO_KEY = {"folder": "not a regular file", "rubbish": "no Ed25519 private key", "empty": "no Ed25519 private key"}
NO_PLACE = {"file/below": "Not a directory"}
NO_OUTPUT = {"file/below": "File exists", "folder": "Is a directory"}


RECORD = {"message_id": "m", "sender_id": "a", "recipient_id": "b", "message_type": "note", "payload": "1"}
RECORD |= {"status": "pending", "priority": 5, "retry_count": 0, "max_retries": 5}


def each(kinds: dict[str, str], *words: str, code: int = 1) -> list[tuple[list[str], int, str]]:
    """Return a row for every kind of file, which takes the place of FILE in the words."""
    return [([kind if word == "FILE" else word for word in words], code, text) for kind, text in kinds.items()]


# Command -> words behind it, exit code, part of the last line on stderr.
REFUSED: dict[str, list[tuple[list[str], int, str]]] = {
    "agent": [(["nonsense"], 2, "nonsense")],
    "agent call": [
        *each(NO_KEY, f"{PEER}:b", "m", "--bootstrap", NOWHERE, "--identity", "FILE", code=2),
        ([f"{PEER}:b", "m"], 2, "--bootstrap"),
        ([f"{PEER}:b", "m", "{", "--bootstrap", NOWHERE], 2, "not JSON"),
    ],
    "agent connect": [([], 2, "NODE:NAME"), ([f"{PEER}:b"], 2, "--bootstrap")],
    "agent id": [([], 2, "--identity"), *each(NO_KEY, "--identity", "FILE", code=2)],
    "agent ls": [([], 2, "--bootstrap"), (["--bootstrap", "nonsense"], 2, "nonsense")],
    "agent serve": [
        (["name"], 2, "COMMAND"),
        (["name", "--", "nonsense"], 2, "no such program"),
        (["name", "--", "TZ=UTC", "date"], 2, "prefix it with `env`"),
    ],
    "bench": [
        (["nonsense"], 2, "no benchmark"),
        (["--against", "missing"], 2, "does not exist"),
        (["--folder", "file"], 2, "is a file"),
        *each(NO_OUTPUT, "--json", "FILE", code=2),
        *each(NO_OUTPUT, "--markdown", "FILE", code=2),
        *each(NO_OUTPUT, "--plot", "FILE", code=2),
        (["--plot", "report.xyz"], 2, "unsupported format"),
    ],
    "dashboard": [(["word"], 2, "word")],
    "demo": [(["--seconds", "1"], 2, "--seconds"), (["word"], 2, "word")],
    "dht": [([], 2, ""), (["nonsense"], 2, "nonsense")],
    "dht find": [([], 2, "capability"), (["sum"], 2, "no bootstrap node")],
    "dht get": [(["key"], 2, "no bootstrap node"), (["key", "--bootstrap", NOWHERE], 2, "udp://")],
    "dht serve": [(["--listen", "nonsense"], 2, "nonsense")],
    "dht set": [(["key"], 2, "value"), (["key", "value"], 2, "no bootstrap node")],
    "doctor": [
        (["missing"], 2, "does not exist"),
        (["file"], 2, "is a file"),
        (["folder", "folder"], 2, "unexpected"),
        (["--node", "127.0.0.1"], 2, "--node"),
    ],
    "node": [
        *each(NO_KEY, "--identity", "FILE", code=2),
        *each(NO_PLACE, "--identity", "FILE"),
        (["--listen", "nonsense", "--identity", "new.pem"], 2, "nonsense"),
        (["--listen", "tpc://127.0.0.1:9"], 2, "expected the scheme"),
        (["--listen", "unix://file/below"], 2, "file/below"),
        (["--listen", "unix:///dev/null/below"], 1, "null/below"),
        (["--status-for", "nobody"], 2, "not a peer id"),
        (["nonsense"], 2, "nonsense"),
    ],
    "node check": [
        *each(NO_KEY, "relay://127.0.0.1:1", "--identity", "FILE", code=2),
        ([], 2, "SERVER"),
        ([NOWHERE], 2, "expected relay://host:port"),
        (["relay:///run/relay"], 1, "no outside address"),
        (["relay://127.0.0.1:1"], 1, "refused"),
    ],
    "node ping": [
        *each(NO_KEY, NOWHERE, "--identity", "FILE", code=2),
        ([], 2, "address"),
        (["nonsense"], 2, "nonsense"),
        ([NOWHERE, "--peer-id", "nobody"], 2, "not a peer id"),
        ([NOWHERE], 1, "refused"),
        ([NOWHERE, "--count", "0"], 2, "--count"),
    ],
    "node send": [
        *each(NO_KEY, NOWHERE, "note", "--identity", "FILE", code=2),
        ([NOWHERE], 2, "TYPE"),
        ([NOWHERE, "note", "{"], 2, "not JSON"),
        ([NOWHERE, "note", "hello"], 2, "needs double quotes"),
        ([NOWHERE, "note", DEEP, "--identity", "new.pem"], 2, "nested too deeply"),
        ([NOWHERE, "note"], 1, "refused"),
        ([NOWHERE, "note", "--", "-5"], 1, "refused"),
        ([NOWHERE, "gr\udcfcn"], 2, "not UTF-8"),
        ([NOWHERE, "note", '"gr\udcfcn"'], 2, "not UTF-8"),
    ],
    "node relay": [
        ([], 2, "PEER_ID"),
        (["nobody"], 2, "nobody"),
        ([f"nobody={NOWHERE}"], 2, "not a peer id"),
        ([f"{PEER}=nowhere"], 2, "nowhere"),
        ([f"{PEER}={NOWHERE}", f"{PEER}={NOWHERE}0"], 2, "two addresses"),
        (["--allow", "nobody"], 2, "not a peer id"),
    ],
    "onion": [
        *each(NO_KEY, "--identity", "FILE", code=2),
        (["--join", NOWHERE], 1, "refused"),
        (["--join", "127.0.0.1"], 2, "--join"),
        (["--listen", "nonsense"], 2, "nonsense"),
    ],
    "onion send": [
        ([PEER, "note"], 2, "--join"),
        (["nobody", "note", "--join", NOWHERE], 2, "not a peer id"),
        ([PEER, "note", "{", "--join", NOWHERE], 2, "not JSON"),
        ([PEER, "note", DEEP, "--join", NOWHERE], 2, "nested too deeply"),
        ([PEER, "note", "--join", NOWHERE], 1, "refused"),
    ],
    "topic": [([], 2, ""), (["nonsense"], 2, "nonsense")],
    "topic pub": [
        (["t", "1"], 2, "--join"),
        (["a/#", "--join", NOWHERE], 2, "wildcard"),
        (["t", "--join", "127.0.0.1:1"], 2, "--join"),
        (["t", "--join", "relay://127.0.0.1:1"], 2, "peer id"),
        (["t", "{", "--join", NOWHERE], 2, "not JSON"),
        (["t", "1", "--join", NOWHERE], 1, "refused"),
    ],
    "topic sub": [
        (["a#"], 2, "whole level"),
        (["t", "--join", "127.0.0.1:1"], 2, "--join"),
        (["t", "--listen", "tcp://127.0.0.1:99999"], 2, "--listen"),
        (["t", "--join", "RELAY://127.0.0.1:1"], 2, "peer id"),
        (["t", "--qos", "2"], 2, "--qos"),
        (["t", "--join", NOWHERE], 1, "refused"),
    ],
    "mailbox": [([], 2, ""), (["nonsense"], 2, "nonsense")],
    "mailbox serve": [
        (["--allow", PEER, "--identity", "mailbox.pem", "--ttl", "nan"], 2, "--ttl"),
        (["mysql://db/mail", "--allow", PEER, "--identity", "mailbox.pem"], 2, "mysql"),
        ([], 2, "--allow"),
        (["--allow", PEER], 2, "--identity"),
        (["--allow", "bob"], 2, "bob"),
        (["rubbish", "--allow", PEER, "--identity", "../mailbox.pem"], 1, "not a database"),
        (["--allow", PEER, "--identity", "mailbox.pem", "--listen", "nonsense"], 2, "nonsense"),
    ],
    "mesh": [([], 2, ""), (["nonsense"], 2, "nonsense")],
    "mesh stream": [
        (["a", "m", "{", *NO_MESH], 2, "not JSON"),
        (["a", "m", *NO_MESH], 1, "missing belongs to no mesh"),
    ],
    "mesh call": [
        (["a", "m", "{", *NO_MESH], 2, "not JSON"),
        (["a", "m", "7", *NO_MESH], 2, "params"),
        (["a", "m", "--timeout", "nan", *NO_MESH], 2, "--timeout"),
        (["a", "m", *NO_MESH], 1, "missing belongs to no mesh"),
    ],
    "mesh connect": [(NO_MESH, 1, "no mesh"), (["a", *NO_MESH], 1, "no mesh")],
    "mesh invite": [
        (["a:b", *NO_MESH], 2, "a:b"),
        (["--uses", "0", *NO_MESH], 2, "unlimited"),
        (["--ttl", "0", *NO_MESH], 2, "--ttl"),
        (["--work", "33", *NO_MESH], 2, "--work"),
    ],
    "mesh ls": [(["--join", "nonsense", *NO_MESH], 1, "not a ticket"), (["--home", ""], 2, "empty")],
    "mesh members": [(["--home", "folder"], 1, "no mesh"), (["--network-key", "empty", *NO_MESH], 2, "hex")],
    "mesh remove": [([], 2, "NAME"), (["a", *NO_MESH], 1, "no mesh")],
    "mesh revoke": [([], 2, "TICKET"), (["nonsense", *NO_MESH], 1, "not a ticket")],
    "mesh up": [
        (FOUND[1:], 1, "no mesh"),
        ([*FOUND, "--home", "file/below"], 1, "below"),
        ([*FOUND, "--name", "a b"], 2, "a b"),
        ([*FOUND, "--listen", "7400"], 2, "7400"),
        ([*FOUND, "--advertise", "nonsense"], 2, "nonsense"),
        ([*FOUND, "--serve", "cat"], 2, "NAME=COMMAND"),
        ([*FOUND, "--serve", "a:b=cat"], 2, "a:b"),
        ([*FOUND, "--serve", "a=cat 'open"], 2, "quotation"),
        ([*FOUND, "--serve", "a=/no/such/program"], 2, "/no/such/program"),
        ([*FOUND, "--serve", "a=cat", "--serve", "a=cat"], 2, "twice"),
    ],
    "mesh worker": [
        (["nonsense", *NO_MESH], 2, "no module"),
        (["json", *NO_MESH], 2, "no subclass of Task"),
        (["json", "--label", "gpu", *NO_MESH], 2, "KEY=VALUE"),
    ],
    "mesh dead-letters": [
        (NO_MESH, 1, "no mesh"),
        (["nonsense", *NO_MESH], 2, "nonsense"),
        (["discard", *NO_MESH], 2, "--all"),
    ],
    "mesh schedules": [(NO_MESH, 1, "no mesh")],
    "mesh jobs": [
        (NO_MESH, 1, "no mesh"),
        (["nonsense", *NO_MESH], 2, "nonsense"),
        (["cancel", *NO_MESH], 2, "needs an ID"),
        (["--status", "nonsense", *NO_MESH], 2, "nonsense"),
    ],
    "queue": [([], 2, ""), (["nonsense"], 2, "nonsense")],
    "queue export": each(NO_QUEUE, "FILE"),
    "queue import": [
        ([], 2, "LINES"),
        *each({kind: "" for kind in NO_QUEUE if kind not in ("missing", "empty")}, "FILE", "lines"),
        *each({"missing": "no such file", "folder": "directory", "rubbish": "not valid utf-8"}, "new.db", "FILE"),
        (["new.db", "list.json"], 1, "line 1: expected an object"),
        (["new.db", "queue.db"], 1, "is not valid utf-8"),
    ],
    "queue inspect": [([], 2, "ID"), *each(NO_QUEUE, "FILE", "p1"), (["queue.db", "nonsense"], 1, "no message")],
    "queue ls": [*each(NO_QUEUE, "FILE"), (["queue.db", "--older-than", "soon"], 2, "not a valid age")],
    "queue purge": [*each(NO_QUEUE, "FILE", "--all", "--yes"), (["queue.db"], 2, "--all")],
    "queue replay": [*each(NO_QUEUE, "FILE", "--all"), (["queue.db"], 2, "--all")],
    "queue stats": each(NO_QUEUE, "FILE"),
    "registry": [([], 2, ""), (["nonsense"], 2, "nonsense")],
    "registry ls": each(NO_REGISTRY, "FILE"),
    "registry show": [([], 2, "ID"), *each(NO_REGISTRY, "FILE", "a"), (["registry.json", "nonsense"], 1, "no agent")],
    "registry watch": [*each(NO_REGISTRY, "FILE"), (["registry.json", "--interval", "0"], 2, "--interval")],
    "run": [
        ([], 2, "--help"),
        (["--nonsense"], 2, "--help"),
        (["--module", "nonsense", "-c", ""], 2, "--help"),
        (["missing"], 2, "can't open file"),
        (["file/below"], 2, "can't open file"),
        (["folder"], 1, "can't find '__main__' module"),
        (["rubbish"], 1, "null bytes"),
        (["-m", "nonsense"], 1, "No module named nonsense"),
        (["-c", "("], 1, "SyntaxError"),
    ],
    "status": [
        *each(NO_KEY, NOWHERE, "--identity", "FILE", code=2),
        ([], 2, "ADDRESS"),
        (["nonsense"], 2, "nonsense"),
        ([NOWHERE], 1, "refused"),
        ([NOWHERE, "--timeout", "inf"], 1, "refused"),
        (["http://127.0.0.1:1"], 1, "does not respond"),
    ],
}

# Command -> words with which it prints something, without a terminal and a network.
PRINTING = {
    **{f"agent {name}".strip(): ["--help"] for name in ("", "call", "connect", "ls", "serve")},
    "agent id": ["--identity", "new.pem"],
    **{f"dht {name}".strip(): ["--help"] for name in ("", "find", "get", "set")},
    "dht serve": ["--listen", "udp://127.0.0.1:0"],
    "bench": ["--quick", "--json", "-"],  # a development build refuses any other run
    "dashboard": [],
    "demo": ["--help"],
    "doctor": [],
    "node": [],
    "node check": ["--help"],
    "node ping": ["--help"],
    "node send": ["--help"],
    "node relay": [f"{'0' * 64}={NOWHERE}"],
    "onion": [],
    "onion send": ["--help"],
    "topic": ["--help"],
    "topic pub": ["--help"],
    "topic sub": ["#"],
    "mailbox": ["--help"],
    "mailbox serve": ["--help"],
    **{name: ["--help"] for name in REFUSED if name.startswith("mesh")},
    "queue": ["--help"],
    "queue export": ["queue.db"],
    "queue import": ["queue.db", "lines"],
    "queue inspect": ["queue.db", "p1"],
    "queue ls": ["queue.db"],
    "queue purge": ["queue.db", "--all", "--dry-run"],
    "queue replay": ["queue.db", "--all", "--dry-run"],
    "queue stats": ["queue.db"],
    "registry": ["--help"],
    "registry ls": ["registry.json"],
    "registry show": ["registry.json", "grün"],
    "registry watch": ["registry.json"],
    "status": ["--help"],
}

ENDLESS = ("dht serve", "node", "node relay", "onion", "registry watch", "topic sub")


def commands() -> set[str]:
    """Return every command there is, with its commands as "queue ls"."""
    found = set()
    for name in _names(importlib.import_module("peercore.cli.app").app):
        found.add(name)
        part = getattr(sys.modules.get(f"peercore.cli.{name}") or _module(name), "app", None)
        found |= {f"{name} {each}" for each in _names(part)} if part else set()
    return found


def _module(name: str) -> Any:
    try:
        return importlib.import_module(f"peercore.cli.{name}")
    except ModuleNotFoundError:  # its few lines are in app.py
        return None


def _names(app: typer.Typer) -> list[str]:
    named = [each.name or each.callback.__name__ for each in app.registered_commands if each.callback]
    return [name.replace("_", "-") for name in named]


def call(command: str, *words: str) -> int:
    """Run a command in this process; return its exit code."""
    try:
        return cli.main([*command.split(), *words])
    except SystemExit as ended:
        if isinstance(ended.code, str):  # what the interpreter does with it
            print(ended.code, file=sys.stderr)
            return 1
        return ended.code or 0


def contents(folder: Path) -> dict[str, str]:
    """Return what is in a folder: name -> what identifies its bytes."""
    return {str(path.relative_to(folder)): digest(path) for path in folder.rglob("*") if path.is_file()}


@pytest.fixture(scope="module")
def files(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return a folder with files of every kind."""
    folder = tmp_path_factory.mktemp("files")
    (folder / "folder").mkdir()
    (folder / "file").write_text("text\n")
    (folder / "empty").touch()
    (folder / "rubbish").write_bytes(bytes(range(256)) * 20)
    for name in ("empty", "rubbish"):
        (folder / name).chmod(0o600)  # others may not read what is to be a key
    (folder / "list.json").write_text("[1, 2]\n")
    (folder / "lines").write_text(json.dumps(RECORD) + "\n")
    (folder / "registry.json").write_text(json.dumps({"services": [record("grün")]}), encoding="utf-8")
    whole = mixed_file(folder / "queue.db").read_bytes()
    (folder / "cut.db").write_bytes(whole[: len(whole) // 2])
    return folder


@pytest.fixture
def folder(files: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Return the working folder, which has a copy of each file."""
    monkeypatch.chdir(shutil.copytree(files, tmp_path / "here"))
    return tmp_path / "here"


@pytest.fixture
def nothing_lasts(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """`run` leaves this process as it was, and `bench` has measured already."""
    bench = importlib.import_module("peercore.cli.bench")
    monkeypatch.setattr("peercore.overlay.children.export", lambda *_, **__: None)
    monkeypatch.setattr(sys, "path", list(sys.path))
    monkeypatch.setattr(sys, "argv", list(sys.argv))
    monkeypatch.delitem(sys.modules, "registry", raising=False)  # the baseline's, which other test files import
    monkeypatch.setattr(bench, "_measure", lambda *_: measured())
    monkeypatch.setattr(environment, "version_of", lambda _: "1")  # matplotlib's, too
    yield
    peercore.uninstall()


def measured() -> Report:
    """Return a report with a single row."""
    row = Row("work", "µs", "v1.2", 1.0, 5.0, Spread(5.0, 4.0, 6.0))
    return Report(True, environment.describe("baseline"), [Section("rate_limiter", 3, [row])])


def test_every_command_is_tried() -> None:
    assert set(REFUSED) == commands()
    assert {*PRINTING, "run"} == commands()  # what `run` prints is its program's


@pytest.mark.parametrize(
    ("command", "words", "code", "text"),
    [(command, *row) for command, rows in REFUSED.items() for row in rows],
    ids=lambda value: " ".join(value)[:60] if isinstance(value, list) else None,
)
@pytest.mark.usefixtures("nothing_lasts")
def test_what_a_command_cannot_use_is_said(
    command: str, words: list[str], code: int, text: str, folder: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    before = contents(folder)
    assert call(command, *words) == code
    printed, said = capsys.readouterr()
    assert printed == ""
    # Whether the name of a missing argument is in capitals depends on the version of typer.
    assert text in said.splitlines()[-1] or f"Missing argument '{text.upper()}'" in said
    assert "Traceback" not in said
    assert len(said.splitlines()) == 1 or code == 2 or command == "run"  # the usage, or where in the program it is
    assert contents(folder) == before


class Interrupted(io.StringIO):
    """A stdout during whose first write somebody presses Ctrl-C."""

    def write(self, text: str) -> int:
        raise KeyboardInterrupt


def nobody_reads() -> TextIO:
    """Return the end of a pipe whose other end is closed."""
    reader, writer = os.pipe()
    os.close(reader)
    return open(writer, "w", encoding="utf-8")


def disk_is_full() -> TextIO:
    return open("/dev/full", "w")


@pytest.fixture(params=PRINTING, ids=str)
def printing(request: pytest.FixtureRequest, folder: Path, nothing_lasts: None) -> list[str]:
    """The words of a call that prints, for each command."""
    return [request.param, *PRINTING[request.param]]


@pytest.mark.parametrize(
    ("stdout", "code", "said"),
    [(nobody_reads, 0, ""), (disk_is_full, 1, "No space left"), (Interrupted, 130, "")],
    ids=["reader left", "disk full", "Ctrl-C"],
)
@pytest.mark.slow
def test_output_that_ends_ends_the_command(
    stdout: Callable[[], TextIO],
    code: int,
    said: str,
    printing: list[str],
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    with stdout() as output:
        monkeypatch.setattr(sys, "stdout", output)
        assert call(*printing) == code
        output.flush()  # nothing is left that the interpreter would fail at
    error = capsys.readouterr().err
    assert said in error
    assert len(error.splitlines()) == (1 if said else 0)


@pytest.mark.parametrize(
    "words", ["doctor folder", "doctor folder --json", "queue replay queue.db --id nonsense", "queue ls damaged.db"]
)
def test_a_reader_that_left_hides_no_failure(words: str, folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def fail_halfway(_file: Any, _wanted: Any, _show: Any) -> None:
        print("first row")
        raise sqlite3.DatabaseError("database disk image is malformed")

    monkeypatch.setattr("peercore.cli.queue._each", fail_halfway)
    with nobody_reads() as output:
        monkeypatch.setattr(sys, "stdout", output)
        assert call(words) == 1


@pytest.mark.parametrize("option", ["--help", "--version"])
def test_help_on_a_full_disk_is_one_line(
    option: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    with disk_is_full() as output:
        monkeypatch.setattr(sys, "stdout", output)
        assert call(option) == 1
    assert "No space left" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("words", "code"), [("queue import queue.db -", 1), ("registry ls -", 1), ("queue purge queue.db --all", 0)]
)
def test_standard_input_may_be_closed(words: str, code: int, folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "stdin", None)
    assert call(words) == code
    sys.stdin.close()


async def test_a_node_that_cannot_print_a_message_ends_with_the_error(monkeypatch: pytest.MonkeyPatch) -> None:
    node = importlib.import_module("peercore.cli.node")
    monkeypatch.setattr(node, "termination", asyncio.Event)
    printer = node.MessagePrinter()
    with contextlib.suppress(OSError), disk_is_full() as output, contextlib.redirect_stdout(output):
        printer.print({})
    with pytest.raises(OSError, match="No space left"):
        await printer.until_end()


class Plain(io.TextIOWrapper):
    """A stdout that knows ASCII only. Who runs until Ctrl-C is pressed has it pressed once something is printed."""

    endless = False

    def flush(self) -> None:
        super().flush()
        if self.endless and self.buffer.tell():
            self.endless = False
            raise KeyboardInterrupt


def test_what_an_encoding_lacks_is_escaped(
    printing: list[str], folder: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("TERM", "dumb")
    with Plain((folder / "printed").open("wb"), encoding="ascii") as output:
        output.endless = printing[0] in ENDLESS
        monkeypatch.setattr(sys, "stdout", output)
        assert call(*printing) == (130 if printing[0] in ENDLESS else 0)
    assert (folder / "printed").read_text()
    assert capsys.readouterr().err == ""


@pytest.mark.slow
def test_the_interpreter_ends_as_quietly() -> None:
    command = f"{sys.executable} -m peercore"
    script = f"{command} dashboard | true; {command} --version >&-; {command} doctor --json > /dev/full"
    done = subprocess.run(["sh", "-c", script], capture_output=True, text=True, timeout=60, check=False)
    closed, full = done.stderr.splitlines()
    assert "standard output is closed" in closed
    assert "No space left" in full
    assert done.returncode == 1
