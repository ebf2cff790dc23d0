"""`Mesh.stream`, and the command of that name."""

import asyncio
import functools
import json
import select
from datetime import UTC, datetime

import pytest
from gateways import serving
from mesh_commands import ending, own_folders, started  # noqa: F401
from waiting import SAFETY_S, until

from peercore.agents import caller
from peercore.errors import RpcError

MIB = 1 << 20


@pytest.fixture(params=["another member", "the same member"])
async def pair(meshes, request):
    """The reader and the member with the agents."""
    server = await meshes.found()
    return await meshes.join(server, "laptop") if request.param == "another member" else server, server


async def read(stream):
    """Return the items, and the error or None."""
    items = []
    try:
        async for item in stream:
            items.append(item)
    except RpcError as error:
        return items, error
    return items, None


def yielding(*items):
    async def agent(method, params):
        for item in items:
            if isinstance(item, BaseException):
                raise item
            yield item

    return agent


class Endless:
    def __init__(self, item=0):
        self.item, self.yielded, self.open = item, 0, 0

    async def __call__(self, method, params):
        self.open += 1
        try:
            while True:
                self.yielded += 1
                yield self.item
                if method == "wait":
                    await asyncio.Event().wait()
        finally:
            self.open -= 1


@pytest.mark.integration
async def test_items_of_all_kinds_and_sizes_arrive_in_order(pair):
    reader, server = pair
    items = [None, b"", bytes(16 * MIB), "é" * MIB, {1: {2}}, datetime.now(UTC), bytes(60_001), *range(5000)]
    server.register_agent("all", yielding(*items))
    server.register_agent("none", yielding())
    assert await read(reader.stream("all", "m")) == (items, None)
    assert await read(reader.stream("server:none", "m")) == ([], None)
    assert server.get_stats()["agents_calls_succeeded"] == 2


async def test_an_item_waits_for_no_later_one_and_is_sent_as_it_was(pair):
    reader, server = pair
    seen = []

    async def agent(method, params):
        item = [caller()]
        for number in range(6):
            item[1:] = [number]
            yield item
            if number % 3 == 2:
                await until(lambda: len(seen) == number + 1)  # noqa: B023

    server.register_agent("a", agent)
    async for item in reader.stream("a", "m"):
        seen.append(item)
    assert seen == [[reader.node.peer_id, number] for number in range(6)]


@pytest.mark.integration
@pytest.mark.parametrize(
    ("last", "code", "text"),
    [
        (RpcError(7, "no more"), 7, "no more"),
        (KeyError("x"), -32603, "KeyError"),
        (asyncio.CancelledError(), -32603, "cancelled"),
        (object(), -32603, "cannot be sent"),
        (bytes(16 * MIB + 1), -32603, "16 MiB"),
    ],
    ids=["own", "exception", "cancelled", "no CBOR", "too large"],
)
async def test_an_error_follows_the_items_before_it(pair, last, code, text):
    reader, server = pair
    server.register_agent("a", yielding(bytes(MIB), 1, 2, last, 3))
    items, error = await read(reader.stream("a", "m"))
    assert (items, error.code, text in error.message) == ([bytes(MIB), 1, 2], code, True)


@pytest.mark.integration
@pytest.mark.parametrize("method", ["run", "wait"])
async def test_each_way_of_leaving_closes_the_generator(pair, method):
    reader, server = pair
    server.register_agent("a", agent := Endless(bytes(10_000)))
    kept = reader.stream("a", method)
    async for _ in kept:
        break
    await until(lambda: not agent.open)
    with pytest.raises(RuntimeError, match="was closed"):
        await anext(kept)

    async def fail():
        async for _ in reader.stream("a", method):
            raise KeyError

    with pytest.raises(KeyError) as raised:  # whose traceback keeps the frame
        await fail()
    await until(lambda: raised and not agent.open)

    await anext(kept := reader.stream("a", method))
    await kept.aclose()
    await until(lambda: not agent.open)
    await until(lambda: server.get_stats()["agents_calls_cancelled"] == 3)


async def test_a_cancelled_wait_does_not_look_like_the_end(pair):
    reader, server = pair
    server.register_agent("a", agent := Endless())
    await anext(stream := reader.stream("a", "wait"))
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(anext(stream), 0.01)
    with pytest.raises(RuntimeError, match="was closed"):
        await anext(stream)
    await until(lambda: not agent.open)


@pytest.mark.parametrize("goes_on", [False, True])
async def test_a_generator_that_swallows_its_cancellation_does_not_end_the_stream_well(meshes, goes_on):
    async def agent(method, params):
        yield 1
        try:
            await asyncio.Event().wait()
        except asyncio.CancelledError:
            while goes_on:
                yield 2

    server = await meshes.found(grace=0)
    server.register_agent("a", agent)
    await anext(stream := (await meshes.join(server, "laptop")).stream("a", "m"))
    await server.stop()
    items, error = await read(stream)
    assert (items, "was stopped" in error.message) == ([], True)


@pytest.mark.integration
async def test_slow_readers_slow_their_generators_and_no_call(pair):
    reader, server = pair
    server.register_agent("large", large := Endless(bytes(MIB)))
    server.register_agent("idle", Endless())
    server.register_agent("echo", lambda method, params: params)
    streams = [reader.stream("large", "run"), *(reader.stream("idle", "wait") for _ in range(99))]
    await asyncio.gather(*map(anext, streams))
    for number in range(50):
        assert await reader.call("echo", "m", [number]) == [number]
    assert large.yielded <= 6
    for _ in range(20):
        await anext(streams[0])
    assert large.yielded <= 26


def passing_on(function):
    return functools.wraps(function)(lambda *arguments: function(*arguments))


def awaiting(function):
    @functools.wraps(function)
    async def wrapper(*arguments):
        return function(*arguments)

    return wrapper


def plain(method, params, last=2):
    yield from range(1, last + 1)


class Plain:
    def __call__(self, method, params):
        yield from (1, 2)

    @passing_on
    async def method(self, method, params):
        yield 1
        yield 2


async def test_all_that_yields_is_streamed_and_not_called(pair):
    reader, server = pair
    agents = [yielding(1, 2), plain, Plain(), functools.partial(plain, last=2), functools.partial(Plain())]
    wrapped = [Plain().method, passing_on(plain), awaiting(yielding(1, 2)), passing_on(Plain())]
    for number, agent in enumerate(agents + wrapped):
        server.register_agent(name := f"a{number}", agent)
        assert await read(reader.stream(f"server:{name}", "m")) == ([1, 2], None)
        with pytest.raises(RpcError, match=r"mesh\.stream") as raised:
            await reader.call(f"server:{name}", "m")
        assert raised.value.data == {"may_have_run": agent in wrapped}


async def test_other_agents_are_refused_before_they_run_and_are_still_called(pair):
    reader, server = pair
    ran = []
    server.register_agent("plain", lambda method, params: ran.append(method))
    server.register_agent("hidden", lambda method, params: plain(method, params))
    server.register_agent("listed", functools.wraps(plain)(lambda *arguments: list(plain(*arguments))))
    for name in ("plain", "hidden"):
        _, error = await read(reader.stream(name, "m"))
        assert (error.data, "`call`" in error.message, ran) == ({"may_have_run": False}, True, [])
    with pytest.raises(RpcError, match=r"functools\.wraps"):
        await reader.call("hidden", "m")
    assert await reader.call("listed", "m") == [1, 2]
    assert "not a stream" in (await read(reader.stream("listed", "m")))[1].message


async def test_a_provider_is_chosen_as_for_a_call(meshes):
    server = await meshes.found()
    laptop, other = await meshes.join(server, "laptop"), await meshes.join(server, "other")
    server.register_agent("a", yielding("server"), allow=["other"])
    other.register_agent("a", yielding("other"))
    laptop.register_agent("a", lambda method, params: "it does not yield")
    await until(lambda: all(len(each.agents.offers()) == 3 for each in (laptop, other)))
    for _ in range(3):
        assert await read(laptop.stream("a", "m")) == (["other"], None)
    assert "not allowed" in (await read(laptop.stream("server:a", "m")))[1].message
    assert await read(other.stream("a", "m", where=lambda member: member.name == "server")) == (["server"], None)
    with pytest.raises(ValueError, match="timeout"):
        laptop.stream("a", "m", timeout=-1)


async def test_the_gateway_names_stream(meshes):
    server = await meshes.found()
    server.register_agent("a", agent := Endless())
    async with serving(server) as http:
        for path, method in (("/mcp/server/a", "initialize"), ("/a2a/server/a", "SendMessage")):
            request = {"jsonrpc": "2.0", "id": 1, "method": method, "params": {}}
            assert "mesh.stream" in (await http.post(path, json=request, headers={"accept": "application/json"})).text
    assert not agent.yielded


@pytest.mark.integration
async def test_the_command_writes_each_item_at_once_and_ends_with_its_reader(meshes):
    server = await meshes.found()
    server.register_agent("mixed", yielding("é", b"b", {"k": b"\1"}, None, RpcError(7, "no more")))
    server.register_agent("endless", endless := Endless("line\n"))
    async with started(f"stream mixed m --join {await server.invite()}") as child:
        code, output, errors = await ending(child)
    assert (code, output, json.loads(errors)["code"]) == (1, 'éb{"k": {"$hex": "01"}}\nnull\n', 7)

    async with started("stream endless run") as child:
        assert await child.stdout.readline() == b"line\n"
        child._transport.get_pipe_transport(1).close()
        assert await asyncio.wait_for(child.wait(), SAFETY_S) == 0
    await until(lambda: not endless.open)

    def blocking(method, params):
        """It goes on only when the command has printed its last item, and keeps the loop from running until then."""
        for number in range(3):
            yield number
            assert select.select([output], [], [], SAFETY_S)[0]
            assert output.read(100) == b"%d\n" % number

    server.register_agent("blocking", blocking)
    async with started("stream server:blocking m") as child:
        (pipe := child._transport.get_pipe_transport(1)).pause_reading()
        output = pipe.get_extra_info("pipe")
        await until(lambda: child.returncode is not None)
        pipe.resume_reading()
        assert await ending(child) == (0, "", "")
