"""Topics beside NATS and MQTT, between two network namespaces; and their delivery in a simulation.

The publishers are in the near namespace; the servers and subscribers are in the far one. A sample ends when the
subscriber has counted every message. ``python -m benchmarks.topics.parts ROLE …`` is either process.
"""

from __future__ import annotations

import asyncio
import json
import subprocess
import sys
from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack, closing
from functools import partial
from time import perf_counter_ns
from typing import Any

from benchmarks import servers
from benchmarks.namespaces import FAR, Host, NoNamespaces, pair
from benchmarks.topics.simulation import survivors_of_a_failure
from peercore import Identity, Node
from peercore.bench.child_environment import without_leak_check
from peercore.bench.harness import PEERCORE, Bench, Parts, installed
from peercore.bench.report import Row, compared
from peercore.bench.rounds import ResultsDiffer, Samples, Side, interleave, own_code
from peercore.topics import Topics

NATS, MQTT = "nats-py through nats-server", "aiomqtt through mosquitto"
QOS_0 = "topic, 200 B, QoS 0, one subscriber, TCP between network namespaces"
QOS_1 = "topic, 200 B, QoS 1, 100 in flight, TCP between network namespaces"
_MODULE = [sys.executable, "-m", "benchmarks.topics.parts"]
_TOPIC, _PAYLOAD, _LAST = "bench", bytes(200), b"last"
_IN_FLIGHT = 100

Publish = Callable[..., Awaitable[Any]]


def tcp_rows(bench: Bench) -> list[Row]:
    """Measure the time for each message. Raises ResultsDiffer."""
    rows = {QOS_0: NATS, QOS_1: MQTT}
    if not (installed("nats") and installed("aiomqtt")):
        return [Row(name, "ns", rival, absent="not installed") for name, rival in rows.items()]
    try:
        for server in ("nats-server", "mosquitto"):
            servers.program(server)
        with pair() as (near, far):
            task = json.dumps([far.namespace, bench.scale.wall_rounds, bench.scale.pick(50_000, 2000)])
            command = near.command(*_MODULE, "publish", task)
            done = subprocess.run(command, stdout=subprocess.PIPE, env=without_leak_check(), check=True)
    except (NoNamespaces, FileNotFoundError) as error:
        return [Row(name, "ns", rival, absent="not measured", note=str(error)) for name, rival in rows.items()]
    if isinstance(samples := json.loads(done.stdout), str):
        raise ResultsDiffer(samples)
    return [compared(name, rival, samples[name], note="theirs is not encrypted") for name, rival in rows.items()]


def simulation_rows(bench: Bench) -> list[Row]:
    """Count what the survivors get. Raises ResultsDiffer for a message that comes twice."""
    nodes = bench.scale.pick(1000, 50)
    survivors, published = survivors_of_a_failure(nodes, 30, seed=1)
    if any(Counter(member.received) - Counter(published) for member in survivors):
        raise ResultsDiffer("a message was delivered twice")
    share = 100 * sum(len(member.received) for member in survivors) / len(survivors) / len(published)
    copies = max(max(each.copies.values(), default=0) for each in survivors)
    note = f"on a model of the membership; nobody sent more than {copies} copies"
    return [Row(f"simulation, {nodes:,} nodes, 20 % die: QoS 1 delivered", "%", ours=share, note=note)]


async def _subscribe() -> None:
    """Print the addresses, and then how many messages came before each last one. End with stdin."""
    import aiomqtt
    import nats

    count = 0

    def on_payload(payload: object) -> None:
        nonlocal count
        if payload == _PAYLOAD:
            count += 1
        else:
            print(count, flush=True)
            count = 0

    async def on_nats(message: Any) -> None:
        on_payload(message.data)

    async def read_mqtt() -> None:
        async for message in mqtt.messages:
            on_payload(message.payload)

    async with AsyncExitStack() as stack:
        nats_port = stack.enter_context(servers.nats("--addr", "0.0.0.0")).port
        mqtt_port = stack.enter_context(servers.mosquitto("0.0.0.0")).port
        node = await stack.enter_async_context(Node(Identity.create(), f"tcp://{FAR}:0"))
        topics = await stack.enter_async_context(Topics(node))
        await topics.subscribe(_TOPIC, lambda message: on_payload(message.payload), qos=1)
        client = await stack.enter_async_context(await nats.connect(f"nats://{FAR}:{nats_port}"))
        await client.subscribe(_TOPIC, cb=on_nats)
        await client.flush()
        mqtt = await stack.enter_async_context(aiomqtt.Client(FAR, mqtt_port))
        await mqtt.subscribe(_TOPIC, qos=1)
        stack.callback(asyncio.create_task(read_mqtt()).cancel)
        print(json.dumps([node.addresses[0], nats_port, mqtt_port]), flush=True)
        await asyncio.to_thread(sys.stdin.read)


async def _connect(stack: AsyncExitStack, address: str, nats_port: int, mqtt_port: int) -> dict[str, Publish]:
    import aiomqtt
    import nats

    node = await stack.enter_async_context(Node(Identity.create(), None))
    await node.dial(address)
    topics = await stack.enter_async_context(Topics(node))
    client = await stack.enter_async_context(await nats.connect(f"nats://{FAR}:{nats_port}"))
    mqtt = await stack.enter_async_context(aiomqtt.Client(FAR, mqtt_port, max_inflight_messages=_IN_FLIGHT))
    mqtt.pending_calls_threshold = _IN_FLIGHT  # or it logs a warning for each message
    return {PEERCORE: topics.publish, NATS: client.publish, MQTT: mqtt.publish}


async def _publish_many(publish: Publish, count: int) -> None:
    for _ in range(count):
        await publish(_TOPIC, _PAYLOAD)


def _publish(far: str, rounds: int, count: int) -> dict[str, Samples]:
    def side(name: str, publish: Publish, tasks: int, messages: int) -> Side:
        driver = own_code(_publish_many)

        async def sample() -> float:
            start = perf_counter_ns()
            await asyncio.gather(*(driver(publish, messages // tasks) for _ in range(tasks)))
            await publish(_TOPIC, _LAST)
            if (counted := int(await asyncio.to_thread(output.readline))) != messages:
                raise ResultsDiffer(f"{name} delivered {counted} of {messages} messages")
            return (perf_counter_ns() - start) / messages

        return Side(name, lambda: loop.run_until_complete(sample()))

    command, stack = Host(far).command(*_MODULE, "subscribe"), AsyncExitStack()
    with (
        subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as subscriber,
        closing(asyncio.new_event_loop()) as loop,
    ):
        assert subscriber.stdout is not None
        output = subscriber.stdout
        try:
            publishers = loop.run_until_complete(_connect(stack, *json.loads(output.readline())))
            qos_0 = [side(name, publishers[name], 1, count) for name in (PEERCORE, NATS)]
            qos_1 = [side(name, partial(publishers[name], qos=1), _IN_FLIGHT, count // 10) for name in (PEERCORE, MQTT)]
            return {QOS_0: interleave(qos_0, rounds), QOS_1: interleave(qos_1, rounds)}
        finally:
            loop.run_until_complete(stack.aclose())


BENCH = Bench
PARTS: Parts = {"over TCP": tcp_rows, "simulation": simulation_rows}

if __name__ == "__main__":
    if sys.argv[1] == "subscribe":
        asyncio.run(_subscribe())
    else:
        try:
            print(json.dumps(_publish(*json.loads(sys.argv[2]))))
        except ResultsDiffer as difference:
            print(json.dumps(str(difference)))
