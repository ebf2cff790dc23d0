"""The other ends of the node benchmark that use other libraries; `peercore.bench.node_server` runs them."""

from __future__ import annotations

import asyncio
import importlib
import json
import socket
import subprocess
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any

from peercore.bench.node import BYTES, LOOPBACK
from peercore.bench.node_server import ASK, COUNT, NOTE, SINGLE, Counter, announce, serve_node
from peercore.bench.serving import stdin_closed

QUERY, TOTAL = "query/echo", "query/total"
"""What zenoh's `get` asks for."""
_SLIM_SECRET = "known to both ends of the benchmark"


def free_port(host: str = LOOPBACK) -> int:
    """Return an unused port, for servers that cannot be given a socket."""
    with socket.create_server((host, 0)) as free:
        port: int = free.getsockname()[1]
    return port


def zenoh_session(connect_to: int | None = None, host: str = LOOPBACK) -> tuple[Any, int]:
    """Return a session of zenoh, peer to peer over TCP, and the port that it listens on or connects to."""
    zenoh: Any = importlib.import_module("zenoh")
    config = zenoh.Config()
    config.insert_json5("mode", '"peer"')
    config.insert_json5("scouting/multicast/enabled", "false")
    if connect_to is None:
        port = free_port(host)
        config.insert_json5("listen/endpoints", json.dumps([f"tcp/{host}:{port}"]))
    else:
        port = connect_to
        config.insert_json5("listen/endpoints", "[]")
        config.insert_json5("connect/endpoints", json.dumps([f"tcp/{host}:{port}"]))
    return zenoh.open(config), port


def slim_agent(name: str) -> tuple[Any, Any]:
    """Return this process's SLIM service, which logs errors only, and a new agent on it."""
    slim: Any = importlib.import_module("slim_bindings")
    if not slim.is_initialized():
        quiet = slim.new_tracing_config_with("error", False, False, [])
        slim.initialize_with_configs(slim.new_runtime_config(), quiet, [slim.new_service_config()])
    service = slim.get_global_service()
    return service, service.create_app_with_secret(slim.Name("peercore", "bench", name), _SLIM_SECRET)


async def serve_streams(host: str) -> None:
    """Bytes there and back: nothing is encrypted, encoded or told apart."""

    async def echo(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            while True:
                writer.write(await reader.readexactly(BYTES))
        except OSError, EOFError:
            writer.close()

    server = await asyncio.start_server(echo, "127.0.0.1", 0)
    announce(port=server.sockets[0].getsockname()[1])
    await stdin_closed()
    server.close()


async def serve_zenoh(host: str) -> None:
    """A peer of zenoh's, whose callbacks run on its own threads."""
    session, port = zenoh_session(host=host)
    counter, responses = Counter(), session.declare_publisher("answer")

    def take(sample: Any) -> None:
        kind = str(sample.key_expr)
        if kind == f"peercore/{NOTE}":
            counter.note()
        else:
            responses.put(str(counter.take()) if kind == f"peercore/{COUNT}" else sample.payload)

    def total(query: Any) -> None:
        """The subscriber has a thread of its own, and may be behind."""
        expected, end = int(bytes(query.payload)), time.monotonic() + 30
        while counter.count < expected and time.monotonic() < end:
            time.sleep(0.001)
        query.reply(TOTAL, str(counter.take()))

    declared = [
        session.declare_queryable(QUERY, lambda query: query.reply(QUERY, query.payload)),
        session.declare_queryable(TOTAL, total),
        session.declare_subscriber(SINGLE, counter.note),
        # One for all, as with NATS below: or the count could overtake what is to be counted.
        session.declare_subscriber("peercore/*", take),
    ]
    announce(host=host, port=port)
    await stdin_closed()
    for each in declared:
        each.undeclare()
    session.close()


@contextmanager
def nats_server() -> Iterator[str]:
    """Run a NATS server while the context lasts; gives its URL."""
    port = free_port()
    server = subprocess.Popen(
        ["nats-server", "-a", "127.0.0.1", "-p", str(port)],
        stdin=subprocess.DEVNULL,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
    )
    try:
        while server.poll() is None:
            try:
                socket.create_connection(("127.0.0.1", port)).close()
                break
            except ConnectionRefusedError:
                time.sleep(0.01)
        yield f"nats://127.0.0.1:{port}"
    finally:
        server.terminate()
        server.wait()


async def serve_nats(host: str) -> None:
    """A client of a NATS server, and the server."""
    package: Any = importlib.import_module("nats")
    counter = Counter()

    async def respond(message: Any) -> None:
        await message.respond(message.data)

    async def note(message: Any) -> None:
        counter.note()

    async def count(message: Any) -> None:
        await message.respond(str(counter.take()).encode())

    handlers = {ASK: respond, NOTE: note, COUNT: count}

    async def take(message: Any) -> None:
        await handlers[message.subject.removeprefix("peercore.")](message)

    with nats_server() as url:
        client = await package.connect(url)
        await client.subscribe("peercore.*", cb=take)
        await client.flush()
        announce(url=url)
        await stdin_closed()
        await client.close()


async def serve_slim(host: str) -> None:
    """A node of SLIM's and an agent on it."""
    package: Any = importlib.import_module("slim_bindings")
    service, agent = slim_agent("answering")

    def respond() -> None:
        session = agent.listen_for_session(None)
        with suppress(package.SlimError):  # the session's end
            while True:
                session.publish(session.get_message(None).payload, None, None)

    port = free_port()
    service.run_server(package.new_insecure_server_config(f"127.0.0.1:{port}"))
    agent.subscribe(agent.name(), None)
    threading.Thread(target=respond, daemon=True).start()
    announce(url=f"http://127.0.0.1:{port}", name="/".join(agent.name().components()))
    await stdin_closed()


async def serve_spinning(host: str) -> None:
    """A peercore.Node that spins before it sleeps."""
    await serve_node(host, spin_us=50)
