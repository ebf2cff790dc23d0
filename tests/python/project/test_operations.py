"""Real processes as an operator meets them: scraped, asked how they are, and told to end."""

from __future__ import annotations

import asyncio
import fcntl
import json
import signal
import socket
import sqlite3
import subprocess
import sys
import termios
import threading
import time
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import IO, Any

import pytest
from node_pairs import SAFETY_S, identity
from prometheus_client.parser import text_string_to_metric_families

from peercore import Node, cli, metrics

pytestmark = pytest.mark.integration

COMMAND = [sys.executable, "-m", "peercore"]
PIPE_SIZE = 65536


SERVICE = Path(__file__).parents[2] / "support/service_process.py"


class Service:
    """The process of service_process.py."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        with socket.create_server(("127.0.0.1", 0)) as listener:
            self.url = f"http://127.0.0.1:{listener.getsockname()[1]}"
            command = [sys.executable, "-W", "error", str(SERVICE)]
            self.process = subprocess.Popen(
                [*command, str(folder), str(listener.fileno())], pass_fds=[listener.fileno()]
            )

    def ask(self, path: str, value: Any = None) -> str:
        """What it answers to a GET, or to a POST of a value."""
        data = None if value is None else json.dumps(value).encode()
        with urllib.request.urlopen(self.url + path, data, timeout=SAFETY_S) as answer:
            text: str = answer.read().decode()
            return text

    @property
    def shop(self) -> list[str]:
        """What the shop has noted."""
        path = self.folder / "shop"
        return path.read_text().splitlines() if path.exists() else []


@pytest.fixture
def service(tmp_path: Path) -> Iterator[Service]:
    running = Service(tmp_path)
    yield running
    running.process.kill()
    running.process.wait()


def until(condition: Callable[[], Any]) -> None:
    """Wait for a condition. The time is a safety net."""
    give_up = time.monotonic() + SAFETY_S
    while not condition():
        assert time.monotonic() < give_up, "it never came about"
        time.sleep(0.01)


@pytest.fixture
def run(capsys: pytest.CaptureFixture[str]) -> Callable[..., tuple[int, str, str]]:
    """Runs the command line in this process: exit code, output and errors."""

    def call(*arguments: str) -> tuple[int, str, str]:
        try:
            code = cli.main(arguments)
        except SystemExit as ended:
            code = int(ended.code or 0)
        return (code, *capsys.readouterr())

    return call


async def test_status_takes_the_url_of_a_unix_socket(tmp_path: Path, run: Any) -> None:
    async def respond(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        heads.append(await reader.readuntil(b"\r\n\r\n"))
        writer.write(b'HTTP/1.0 200 OK\r\n\r\n{"status": "healthy"}')
        writer.close()

    heads: list[bytes] = []
    async with await asyncio.start_unix_server(respond, tmp_path / "s"):
        url = "http+unix://shop:secret@" + str(tmp_path / "s").replace("/", "%2F")
        code, output, _ = await asyncio.to_thread(run, "status", url, "--json")
    assert (code, json.loads(output)) == (0, {"status": "healthy"})
    assert heads[0].startswith(b"GET /health HTTP/1.1\r\nHost: localhost\r\n")
    assert b"Authorization: Basic c2hvcDpzZWNyZXQ=" in heads[0]


def test_a_service_is_scraped_asked_and_drained(service: Service, tmp_path: Path, run: Any) -> None:
    for number in range(3):
        service.ask("/orders", number)
    until(lambda: service.shop)
    families = {family.name: family for family in text_string_to_metric_families(service.ask("/metrics"))}
    stored = {sample.labels["status"]: sample.value for sample in families["peercore_queue_messages"].samples}
    assert sum(stored.values()) == 3
    assert "process_resident_memory_bytes" in families

    code, output, _ = run("status", service.url, "--json")
    assert (code, json.loads(output)) == (0, {"status": "healthy"})
    identity(8).save(tmp_path / "operator.pem")
    address = f"unix://{tmp_path}/node.sock"
    code, output, _ = run("status", address, "--identity", str(tmp_path / "operator.pem"))
    assert code == 0
    assert "orders" in output
    assert "messages (" in output, "how many wait"
    for target, words in (
        (address, "does not show its status to"),
        (f"{service.url}/other", "responds with status 404 and no health report"),
    ):
        code, output, error = run("status", target)
        assert (code, output, len(error.splitlines())) == (1, "", 1)
        assert words in error

    with sqlite3.connect(tmp_path / "queue.db", isolation_level=None) as other:
        other.execute("BEGIN IMMEDIATE")
        public = run("status", service.url)[:2]
        code, output, _ = run("status", address, "--identity", str(tmp_path / "operator.pem"))
        other.execute("ROLLBACK")
    other.close()
    assert (public, code) == ((1, "unhealthy\n"), 1)
    assert "orders: the database is not writable: no response within 0.5 s" in output

    service.ask("/orders", "last")
    service.process.send_signal(signal.SIGTERM)
    assert service.process.wait(SAFETY_S) == 0
    begun = [line.split()[1] for line in service.shop if line.startswith("begun")]
    assert [line.split()[1] for line in service.shop if line.startswith("sent")] == begun
    with sqlite3.connect(tmp_path / "queue.db") as file:
        states = dict(file.execute("SELECT payload, status FROM messages"))
        assert states == {
            payload: "delivered" if payload.strip('"') in begun else "pending" for payload in ("0", "1", "2", '"last"')
        }
        assert file.execute("SELECT count(*) FROM peercore_leases").fetchone() == (0,)
    file.close()


@pytest.mark.parametrize("reader_leaves", [False, True], ids=["SIGTERM", "reader left"])
@pytest.mark.parametrize("arguments", [["node"], ["node", "relay", f"{'0' * 64}=tcp://127.0.0.1:1"], ["onion"]])
def test_a_command_ends_in_good_order(arguments: list[str], reader_leaves: bool) -> None:
    with subprocess.Popen([*COMMAND, *arguments], stdout=subprocess.PIPE, stderr=subprocess.PIPE) as process:
        assert process.stdout is not None
        assert json.loads(process.stdout.readline())["addresses"]
        if reader_leaves:  # as behind `| head -1`
            process.stdout.close()
            assert process.wait(SAFETY_S) == 0
            assert process.stderr is not None
            assert process.stderr.read() == b""
            return
        process.send_signal(signal.SIGTERM)
        assert process.communicate(timeout=SAFETY_S) == (b"", b"")
        assert process.returncode == 0


def test_a_node_ends_in_good_order_while_its_reader_pauses() -> None:
    async def ask_and_end(process: subprocess.Popen[bytes], output: IO[bytes]) -> None:
        async with Node(identity(1), None) as sender:
            peer = await sender.dial(json.loads(output.readline())["addresses"][0])
            answer = asyncio.create_task(sender.request(peer, "note", "x" * 2 * PIPE_SIZE))
            waiting = bytearray(4)
            while int.from_bytes(waiting, sys.byteorder) < PIPE_SIZE:
                fcntl.ioctl(output, termios.FIONREAD, waiting)
                await asyncio.sleep(0.01)
            process.send_signal(signal.SIGTERM)
            assert await asyncio.to_thread(process.wait, SAFETY_S) == 0
            assert await answer == "x" * 2 * PIPE_SIZE

    with subprocess.Popen([*COMMAND, "node"], stdout=subprocess.PIPE) as process:
        assert process.stdout is not None
        try:
            asyncio.run(ask_and_end(process, process.stdout))
        finally:
            process.kill()


@pytest.mark.parametrize("target", ["tcp://127.0.0.1:1", "HTTP://operator:secret@127.0.0.1:1/health?token=secret"])
def test_status_says_in_one_line_whom_it_cannot_reach(target: str, run: Any) -> None:
    code, output, error = run("status", target)
    assert (code, output, len(error.splitlines())) == (1, "", 1)
    assert "Connection refused" in error
    assert "secret" not in error


@pytest.mark.parametrize(
    "target", ["nonsense", "127.0.0.1:1", "htp://127.0.0.1:1", "tcp://127.0.0.1", "http://", "http://127.0.0.1:80a"]
)
def test_status_takes_a_mistyped_address_for_wrong_usage(target: str, run: Any) -> None:
    code, output, error = run("status", target)
    assert (code, output) == (2, "")
    assert repr(target) in error


@contextmanager
def answering(respond: Callable[[str], tuple[int, str]]) -> Iterator[str]:
    """Yield the URL of a server whose status and body, or place to go to, are `respond(path)`."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            code, text = respond(self.path)
            self.send_response(code)
            if code == 307:
                self.send_header("Location", text)
            self.send_header("Content-Length", str(len(text)))
            self.end_headers()
            self.wfile.write(text.encode())

        def log_message(self, *_: Any) -> None:
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=[0.01]).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()


def test_status_asks_for_the_whole_url_and_follows_redirects(run: Any) -> None:
    def respond(path: str) -> tuple[int, str]:
        return (307, "/new") if path == "/old" else (200, json.dumps({"status": "healthy", "asked": path}))

    with answering(respond) as url:
        rests = ("", "/?token=a%20b", "/own/", "/own?token=secret", "/old")
        asked = [json.loads(run("status", url + rest, "--json")[1])["asked"] for rest in rests]
    assert asked == ["/health", "/health?token=a%20b", "/own/", "/own?token=secret", "/new"]


@pytest.mark.parametrize(
    ("http_status", "body", "code", "shown"),
    [
        (200, '{"status": "healthy", "version": "[red]\\u001b"}', 0, "healthy\nversion: [red]\\x1b\n"),
        (200, '{"status": "UP", "components": {"db": {}}}', 0, "UP\ncomponents: {'db': {}}\n"),
        (200, "OK\n", 0, "OK\n"),
        (200, '{"status": "starting"}', 1, "starting\n"),
        (503, '{"status": "healthy"}', 1, "healthy\n"),
        (200, "<html>", 1, ""),
    ],
)
def test_status_of_a_server_without_a_monitor(http_status: int, body: str, code: int, shown: str, run: Any) -> None:
    with answering(lambda _: (http_status, body)) as url:
        assert run("status", url)[:2] == (code, shown)


def test_the_dashboard_is_printed(run: Any) -> None:
    code, output, error = run("dashboard")
    assert (code, error) == (0, "")
    assert json.loads(output) == metrics.dashboard()
