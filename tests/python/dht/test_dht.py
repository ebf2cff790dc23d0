"""`Dht` on real sockets, beside the `kademlia` package. The protocol's logic is tested in tests/cpp/dht."""

import asyncio
import contextlib
import ctypes
import logging
import os
import re
import select
import socket
import sys
import threading
import time
from functools import partial
from typing import Any

import pytest
import umsgpack
from clock_warnings import forget_clock_warnings
from dht_nodes import ANY_PORT, network
from waiting import SAFETY_S, until

from benchmarks.namespaces import hosts
from benchmarks.servers import free_port, reusable_address
from peercore.dht import Dht, dht
from peercore.dht.addresses import read_address

VALUES = [0, -1, -(2**63), 2**64 - 1, 1.0, float("inf"), True, False, "", "grün 🌍", "x" * 8137, b"", b"\xff" * 8137]


@pytest.fixture
def host(request):
    if ":" in request.param:
        request.getfixturevalue("ipv6")
    return request.param


@pytest.mark.parametrize("host", ["127.0.0.1", "::1"], indirect=True)
@pytest.mark.parametrize("seed", ["ours", "plain"])
async def test_values_keep_their_type_both_ways_whoever_seeds(host: str, seed: str) -> None:
    async with network() as net:
        await getattr(net, seed)(host)
        plain, ours = await net.plain(host), await net.ours(host)
        for index, value in enumerate(VALUES):
            assert await ours.set(index, value)
            assert await plain.set(b"%d!" % index, value)
            for read in (await plain.get(index), await ours.get(b"%d!" % index)):
                assert (read, type(read)) == (value, type(value))
        assert await ours.get("missing") is None


@pytest.mark.integration
async def test_every_node_of_a_mixed_network_reads_what_any_wrote() -> None:
    async with network() as net:
        nodes = [await (net.plain() if index % 3 == 1 else net.ours()) for index in range(36)]
        assert all([await node.set(index, index) for index, node in enumerate(nodes[:6])])
        for node in nodes:
            assert await node.get(5) == 5
        await nodes[0].stop()
        assert await nodes[2].set("without the seed", 1)
        assert await nodes[3].get("without the seed") == 1


def test_one_socket_serves_ipv4_and_ipv6(namespaces: None) -> None:
    code = """
import asyncio
from peercore.dht import Dht
async def main():
    async with Dht("udp://[::]:8468") as seed, Dht("udp://0.0.0.0:0", "localhost:8468") as four:
        async with Dht("udp://[::1]:0", seed.address) as six:
            assert await four.set("k", 4) and await six.get("k") == 4
asyncio.run(main())
"""
    with hosts(1) as (host,):
        host.run(f"{sys.executable} -W error -", code)


def test_a_response_comes_from_the_address_that_was_asked(namespaces: None) -> None:
    code = """
import asyncio, socket
from peercore.dht import Dht

async def main():
    for listen, own, asked in [
        ("0.0.0.0", "127.0.0.1", "127.0.0.2"), ("[::]", "127.0.0.1", "127.0.0.2"), ("[::]", "::1", "fd00::2")
    ]:
        async with Dht(f"udp://{listen}:8468"):
            with socket.socket(socket.AF_INET6 if ":" in own else socket.AF_INET, socket.SOCK_DGRAM) as asker:
                asker.settimeout(60)
                asker.bind((own, 0))
                asker.sendto(bytes(21) + b"\\x92\\xa4stun\\x90", (asked, 8468))
                assert asker.recvfrom(99)[1][0] == asked
asyncio.run(main())
"""
    with hosts(1) as (host,):
        host.run("ip address add fd00::2 dev lo nodad")
        host.run(f"{sys.executable} -W error -", code)


async def test_it_responds_while_python_holds_the_gil() -> None:
    async with network() as net:
        asker = net.socket((await net.ours()).address)
        libc, ping = ctypes.PyDLL(None), b"\0" + bytes(20) + umsgpack.packb(["stun", []])  # PyDLL keeps the GIL
        wanted = (ctypes.c_int * 2)(asker.raw.fileno(), select.POLLIN)
        libc.send(asker.raw.fileno(), ping, len(ping), 0)
        assert libc.poll(wanted, 1, 60_000) == 1
        assert umsgpack.unpackb(asker.raw.recv(99)[21:]) == list(asker.raw.getsockname())


async def test_a_large_response_waits_until_the_asker_has_answered() -> None:
    async with network() as net:
        node = await net.ours()
        asker = net.socket(node.address)
        assert net.socket(node.address).call("store", asker.id, bytes(20), "x" * 8000) is True
        sent = asker.ask("find_value", asker.id, bytes(20))
        ping = asker.raw.recv(9000)
        assert len(ping) <= 3 * sent
        assert asker.call("stun") == list(asker.raw.getsockname())
        assert node.get_stats()["contacts"] == 0
        asker.raw.send(b"\1" + ping[1:21] + umsgpack.packb(asker.id))
        while (response := asker.raw.recv(9000))[0] == 0:
            pass
        assert umsgpack.unpackb(response[21:]) == {"value": "x" * 8000}
        assert node.get_stats()["contacts"] == 1


@pytest.mark.integration
async def test_a_flood_is_held_to_16_mb_and_junk_is_counted() -> None:
    async with network() as net:
        node = await net.ours()
        await (await net.ours()).set("honest", 1)
        flood = net.socket(node.address, "127.0.0.2")
        for _ in range(2200):
            assert flood.call("store", flood.id, os.urandom(20), bytes(8000)) is True
        for junk in (b"", b"\0" * 22, b"\1" * 21 + b"\xdd" * 5, b"\0" * 21 + b"\x91" * 60_000):
            flood.raw.send(junk)
        flood.call("stun")
        stats = node.get_stats()
        assert 15_900_000 < stats["stored_bytes"] < 16_001_000
        assert stats["malformed"] == 4
        assert await node.get("honest") == 1


@pytest.mark.integration
async def test_dead_seeds_do_no_harm(monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture) -> None:
    over, real = threading.Event(), socket.getaddrinfo

    def look_up(host: str, *arguments: Any, **options: Any) -> Any:
        if host == "slow":
            over.wait(60)
        return real("127.0.0.1", *arguments, **options)

    monkeypatch.setattr(socket, "getaddrinfo", look_up)
    async with network() as net:
        seed = await net.ours()
        mute = f"udp://127.0.0.1:{net.socket(seed.address).raw.getsockname()[1]}"
        async with Dht(ANY_PORT, [mute, "udp://slow:1", seed.address.replace("127.0.0.1", "seed")]) as node:
            assert await node.set("k", 1)
        over.set()
        assert not caplog.records
        async with Dht(ANY_PORT, mute) as alone:
            assert await alone.set("k", 1) is False
    assert [(record.levelno, mute in record.getMessage()) for record in caplog.records] == [(logging.WARNING, True)]


async def test_a_seeds_name_is_followed_from_nowhere_to_one_host_and_another(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    names, real = {}, socket.getaddrinfo

    def look_up(host: str, *arguments: Any, **options: Any) -> Any:
        if host not in names:
            raise socket.gaierror("no such name")
        return real(names[host], *arguments, **options)

    monkeypatch.setattr(socket, "getaddrinfo", look_up)
    monkeypatch.setattr(dht, "_NAME_INTERVAL_S", 0.01)
    async with Dht(ANY_PORT) as first:
        port = read_address("seed", first.address).port
        async with Dht(f"udp://127.0.0.2:{port}") as second, Dht(ANY_PORT, f"seed:{port}"):
            for host, seed in (("127.0.0.1", first), ("127.0.0.2", second)):
                names["seed"] = host
                await until(lambda seed=seed: seed.get_stats()["contacts"])
    assert caplog.text.count("no such name") == 1


async def test_a_seed_of_the_other_ip_version_is_named_though_another_works(caplog: pytest.LogCaptureFixture) -> None:
    async with Dht(ANY_PORT) as seed, Dht(ANY_PORT, ["udp://[::1]:9", seed.address]):
        assert "The DHT seed udp://[::1]:9 is skipped" in caplog.text


@pytest.mark.slow
@pytest.mark.parametrize("listen", ["127.0.0.1", "0.0.0.0"])
async def test_a_silent_seed_is_named_though_another_works(caplog: pytest.LogCaptureFixture, listen: str) -> None:
    with socket.socket(type=socket.SOCK_DGRAM) as silent:
        silent.bind(("127.0.0.1", 0))
        dead = [f"udp://{host}:{silent.getsockname()[1]}" for host in ("127.0.0.1", "localhost")]
        own = reusable_address("udp")
        async with Dht(ANY_PORT) as seed, Dht(own.replace("127.0.0.1", listen), [own, seed.address, *dead]):
            await until(lambda: dead[-1] in caplog.text)
    assert re.findall(r"seed (\S+) does not respond", caplog.text) == dead


async def test_a_clock_that_is_far_off_is_logged(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    forget_clock_warnings(monkeypatch)
    async with network() as net:
        asker = net.socket((await net.ours()).address)
        asker.ask("ping", asker.id)
        ping = asker.raw.recv(99)
        asker.raw.send(b"\1" + ping[1:21] + umsgpack.packb(asker.id) + umsgpack.packb(time.time() - 86_400))
        await until(lambda: re.search(r"udp://127.0.0.1:\d+ is about 864\d\d s behind", caplog.text))


@pytest.mark.parametrize(("host", "key"), [("127.0.0.1", None), ("[::1]", b"k" * 32)], indirect=["host"])
@pytest.mark.linux_only("Noticing a closed UDP port")
async def test_a_node_that_has_ended_is_dropped_without_waiting(host: str, key: bytes | None) -> None:
    new = partial(Dht, f"udp://{host}:0", network_key=key)
    async with new() as seed, new(seed.address) as node:
        async with new(seed.address):
            await until(lambda: node.get_stats()["contacts"] == 2)
        assert await node.set("k", 1)
        assert node.get_stats()["contacts"] == 1  # silence would take longer than the call


@pytest.mark.integration
async def test_a_thousand_calls_at_once_and_cancelled_ones() -> None:
    async with network() as net:
        nodes = [await net.ours() for _ in range(4)]
        cancelled = [asyncio.ensure_future(nodes[1].get(index)) for index in range(100)]
        await asyncio.sleep(0)
        for call in cancelled:
            call.cancel()
        assert all(await asyncio.gather(*(nodes[1].set(index, index) for index in range(1000))))
        late = await net.ours()
        await until(lambda: late.get_stats()["values"] == 1000)


async def test_stopping_fails_waiting_calls_and_frees_the_port() -> None:
    async with network() as net:
        seed, node = await net.ours(port=free_port()), await net.ours(port=free_port())
        with pytest.raises(OSError, match=f"cannot listen on {node.address}"):
            await Dht(node.address).start()
        await seed.stop()
        net.stack.enter_context(socket.socket(type=socket.SOCK_DGRAM)).bind(read_address("seed", seed.address))
        waiting = asyncio.ensure_future(node.get("k"))
        await asyncio.sleep(0)
        await node.stop()
        for call in (waiting, node.get("k")):
            with pytest.raises(RuntimeError, match=r"stopped|not running"):
                await call
        async with Dht(node.address) as again:
            assert again.address == node.address


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
async def test_a_forked_child_gets_an_error_and_leaves_the_parent_alone() -> None:
    async with network() as net:
        node = await net.ours()
        if (child := os.fork()) == 0:
            try:
                node.get_stats()
            except RuntimeError:
                with contextlib.suppress(StopIteration):
                    node.stop().send(None)  # as when the child leaves `async with`
                os._exit(0)
            finally:
                os._exit(1)
        assert (await asyncio.to_thread(os.waitpid, child, 0))[1] == 0
        await net.ours()
        await until(lambda: node.get_stats()["contacts"])
        assert await asyncio.wait_for(node.set("k", 1), SAFETY_S)


@pytest.mark.parametrize(
    ("value", "error", "text"),
    [
        (None, TypeError, "not NoneType"),
        ({}, TypeError, "not dict"),
        (2**64, ValueError, "64 bits"),
        ("ü" * 4069, ValueError, "8137 bytes, got 8138"),
        ("\ud800", ValueError, "surrogate"),
    ],
)
async def test_a_value_that_the_wire_cannot_carry_is_refused(value: Any, error: type[Exception], text: str) -> None:
    async with Dht(ANY_PORT) as node:
        with pytest.raises(error, match=text):
            await node.set("k", value)


@pytest.mark.parametrize(
    "seed", ["", "host", "udp://host:0", "udp://host:65536", "tcp://host:1", "udp://host:1/x", "::1"]
)
def test_a_malformed_seed_is_named(seed: str) -> None:
    with pytest.raises(ValueError, match=re.escape(f"must be udp://host:port, got {seed!r}")):
        Dht(ANY_PORT, [seed])


async def test_the_stated_size_of_a_value_is_the_native_limit() -> None:
    async with Dht(ANY_PORT) as node:
        await node.set("k", "x" * dht.MAX_VALUE_BYTES)
        with pytest.raises(ValueError, match="a DHT value"):
            await node.set("k", "x" * (dht.MAX_VALUE_BYTES + 1))
