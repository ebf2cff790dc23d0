"""The asking ends that need packages of others, in the benchmark of nodes and in that of the message router."""

from __future__ import annotations

import asyncio
import importlib
import shutil
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from datetime import timedelta
from types import ModuleType
from typing import Any

from peercore.bench.node_asking import Asker, HttpTalker, NodeTalker, StreamAsker, Talker, answering
from peercore.bench.node_kinds import (
    ALPN,
    ASK,
    BYTES,
    COUNT,
    IROH,
    NATS,
    NODE,
    NOTE,
    SINGLE,
    SLIM,
    SPINNING,
    STREAMS,
    V1_2,
    ZENOH,
    iroh_endpoint,
    slim_agent,
    zenoh_session,
)
from peercore.bench.rate_limiter_checks import installed
from peercore.bench.report import Goal, Row, compared

_PATIENCE = timedelta(seconds=60)


class ZenohTalker(Talker):
    """zenoh, whose calls wait on this thread while others work."""

    async def open(self, where: dict[str, Any]) -> None:
        zenoh: Any = importlib.import_module("zenoh")
        self._session, _ = zenoh_session(where["port"], where["host"])
        self._answers = self._session.declare_subscriber("answer")
        patient = zenoh.CongestionControl.BLOCK
        self._publishers = {
            key: self._session.declare_publisher(
                key if key == SINGLE else f"peercore/{key}", congestion_control=patient
            )
            for key in (ASK, NOTE, COUNT, SINGLE)
        }
        while not all(publisher.matching_status.matching for publisher in self._publishers.values()):  # noqa: ASYNC110
            await asyncio.sleep(0.01)

    async def ask(self, payload: bytes) -> bytes:
        self._publishers[ASK].put(payload)
        return bytes(self._answers.recv().payload)

    async def tell(self, payloads: Sequence[bytes], burst: int) -> None:
        put = self._publishers[NOTE].put
        for payload in payloads:
            put(payload)

    async def count(self) -> int:
        self._publishers[COUNT].put(b"")
        return int(bytes(self._answers.recv().payload))

    async def close(self) -> None:
        self._session.close()


class NatsTalker(Talker):
    """nats-py through a NATS server."""

    async def open(self, where: dict[str, Any]) -> None:
        nats: Any = importlib.import_module("nats")
        self._client = await nats.connect(where["url"])

    async def ask(self, payload: bytes) -> bytes:
        reply: bytes = (await self._client.request(f"peercore.{ASK}", payload, timeout=60)).data
        return reply

    async def tell(self, payloads: Sequence[bytes], burst: int) -> None:
        for start in range(0, len(payloads), burst):
            for payload in payloads[start : start + burst]:
                await self._client.publish(f"peercore.{NOTE}", payload)
            if burst < len(payloads):
                await asyncio.sleep(0)

    async def count(self) -> int:
        return int((await self._client.request(f"peercore.{COUNT}", b"", timeout=60)).data)

    async def close(self) -> None:
        await self._client.close()


class IrohAsker(Asker):
    """iroh: a stream of a QUIC connection; for requests only, since nothing tells messages apart."""

    async def open(self, where: dict[str, Any]) -> None:
        iroh: Any = importlib.import_module("iroh")
        self._endpoint = await iroh_endpoint()
        address = iroh.EndpointTicket.from_string(where["ticket"]).endpoint_addr()
        self._connection = await self._endpoint.connect(address, ALPN)
        stream = await self._connection.open_bi()
        self._given, self._taken = stream.send(), stream.recv()

    async def ask(self, payload: bytes) -> bytes:
        await self._given.write_all(payload)
        reply: bytes = await self._taken.read_exact(BYTES)
        return reply

    async def close(self) -> None:
        self._connection.close(0, b"")
        await self._endpoint.close()


class SlimAsker(Asker):
    """SLIM at its quickest: calls that wait on this thread, and a session without acknowledgements.

    With them a reply waits behind its request's, and that for TCP: 88 ms, since SLIM leaves Nagle's algorithm on.
    """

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

    async def ask(self, payload: bytes) -> bytes:
        self._session.publish(payload, None, None)
        reply: bytes = self._session.get_message(_PATIENCE).payload
        return reply

    async def close(self) -> None:
        self._session.close_and_wait()
        self._service.disconnect(self._connection)


def rivals() -> dict[str, str]:
    """Return the ways that need a package: name -> why it is not there, or nothing."""
    missing_server = "" if shutil.which("nats-server") else "apt-get install nats-server"
    return {
        ZENOH: "" if installed("zenoh") else "pip install eclipse-zenoh",
        NATS: missing_server if installed("nats") else "pip install nats-py",
        IROH: "" if installed("iroh") else "pip install iroh",
        SLIM: "" if installed("slim_bindings") else "pip install slim-bindings",
    }


@contextmanager
def asking(
    loop: asyncio.AbstractEventLoop, kinds: Sequence[str], baseline: ModuleType | None = None, cpu: str = ""
) -> Iterator[dict[str, Asker]]:
    """Run the other end of each kind and connect to it while the context lasts; gives name -> the asking end.

    baseline: v1.2's connection pool, for that kind. cpu: the only one that the other ends may run on."""
    found: dict[str, Asker] = {}
    with ExitStack() as stack:
        for kind in kinds:
            where = stack.enter_context(answering(kind, cpu))
            found[kind] = each = asker(kind, baseline)
            loop.run_until_complete(each.open(where))
            stack.callback(lambda each: loop.run_until_complete(each.close()), each)
        yield found


def asker(kind: str, baseline: ModuleType | None) -> Asker:
    """Make the asking end; those of asyncio streams, iroh and SLIM can only ask."""
    makers: dict[str, Callable[[], Asker]] = {
        NODE: NodeTalker,
        SPINNING: lambda: NodeTalker(spin_us=50),
        STREAMS: StreamAsker,
        ZENOH: ZenohTalker,
        NATS: NatsTalker,
        IROH: IrohAsker,
        SLIM: SlimAsker,
    }
    if baseline is not None:
        makers[V1_2] = lambda: HttpTalker(baseline)
    return makers[kind]()


def row_beside(
    missing: dict[str, str],
    name: str,
    goal: Goal | None,
    kind: str,
    samples: dict[str, list[float]],
    ours: str = NODE,
    unit: str = "µs",
) -> Row:
    """Make the row that compares peercore with another kind; it says what is `missing` where that was not measured."""
    if kind not in samples:
        return Row(name, unit, goal, kind, absent="not installed", note=missing.get(kind, ""))
    return compared(name, goal, kind, samples, ours, unit)
