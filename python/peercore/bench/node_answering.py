"""The other end of the benchmark of nodes: ``python -m peercore.bench.node_answering KIND HOST [CPU]``.

It answers questions with what they hold and counts what it is told. The first line on its standard output says where it
is, as JSON. Ends with its standard input. HOST: where a node, v1.2 or zenoh listens; the others do on
loopback. CPU: the only one that it may run on.
"""

from __future__ import annotations

import asyncio
import importlib
import json
import os
import resource
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Any

from peercore.bench.node_kinds import (
    ASK,
    BYTES,
    COUNT,
    IROH,
    NATS,
    NODE,
    NOTE,
    QUERY,
    SINGLE,
    SLIM,
    SPINNING,
    STREAMS,
    TOTAL,
    V1_2,
    ZENOH,
    free_port,
    iroh_endpoint,
    slim_agent,
    zenoh_session,
)


def say(**where: Any) -> None:
    """Tell the process that started this one."""
    print(json.dumps(where), flush=True)


class Counter:
    """How much it has been told since it was last asked."""

    def __init__(self) -> None:
        self.count = 0

    def note(self, *_: object) -> None:
        self.count += 1

    def note_all(self, messages: list[Any]) -> None:
        self.count += len(messages)

    def take(self) -> int:
        """Return the number and begin anew."""
        count, self.count = self.count, 0
        return count


async def the_end() -> None:
    """Wait for the end of standard input."""
    ended = asyncio.Event()
    asyncio.get_running_loop().add_reader(sys.stdin, ended.set)
    await ended.wait()
    asyncio.get_running_loop().remove_reader(sys.stdin)


async def node(host: str, **options: Any) -> None:
    """A peercore.Node."""
    from peercore import Identity, Node

    most = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    counter = Counter()
    async with Node(Identity.create(), f"tcp://{host}:0", max_links_per_source=most, **options) as running:
        running.on(ASK, lambda message: message.payload)
        running.on(NOTE, counter.note_all, together=True)
        running.on(SINGLE, counter.note)
        running.on(COUNT, lambda message: counter.take())
        say(address=running.addresses[0], peer_id=running.peer_id)
        await the_end()


async def streams() -> None:
    """Bytes there and back: nothing is encrypted, encoded or told apart."""

    async def echo(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            while True:
                writer.write(await reader.readexactly(BYTES))
        except (OSError, EOFError):
            writer.close()

    server = await asyncio.start_server(echo, "127.0.0.1", 0)
    say(port=server.sockets[0].getsockname()[1])
    await the_end()
    server.close()


async def v1_2(host: str) -> None:
    """A service as v1.2 stacks have them: FastAPI under uvicorn."""
    import uvicorn
    from fastapi import FastAPI

    app, counter = FastAPI(), Counter()

    @app.post("/message")
    async def message(data: dict[str, Any]) -> Any:
        if data["type"] == COUNT:
            return {"reply": counter.take()}
        if data["type"] == NOTE:
            counter.note()
            return {"status": "received"}
        return {"reply": data["payload"]}

    # The protocol is named, or asyncio would leave Nagle's algorithm on.
    with socket.socket(socket.AF_INET, socket.SOCK_STREAM, socket.IPPROTO_TCP) as listener:
        listener.bind((host, 0))
        listener.listen(511)
        server = uvicorn.Server(uvicorn.Config(app, log_level="error", access_log=False, lifespan="off"))
        serving = asyncio.create_task(server.serve([listener]))
        say(host=host, port=listener.getsockname()[1])
        await the_end()
        server.should_exit = True
        await serving


async def zenoh(host: str) -> None:
    """A peer of zenoh's, whose callbacks run on its own threads."""
    session, port = zenoh_session(host=host)
    counter, answers = Counter(), session.declare_publisher("answer")

    def take(sample: Any) -> None:
        kind = str(sample.key_expr)
        if kind == f"peercore/{NOTE}":
            counter.note()
        else:
            answers.put(str(counter.take()) if kind == f"peercore/{COUNT}" else sample.payload)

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
    say(host=host, port=port)
    await the_end()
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


async def nats() -> None:
    """A client of a NATS server, and the server."""
    package: Any = importlib.import_module("nats")
    counter = Counter()

    async def answer(message: Any) -> None:
        await message.respond(message.data)

    async def note(message: Any) -> None:
        counter.note()

    async def count(message: Any) -> None:
        await message.respond(str(counter.take()).encode())

    handlers = {ASK: answer, NOTE: note, COUNT: count}

    async def take(message: Any) -> None:
        await handlers[message.subject.removeprefix("peercore.")](message)

    with nats_server() as url:
        client = await package.connect(url)
        await client.subscribe("peercore.*", cb=take)
        await client.flush()
        say(url=url)
        await the_end()
        await client.close()


async def iroh() -> None:
    """An endpoint of iroh's, which echoes the bytes of one stream."""
    package: Any = importlib.import_module("iroh")
    endpoint = await iroh_endpoint()

    async def echo() -> None:
        connection = await (await (await endpoint.accept_next()).accept()).connect()
        stream = await connection.accept_bi()
        taken, given = stream.recv(), stream.send()
        with suppress(package.IrohError):  # the connection's end
            while True:
                await given.write_all(await taken.read_exact(BYTES))

    echoing = asyncio.create_task(echo())
    say(ticket=str(package.EndpointTicket.from_addr(endpoint.addr())))
    await the_end()
    echoing.cancel()
    await endpoint.close()


async def slim() -> None:
    """A node of SLIM's and an agent on it."""
    package: Any = importlib.import_module("slim_bindings")
    service, agent = slim_agent("answering")

    def answer() -> None:
        session = agent.listen_for_session(None)
        with suppress(package.SlimError):  # the session's end
            while True:
                session.publish(session.get_message(None).payload, None, None)

    port = free_port()
    service.run_server(package.new_insecure_server_config(f"127.0.0.1:{port}"))
    agent.subscribe(agent.name(), None)
    threading.Thread(target=answer, daemon=True).start()
    say(url=f"http://127.0.0.1:{port}", name="/".join(agent.name().components()))
    await the_end()


KINDS: dict[str, Callable[[str], Awaitable[None]]] = {
    NODE: node,
    SPINNING: lambda host: node(host, spin_us=50),
    STREAMS: lambda _: streams(),
    V1_2: v1_2,
    ZENOH: zenoh,
    NATS: lambda _: nats(),
    IROH: lambda _: iroh(),
    SLIM: lambda _: slim(),
}

if __name__ == "__main__":
    if len(sys.argv) > 3:
        os.sched_setaffinity(0, {int(sys.argv[3])})
    asyncio.run(KINDS[sys.argv[1]](sys.argv[2]))  # type: ignore[arg-type]
