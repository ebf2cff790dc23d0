"""The same calls through aiohttp and through the pool, against uvicorn, nginx and http.server: equal outcomes."""

from __future__ import annotations

import asyncio
import enum
import errno
import io
import json
import pickle
import re
import socket
import threading
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import asynccontextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any
from urllib.parse import parse_qs, quote, urlsplit

import aiohttp
import pytest
from pool_managers import PEER, manager_for

from peercore.bench import nginx
from tests.servers.asgi import AsgiServer
from tests.servers.scripted import ScriptedServer, Step, answer, forever, hang, pause, request, reset, send, slowly

pytestmark = pytest.mark.filterwarnings("ignore::DeprecationWarning")  # aiohttp's, of `auth=`

Send = Callable[..., Awaitable[Any]]
"""Method, path and keywords -> an open response."""
Scenario = Callable[[Send], Awaitable[Any]]

BOUNDARY = re.compile("[0-9a-f]{32}")
CLIENTS_OWN_HEADERS = {"user-agent", "accept-encoding", "connection", "keep-alive"}


class Handler(BaseHTTPRequestHandler):
    """The routes of the ASGI application that these tests use, over HTTP/1.0."""

    def handle_any(self) -> None:
        url = urlsplit(self.path)
        query = {name: values[0] for name, values in parse_qs(url.query).items()}
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        route, _, argument = url.path[1:].partition("/")
        self.send_response(int(argument or 200))
        if route == "redirect":
            self.send_header("Location", query.get("to", "/echo"))
        if "cookie" in query:
            self.send_header("Set-Cookie", query["cookie"])
        self.send_header("Content-Type", "application/json")
        self.end_headers()
        headers = {name.lower(): value for name, value in self.headers.items()}
        seen = {"method": self.command, "query": url.query, "headers": headers, "body": body.decode("latin-1")}
        if self.command != "HEAD" and route != "redirect":
            self.wfile.write(json.dumps(seen).encode())

    do_GET = do_HEAD = do_POST = do_PUT = do_PATCH = do_DELETE = do_OPTIONS = handle_any

    def log_message(self, *_: Any) -> None:
        """Say nothing."""


@pytest.fixture(scope="module", params=["uvicorn", pytest.param("nginx", marks=pytest.mark.integration), "http.server"])
def url(request: pytest.FixtureRequest, asgi_server: AsgiServer) -> Iterator[str]:
    """A server by its name, since cookies from an IP address are not kept."""
    if request.param == "uvicorn":
        yield f"http://localhost:{asgi_server.port}"
    elif request.param == "nginx":
        proxy = f"location / {{ proxy_pass {asgi_server.url}; proxy_redirect off; }}"
        with TemporaryDirectory(prefix="nginx-") as folder, nginx.running(Path(folder), locations=proxy) as running:
            yield running.url.replace("127.0.0.1", "localhost")
    else:
        with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
            threading.Thread(target=server.serve_forever, args=(0.01,)).start()
            yield f"http://localhost:{server.server_port}"
            server.shutdown()


@asynccontextmanager
async def client(name: str, base: str, **of_pool: Any) -> AsyncIterator[Send]:
    if name == "aiohttp":
        async with aiohttp.ClientSession() as session:
            yield lambda method, path, **options: session.request(method, base + path, **options)
        return
    extra = {"max_line_size": 8190} if name == "pool through aiohttp" else {}
    async with manager_for(base, {"raise_for_status": False, **of_pool}) as pool:  # as aiohttp's sessions
        yield lambda method, path, **options: pool.request(PEER, method, path, False, **extra, **options)


async def alike(base: str, scenario: Scenario, **of_pool: Any) -> Any:
    """Return aiohttp's outcome. The pool's is equal, or an exception that the same `except` clauses catch."""
    outcomes = []
    for name in ("aiohttp", "pool", "pool through aiohttp"):
        async with client(name, base, **of_pool) as sending:
            try:
                outcomes.append(await scenario(sending))
            except Exception as error:
                outcomes.append(error)
    theirs = outcomes[0]
    for ours in outcomes[1:]:
        if isinstance(theirs, Exception):
            assert isinstance(ours, type(theirs)), (theirs, ours)
            assert attributes(ours, theirs) == attributes(theirs, theirs)
        else:
            assert ours == theirs
    return theirs


def attributes(error: Any, like: Exception) -> Any:
    if isinstance(like, aiohttp.ClientConnectorError):
        return error.host, error.port, error.ssl, error.errno, type(error.os_error)
    if isinstance(like, aiohttp.ClientResponseError):
        info, kind = error.request_info, (error.headers or {}).get("Content-Type")
        return error.status, kind, info.url, info.real_url, info.method, [each.status for each in error.history]
    return error.errno if isinstance(like, OSError) else None


async def seen(opening: Awaitable[Any]) -> dict[str, Any]:
    """What the caller sees of a response, and the server saw of its request."""
    async with await opening as response:
        echo = await response.json(content_type=None, loads=lambda text: json.loads(BOUNDARY.sub("border", text))) or {}
    echo["headers"] = {name: text for name, text in echo.get("headers", {}).items() if name not in CLIENTS_OWN_HEADERS}
    history = [(each.status, each.method, each.url, each.headers["Location"]) for each in response.history]
    head = (response.status, response.reason, response.version, response.content_type, response.charset)
    return {**echo, "head": head, "last": (response.method, response.url), "history": history}


# -- redirects and cookies


@pytest.mark.integration
@pytest.mark.parametrize("status", [301, 302, 303, 307, 308])
async def test_redirects_of_every_method(url: str, status: int) -> None:
    async def scenario(sending: Send) -> Any:
        path, methods = f"/redirect/{status}", ("POST", "PUT", "PATCH", "DELETE")
        with_body = [await seen(sending(method, path, json={"n": 1}, params={"a": "b"})) for method in methods]
        return [*with_body, await seen(sending("GET", path)), await seen(sending("OPTIONS", path))]

    assert (await alike(url, scenario))[0]["method"] == ("POST" if status >= 307 else "GET")


@pytest.mark.parametrize(
    "location", ["../echo?a=b", "http:/echo", "/echo?q=a b#part", "//{host}/echo", "http://me:secret@{host}/echo"]
)
async def test_forms_of_a_location(url: str, location: str) -> None:
    path = "/redirect/302?to=" + quote(location.format(host=urlsplit(url).netloc))
    assert (await alike(url, lambda sending: seen(sending("GET", path))))["method"] == "GET"


async def test_a_redirect_does_not_repeat_the_prefix_of_the_base_url(url: str) -> None:
    assert (await alike(f"{url}/redirect", lambda sending: seen(sending("POST", "/307"))))["method"] == "POST"


@pytest.mark.parametrize("location", ["ftp://localhost/", "http://localhost:port/", "/redirect/302"])
async def test_redirects_that_fail(url: str, location: str) -> None:
    found = await alike(url, lambda sending: sending("GET", f"/redirect/302?to={quote(location)}", max_redirects=2))
    assert isinstance(found, aiohttp.ClientError)


async def test_credentials_do_not_reach_another_origin(url: str) -> None:
    path = "/redirect/307?to=" + quote(url.replace("localhost", "127.0.0.1") + "/echo")
    secrets = {"auth": aiohttp.BasicAuth("me", "x"), "cookies": {"a": "b"}, "headers": {"Cookie": "c=d", "X-Kept": "1"}}

    async def scenario(sending: Send) -> Any:
        await seen(sending("GET", "/echo", params={"cookie": "sid=1"}))
        return [(await seen(sending("GET", each, **secrets)))["headers"] for each in ("/redirect/307", path)]

    home, away = await alike(url, scenario, compat="v1.2")
    assert (home["cookie"], home["authorization"]) == ("a=b; c=d; sid=1", "Basic bWU6eA==")
    assert {"cookie", "authorization", "x-kept"} & set(away) == {"x-kept"}


@pytest.mark.parametrize("host", ["localhost", "127.0.0.1"])
async def test_cookies_with_compat(url: str, host: str) -> None:
    cookies = ["a=1; Path=/", 'b="x y"; Path=/', "c=3; Path=/other", "d=4; Secure", "a=; Path=/; Max-Age=0"]

    async def scenario(sending: Send) -> Any:
        echoes = [await seen(sending("POST", "/redirect/303", params={"cookie": each})) for each in cookies]
        return [echo["headers"].get("cookie") for echo in echoes]

    sent = await alike(url.replace("localhost", host), scenario, compat="v1.2")
    assert sent == (["a=1", *['a=1; b="x y"'] * 3, 'b="x y"'] if host == "localhost" else [None] * 5)


# -- arguments


class Level(enum.IntEnum):
    HIGH = 3


def multipart() -> aiohttp.MultipartWriter:
    writer = aiohttp.MultipartWriter("mixed", boundary="border")
    writer.append("text")
    writer.append_json({"a": 1})
    return writer


def form_with_file() -> aiohttp.FormData:
    form = aiohttp.FormData({"a": "1"})
    form.add_field("file", io.BytesIO(b"\x00\x01"), filename="x.bin")
    return form


ARGUMENTS: dict[str, Callable[[], dict[str, Any]]] = {
    "nothing": dict,
    "defaults": lambda: {"raise_for_status": None, "auto_decompress": None, "params": None, "expect100": False},
    "query": lambda: {"params": "flag&a=b c&c=100%&d=#"},
    "params": lambda: {"params": {"level": Level.HIGH, "big": 1e20, "many": [1, "ü"]}},
    "empty bytes": lambda: {"data": b""},
    "form": lambda: {"data": {"a": 1, "b": ["x", "y z"]}},
    "form of lists": lambda: {"data": [["a", "1"], ["a", "2"]]},
    "FormData": lambda: {"data": aiohttp.FormData({"a": "1"})},
    "FormData with a file": lambda: {"data": form_with_file()},
    "MultipartWriter": lambda: {"data": multipart()},
    "Payload": lambda: {"data": aiohttp.JsonPayload({"a": 1}, headers={"X-Of-Payload": "1"})},
    "BytesIO": lambda: {"data": io.BytesIO(b"x" * 70_000)},
    "StringIO": lambda: {"data": io.StringIO("grüße")},
    "skip_auto_headers": lambda: {"data": b"x", "skip_auto_headers": ["Content-Type", "Accept"]},
    "without effect": lambda: {"read_bufsize": 1024, "trace_request_ctx": {"a": 1}},
}


@pytest.mark.parametrize("name", ARGUMENTS)
async def test_arguments_before_and_after_a_redirect(url: str, name: str) -> None:
    async def scenario(sending: Send) -> Any:
        calls = [("POST", "/echo"), ("DELETE", "/echo"), ("PUT", "/redirect/307")]
        return [await seen(sending(method, path, **ARGUMENTS[name]())) for method, path in calls]

    assert [echo["method"] for echo in await alike(url, scenario)] == ["POST", "DELETE", "PUT"]


@pytest.mark.parametrize("mode", ["r", "rb"])
async def test_a_file_is_sent_with_its_length(url: str, tmp_path: Path, mode: str) -> None:
    (tmp_path / "table.csv").write_bytes("a,ü\n".encode())

    async def scenario(sending: Send) -> Any:
        with (tmp_path / "table.csv").open(mode, encoding="utf-8" if mode == "r" else None) as file:
            echo = await seen(sending("POST", "/redirect/308", data=file))
        return echo["body"], echo["headers"]["content-length"], echo["headers"]["content-type"]

    assert (await alike(url, scenario))[1] == "5"


async def own_check(response: Any) -> None:
    raise KeyError(response.status, await response.text())


@pytest.mark.parametrize("status", [404, 503])
@pytest.mark.parametrize(("check", "raised"), [(True, aiohttp.ClientResponseError), (own_check, KeyError)])
async def test_raise_for_status(url: str, status: int, check: Any, raised: type) -> None:
    found = await alike(url, lambda sending: sending("GET", f"/status/{status}", raise_for_status=check))
    assert isinstance(found, raised)


# -- failures and timeouts

HEAD = b"HTTP/1.1 200 OK\r\nContent-Length: 10\r\n\r\n"
SILENCE = aiohttp.ClientTimeout(sock_read=0.05)
FAILURES: dict[str, tuple[list[Step], Any, type]] = {
    "closed": ([], None, aiohttp.ServerDisconnectedError),
    "reset": ([reset()], None, aiohttp.ClientOSError),
    "body cut short": ([send(HEAD + b"half")], None, aiohttp.ClientPayloadError),
    "not HTTP": ([send(b"SSH-2.0-OpenSSH\r\n\r\n"), hang()], None, aiohttp.ClientResponseError),
    "not JSON": ([send(answer(b"<p>", headers={"Content-Type": "text/html"}))], None, aiohttp.ContentTypeError),
    "silent before the head": ([hang()], SILENCE, aiohttp.SocketTimeoutError),
    "silent in the body": ([send(HEAD + b"half"), hang()], SILENCE, aiohttp.SocketTimeoutError),
    "too slow in all": ([send(HEAD), slowly(b"x" * 10, 0.05)], aiohttp.ClientTimeout(0.1), asyncio.TimeoutError),
}


@pytest.mark.parametrize("name", FAILURES)
async def test_failures(name: str) -> None:
    steps, timeout, raised = FAILURES[name]

    async def scenario(sending: Send) -> Any:
        async with await sending("POST", "/", timeout=timeout) as response:
            return await response.json()

    with ScriptedServer(*[[request(), *steps]] * 3) as server:
        assert isinstance(await alike(server.url, scenario), raised)


async def test_a_refused_connection_and_an_address_that_is_none() -> None:
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        base = f"http://127.0.0.1:{closed.getsockname()[1]}"
        assert (await alike(base, lambda sending: sending("GET", "/"))).errno == errno.ECONNREFUSED
        async with manager_for(base) as pool:
            with pytest.raises(aiohttp.ClientConnectorError) as caught:
                await pool.get(PEER, "/")
        assert attributes(pickle.loads(pickle.dumps(caught.value)), caught.value)[3] == errno.ECONNREFUSED
    assert isinstance(await alike("http://localhost:port", lambda sending: sending("GET", "/")), aiohttp.InvalidURL)


@pytest.mark.slow
async def test_sock_read_bounds_only_the_peers_silence() -> None:
    async def slow_source() -> AsyncIterator[bytes]:
        await asyncio.sleep(0.4)
        yield b"x"

    with ScriptedServer([request(), send(HEAD), slowly(b"x" * 10, 0.04)]) as server:
        async with manager_for(server.url) as pool:
            timeout = aiohttp.ClientTimeout(sock_read=0.3)
            assert await pool.post(PEER, "/", data=slow_source(), timeout=timeout) == "x" * 10


@pytest.mark.parametrize("timeout", [5, aiohttp.ClientTimeout(sock_connect=0.1), aiohttp.ClientTimeout(sock_read=0.1)])
async def test_only_connect_and_total_bound_the_wait_for_a_connection(timeout: Any) -> None:
    with ScriptedServer([request(), pause(0.2), send(answer(b"1")), request(), send(answer(b"2"))]) as server:
        async with manager_for(server.url, max_connections=1, connect_timeout=0.1) as pool:
            assert await asyncio.gather(pool.get(PEER, "/"), pool.get(PEER, "/", timeout=timeout)) == ["1", "2"]


# -- responses


async def test_reading_a_response() -> None:
    headers = {
        "Content-Type": "text/plain; charset=Latin-1",
        "Set-Cookie": "a=b; Path=/",
        "Link": '</page/2>; rel="next"',
        "Content-Disposition": 'attachment; filename="x.txt"',
    }

    async def scenario(sending: Send) -> Any:
        response = await sending("GET", "/")
        body = response.content
        parts = [await body.read(2), await body.readexactly(3), await body.readline(), await body.readuntil(b"--")]
        parts += [line async for line in body]
        await response.release()
        head = [response.raw_headers, response.content_length, response.charset, response.get_encoding(), response.ok]
        fields = [response.cookies["a"].value, response.links["next"]["url"], response.content_disposition.filename]
        return parts, body.at_eof(), head, fields, response.headers.getone("LINK"), "link" in response.headers

    with ScriptedServer(*[[forever(request(), send(answer(b"one two\nthree--four\nfive", headers=headers)))]] * 3) as s:
        assert (await alike(s.url, scenario))[0] == [b"on", b"e t", b"wo\n", b"three--", b"four\n", b"five"]
