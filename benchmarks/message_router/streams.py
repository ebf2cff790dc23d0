"""The CPU time of streamed replies through `MessageRouter.call`, and of that method's keywords.

Another process plays ten models, which send a server-sent event of about 170 bytes for each token. Every side runs on
uvloop, and reads the parts of a body as they arrive. The other sides post to the models in turn, with no router.
"""

from __future__ import annotations

import asyncio
import itertools
import multiprocessing
import socket
import ssl
import sys
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager, closing, contextmanager
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, NamedTuple

import aiohttp
lazy import orjson
lazy import uvloop
lazy from pyreqwest.client import ClientBuilder

from benchmarks.floors import run_with_floors
from peercore.bench.certificates import Authority, Certificate
from peercore.bench.harness import PEERCORE
from peercore.bench.report import Row, compared
from peercore.bench.rounds import ResultsDiffer, Side, divided, interleave
from peercore.bench.scale import Scale
from peercore.services.connection_pool import PooledConnectionManager
from peercore.services.distributed_registry import DistributedRegistry
from peercore.services.message_router import HttpPeerService, MessageRouter

TOKEN = "a token of 100 streams, at 50 tokens a second each"
SECURE_TOKEN = "the same over https"
LONE_TOKEN = "a token of a lone stream, at 50 tokens a second"
OPENING = "opening a stream, 50 in flight"
KEYWORDS = "`call` with `key=`, `timeout=` and `headers=`, ten agents"
FLOORS = {TOKEN: 1.3, SECURE_TOKEN: 0.9, LONE_TOKEN: 1.15, OPENING: 1.0, KEYWORDS: 0.8}
AIOHTTP, PYREQWEST, PLAIN = "aiohttp", "uvloop and pyreqwest", "a plain `call`"

_AGENTS, _STREAMS, _IN_FLIGHT = 10, 100, 50
_PAUSE_S = 1 / 50
_EVENT = (
    b'data: {"id":"chatcmpl-8a1f03","object":"chat.completion.chunk","created":1799400000,"model":"llama",'
    b'"choices":[{"index":0,"delta":{"content":" word"},"finish_reason":null}]}\n\n'
)
_CHUNK = b"%x\r\n%b\r\n" % (len(_EVENT), _EVENT)
_STREAM_HEAD = b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\nTransfer-Encoding: chunked\r\n\r\n"
_REPLY = b'HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nContent-Length: 13\r\n\r\n{"done":true}'


class _Model(asyncio.Protocol):
    """Streams a job's number of `tokens`, the first of them at once. A job without any gets a plain reply."""

    def connection_made(self, transport: Any) -> None:
        self._transport = transport
        self._request = b""

    def data_received(self, data: bytes) -> None:
        self._request += data
        if not self._request.endswith(b"}"):
            return
        tokens = orjson.loads(self._request.partition(b"\r\n\r\n")[2])["tokens"]
        self._request = b""
        self._transport.write(_STREAM_HEAD if tokens else _REPLY)
        if tokens:
            self._send_tokens(tokens)

    def _send_tokens(self, left: int) -> None:
        self._transport.write(_CHUNK if left > 1 else _CHUNK + b"0\r\n\r\n")
        if left > 1:
            asyncio.get_running_loop().call_later(_PAUSE_S, self._send_tokens, left - 1)


async def _serve(plain: socket.socket, secure: socket.socket, certificate: Certificate) -> None:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate.certificate_file, certificate.key_file)
    loop = asyncio.get_running_loop()
    await loop.create_server(_Model, sock=secure, ssl=context, backlog=1024)
    await (await loop.create_server(_Model, sock=plain, backlog=1024)).serve_forever()


def _run_models(plain: socket.socket, secure: socket.socket, certificate: Certificate) -> None:
    uvloop.run(_serve(plain, secure, certificate))


class _Models(NamedTuple):
    """Where the models are."""

    url: str
    ca_file: str

    @property
    def endpoints(self) -> list[str]:
        return [f"{self.url}/agents/{number}" for number in range(_AGENTS)]


@contextmanager
def _running_models() -> Iterator[tuple[_Models, _Models]]:
    """Yield the models' addresses for http and for https."""
    with (
        TemporaryDirectory(prefix="peercore-models-") as directory,
        socket.create_server(("127.0.0.1", 0)) as plain,
        socket.create_server(("127.0.0.1", 0)) as secure,
    ):
        authority = Authority(Path(directory))
        process = multiprocessing.Process(target=_run_models, args=(plain, secure, authority.issue("models")))
        process.start()
        try:
            ca_file = str(authority.ca_file)
            yield (
                _Models(f"http://127.0.0.1:{plain.getsockname()[1]}", ca_file),
                _Models(f"https://127.0.0.1:{secure.getsockname()[1]}", ca_file),
            )
        finally:
            process.terminate()
            process.join()


Job = dict[str, Any]
Send = Callable[[Job], Awaitable[int]]
"""Sends a job, and returns the number of bytes that were streamed."""
Client = Callable[[_Models], AbstractAsyncContextManager[Send]]


@asynccontextmanager
async def _router(models: _Models) -> AsyncIterator[MessageRouter]:
    async with PooledConnectionManager() as pool:
        router = MessageRouter(HttpPeerService(pool, ca_file=models.ca_file))
        router.registry = DistributedRegistry("gateway")
        for number, endpoint in enumerate(models.endpoints):
            await router.registry.register_local(f"model-{number}", "model", endpoint, ["chat"])
        yield router


@asynccontextmanager
async def _peercore(models: _Models) -> AsyncIterator[Send]:
    async with _router(models) as router:

        async def send(job: Job) -> int:
            received = 0
            response = await router.call(job, capability="chat", read_response=False)
            async for chunk in response.iter_chunks():
                received += len(chunk)
            return received

        yield send


@asynccontextmanager
async def _aiohttp(models: _Models) -> AsyncIterator[Send]:
    urls = itertools.cycle(models.endpoints)
    async with aiohttp.ClientSession(raise_for_status=True) as session:

        async def send(job: Job) -> int:
            received = 0
            async with session.post(next(urls), json=job) as response:
                async for chunk in response.content.iter_any():
                    received += len(chunk)
            return received

        yield send


@asynccontextmanager
async def _pyreqwest(models: _Models) -> AsyncIterator[Send]:
    urls = itertools.cycle(models.endpoints)
    builder = ClientBuilder().error_for_status(True).no_proxy()
    async with builder.add_root_certificate_pem(Path(models.ca_file).read_bytes()).build() as client:  # noqa: ASYNC240

        async def send(job: Job) -> int:
            received = 0
            request = client.post(next(urls)).header("Content-Type", "application/json").body_bytes(orjson.dumps(job))
            # By default it buffers 64 KiB, which would hold back the tokens.
            async with request.streamed_read_buffer_limit(0).build_streamed() as response:
                while (chunk := await response.body_reader.read_chunk()) is not None:
                    received += len(chunk)
            return received

        yield send


@asynccontextmanager
async def _calls(models: _Models, *, with_keywords: bool) -> AsyncIterator[Send]:
    async with _router(models) as router:

        async def plain(job: Job) -> int:
            return not (await router.call(job, capability="chat"))["done"]

        async def keyed(job: Job) -> int:
            key = job["conversation"]
            reply = await router.call(job, capability="chat", key=key, timeout=60, headers={"X-Conversation": key})
            return not reply["done"]

        yield keyed if with_keywords else plain


class _Load(NamedTuple):
    """The jobs of one sample."""

    jobs: int
    in_flight: int
    tokens: int


async def _run(send: Send, load: _Load) -> float:
    """Return the nanoseconds of CPU time for each token, or for each job if there are no tokens."""
    pending = iter([{"conversation": f"talk-{n}", "text": "Hello", "tokens": load.tokens} for n in range(load.jobs)])

    async def user(number: int) -> None:
        if load.tokens > 1:  # real streams do not begin together
            await asyncio.sleep(number * _PAUSE_S / load.in_flight)
        for job in pending:
            if (received := await send(job)) != load.tokens * len(_EVENT):
                raise ResultsDiffer(f"{received} bytes for {load.tokens} tokens")

    start = time.process_time_ns()
    await asyncio.gather(*map(user, range(load.in_flight)))
    return (time.process_time_ns() - start) / (load.jobs * max(load.tokens, 1))


async def _sample(client: Client, models: _Models, load: _Load) -> float:
    async with client(models) as send:
        await _run(send, _Load(2 * load.in_flight, load.in_flight, min(load.tokens, 3)))  # opens the connections
        return await _run(send, load)


def measure(scale: Scale, _loop: asyncio.AbstractEventLoop) -> list[Row]:
    """Return the rows; a ratio is how many times as long the other side took."""
    tokens = _Load(_STREAMS, _STREAMS, scale.pick(100, 5))
    jobs = scale.pick(5000, 100)
    plain_calls, keyed_calls = (partial(_calls, with_keywords=each) for each in (False, True))
    with _running_models() as (http, https), closing(uvloop.new_event_loop()) as loop:

        def row(name: str, ours: Client, other_name: str, other: Client, models: _Models, load: _Load) -> Row:
            def side(side_name: str, client: Client) -> Side:
                return Side(side_name, lambda: loop.run_until_complete(_sample(client, models, load)))

            samples = interleave([side(PEERCORE, ours), side(other_name, other)], scale.wall_rounds)
            return compared(name, other_name, divided(samples, 1000), unit="µs CPU")

        return [
            row(TOKEN, _peercore, AIOHTTP, _aiohttp, http, tokens),
            row(SECURE_TOKEN, _peercore, PYREQWEST, _pyreqwest, https, tokens),
            row(LONE_TOKEN, _peercore, PYREQWEST, _pyreqwest, http, tokens._replace(jobs=1, in_flight=1)),
            row(OPENING, _peercore, PYREQWEST, _pyreqwest, http, _Load(jobs, _IN_FLIGHT, 1)),
            row(KEYWORDS, keyed_calls, PLAIN, plain_calls, http, _Load(jobs, _IN_FLIGHT, 0)),
        ]


def main(words: list[str]) -> str | None:
    """Print the rows, and return what is wrong."""
    return run_with_floors("benchmarks.message_router.streams", measure, FLOORS, words)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
