"""The clients of the node benchmark that use other libraries."""

from __future__ import annotations

import asyncio
import importlib
import shutil
from collections.abc import Callable, Sequence
from datetime import timedelta
from typing import Any

from benchmarks.node.rival_servers import (
    serve_nats,
    serve_slim,
    serve_streams,
    serve_zenoh,
    slim_agent,
    zenoh_session,
)
from peercore.bench.harness import installed
from peercore.bench.node import BYTES, Requester, Sender
from peercore.bench.node_server import ASK, COUNT, NOTE, SINGLE

STREAMS, ZENOH, NATS, SLIM = "asyncio streams", "zenoh", "nats-py", "SLIM"
_TIMEOUT = timedelta(seconds=60)


class StreamRequester(Requester):
    """asyncio streams: for requests only, since nothing tells messages apart."""

    def __init__(self) -> None:
        self.server = serve_streams

    async def open(self, where: dict[str, Any]) -> None:
        self._reader, self._writer = await asyncio.open_connection("127.0.0.1", where["port"])

    async def request(self, payload: bytes) -> bytes:
        self._writer.write(payload)
        return await self._reader.readexactly(BYTES)

    async def close(self) -> None:
        self._writer.close()
        await self._writer.wait_closed()


class ZenohSender(Sender):
    """zenoh, whose calls wait on this thread while others work."""

    def __init__(self) -> None:
        self.server = serve_zenoh

    async def open(self, where: dict[str, Any]) -> None:
        zenoh: Any = importlib.import_module("zenoh")
        self._session, _ = zenoh_session(where["port"], where["host"])
        self._responses = self._session.declare_subscriber("answer")
        blocking = zenoh.CongestionControl.BLOCK
        self._publishers = {
            key: self._session.declare_publisher(
                key if key == SINGLE else f"peercore/{key}", congestion_control=blocking
            )
            for key in (ASK, NOTE, COUNT, SINGLE)
        }
        while not all(publisher.matching_status.matching for publisher in self._publishers.values()):  # noqa: ASYNC110
            await asyncio.sleep(0.01)

    async def request(self, payload: bytes) -> bytes:
        self._publishers[ASK].put(payload)
        return bytes(self._responses.recv().payload)

    async def send(self, payloads: Sequence[bytes], burst: int) -> None:
        put = self._publishers[NOTE].put
        for payload in payloads:
            put(payload)

    async def count(self) -> int:
        self._publishers[COUNT].put(b"")
        return int(bytes(self._responses.recv().payload))

    async def close(self) -> None:
        self._session.close()


class NatsSender(Sender):
    """nats-py through a NATS server."""

    def __init__(self) -> None:
        self.server = serve_nats

    async def open(self, where: dict[str, Any]) -> None:
        nats: Any = importlib.import_module("nats")
        self._client = await nats.connect(where["url"])

    async def request(self, payload: bytes) -> bytes:
        reply: bytes = (await self._client.request(f"peercore.{ASK}", payload, timeout=60)).data
        return reply

    async def send(self, payloads: Sequence[bytes], burst: int) -> None:
        for start in range(0, len(payloads), burst):
            for payload in payloads[start : start + burst]:
                await self._client.publish(f"peercore.{NOTE}", payload)
            if burst < len(payloads):
                await asyncio.sleep(0)

    async def count(self) -> int:
        return int((await self._client.request(f"peercore.{COUNT}", b"", timeout=60)).data)

    async def close(self) -> None:
        await self._client.close()


class SlimRequester(Requester):
    """SLIM at its quickest: calls that wait on this thread, and a session without acknowledgements.

    With them a reply waits behind its request's, and that for TCP: 88 ms, since SLIM leaves Nagle's algorithm on.
    """

    def __init__(self) -> None:
        self.server = serve_slim

    async def open(self, where: dict[str, Any]) -> None:
        slim: Any = importlib.import_module("slim_bindings")
        self._service, self._agent = slim_agent("asking")  # without the agent its sessions would hear nothing
        self._connection = self._service.connect(slim.new_insecure_client_config(where["url"]))
        self._agent.subscribe(self._agent.name(), self._connection)
        other = slim.Name.from_string(where["name"])
        self._agent.set_route(other, self._connection)
        config = slim.SessionConfig(
            session_type=slim.SessionType.POINT_TO_POINT,
            max_retries=None,
            interval=None,
            metadata={},
            mls_settings=None,
        )
        self._session = self._agent.create_session_and_wait(config, other)

    async def request(self, payload: bytes) -> bytes:
        self._session.publish(payload, None, None)
        reply: bytes = self._session.get_message(_TIMEOUT).payload
        return reply

    async def close(self) -> None:
        self._session.close_and_wait()
        self._service.disconnect(self._connection)


SENDERS: dict[str, Callable[[], Sender]] = {ZENOH: ZenohSender, NATS: NatsSender}
RIVALS: dict[str, Callable[[], Requester]] = {
    STREAMS: StreamRequester,
    **SENDERS,
    SLIM: SlimRequester,
}


def missing_rivals() -> dict[str, str]:
    """Return the rivals that cannot run, each with the command that installs what it lacks."""
    packages = {
        ZENOH: ("zenoh", "eclipse-zenoh"),
        NATS: ("nats", "nats-py"),
        SLIM: ("slim_bindings", "slim-bindings"),
    }
    missing = {} if shutil.which("nats-server") else {NATS: "apt-get install nats-server"}
    return missing | {
        name: f"pip install {package}" for name, (module, package) in packages.items() if not installed(module)
    }
