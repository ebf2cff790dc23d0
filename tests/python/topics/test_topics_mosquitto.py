"""Names, filters and retained messages mean what they do to mosquitto."""

import asyncio
import itertools
import random
import struct

import aiomqtt
import pytest
from topic_nodes import collect, member
from waiting import until

from benchmarks import servers
from peercore.topics.names import check_filter, check_name

pytestmark = pytest.mark.integration


def paths(*levels):
    return [path for depth in (1, 2, 3) for each in itertools.product(levels, repeat=depth) if (path := "/".join(each))]


NAMES = [*paths("a", "", "$app"), "A", "a b", "é/日本"]
FILTERS = [each for each in paths("a", "", "$app", "+", "#") if "#" not in each[:-1]] + ["é/+"]


@pytest.fixture(scope="module")
def port():
    with servers.mosquitto() as server:
        yield server.port


def packet(kind, body):
    assert len(body) < 128
    return bytes([kind, len(body)]) + body


async def mosquitto_accepts(port, kind, text):
    """Without a client library, which would refuse first."""
    data = text.encode(errors="surrogatepass")
    field = struct.pack(">H", len(data)) + data
    request = packet(0x32, field + b"\0\1x") if kind is check_name else packet(0x82, b"\0\1" + field + b"\0")
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    try:
        writer.write(packet(0x10, b"\0\4MQTT\4\2\0\0\0\0"))
        await reader.readexactly(4)
        writer.write(request)
        response = await reader.read(5)
        return bool(response) and response[-1] != 0x80
    except ConnectionResetError:
        return False
    finally:
        writer.close()


@pytest.mark.parametrize("check", [check_name, check_filter])
async def test_the_same_names_and_filters_are_refused(port, check):
    texts = ["".join(each) for length in range(4) for each in itertools.product("a/+#$", repeat=length)]
    texts += [f"a{each}" for each in "\0\n\x1f \x7f\x9f\xa0\ud800\ufdd0\ufeff\ufffe\U0001f600\U0001ffff"]
    for text in texts:
        if await mosquitto_accepts(port, check, text):
            check(text)
        else:
            with pytest.raises(ValueError, match=r"topic|filter"):
                check(text)


@pytest.mark.parametrize("qos", [pytest.param(0, marks=pytest.mark.slow), 1])
async def test_subscriptions_get_the_same_live_and_retained_messages(port, qos):
    chance = random.Random(qos)

    async def publish_some():
        for name in chance.choices(NAMES, k=60):
            message = name, chance.choice([b"", b"1", b"2"]), qos, chance.random() < 0.6
            await mqtt.publish(*message)
            await publisher.publish(*message)
        await mqtt.publish("flush", qos=1)
        await publisher.publish("flush", b"", qos=1)

    async def read_until_the_end(client):
        found = []
        async for message in client.messages:
            if message.topic.value == "$end":
                return found
            found.append((message.topic.value, message.payload, bool(message.retain)))

    async with member() as publisher, member(publisher) as subscriber, aiomqtt.Client("127.0.0.1", port) as mqtt:
        for name in NAMES:
            await mqtt.publish(name, retain=True)
        await publish_some()
        ends = await collect(subscriber, "$end")
        for number, filter in enumerate([*chance.sample(FILTERS, 25), "#", "+/+", "$app/#"]):
            async with aiomqtt.Client("127.0.0.1", port) as client:
                await client.subscribe([(filter, qos), ("$end", qos)])
                got = []
                subscription = await subscriber.subscribe(filter, got.append, qos)
                await publish_some()
                await mqtt.publish("$end", qos=qos)
                await publisher.publish("$end", b"")
                theirs = await read_until_the_end(client)
            await until(lambda: len(ends) > number and len(got) >= len(theirs))  # noqa: B023
            await subscription.cancel()
            ours = [(each.topic, each.payload, each.retained) for each in got]
            assert sorted(ours) == sorted(theirs), filter
            assert [each for each in ours if not each[2]] == [each for each in theirs if not each[2]], filter
