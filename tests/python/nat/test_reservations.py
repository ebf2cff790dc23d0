"""Reservations at a relay, on loopback."""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import random
import socket
import time
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from typing import Any

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey
from node_pairs import identity
from stream_proxy import proxy_to
from waiting import until

from benchmarks.servers import free_port, reusable_address
from peercore import Node, Relay
from peercore.base.url import parse_url
from peercore.node.errors import HandshakeError
from peercore.node.nat import reservation
from peercore.node.nat.relay_client import proof

BOB = identity(2)


@pytest.fixture
def relay() -> Iterator[Relay]:
    with Relay(reusable_address(), allow=[BOB.peer_id]) as made:
        yield made


@contextlib.asynccontextmanager
async def reserved(*addresses: str, **options: Any) -> AsyncIterator[Node]:
    async with Node(BOB, None, relays=addresses, **options) as node:
        node.on("echo", lambda message: message.payload)
        await until(lambda: addresses[-1] in node.addresses)
        yield node


async def echoes(address: str, **options: Any) -> bool:
    async with Node(identity(1), None, **options) as node:
        return bool(await node.request(await node.dial(address, BOB.peer_id), "echo", 7) == 7)


@contextlib.contextmanager
def client(relay: Relay, verb: str, argument: str = BOB.peer_id) -> Iterator[Any]:
    """A connection that has sent a request."""
    url = parse_url(relay.addresses[0])
    with socket.create_connection((url.host, url.port), 60) as connected, connected.makefile("rwb", 0) as stream:
        stream.write(f"peercore {verb} 1 {argument}\n".encode())
        yield stream


def challenge_of(stream: Any) -> str:
    return str(stream.readline().decode().removeprefix("challenge ").strip())


async def test_the_address_is_there_after_the_start_and_the_reservation_ends_with_the_node(relay: Relay) -> None:
    node = Node(BOB, relays=relay.addresses[0])
    node.on("echo", lambda message: message.payload)
    for _ in range(2):
        async with node:
            await until(lambda: node.addresses[1:] == relay.addresses)
            assert relay.get_stats()["reservations"] == 1
            assert await echoes(relay.addresses[0])
        assert node.addresses == []
        await until(lambda: relay.get_stats()["reservations"] == 0)


async def test_it_is_renewed_after_the_relay_restarts(relay: Relay) -> None:
    (address,) = relay.addresses
    async with reserved(address) as bob:
        relay.close()
        await until(lambda: not bob.addresses)
        with Relay(address.replace("relay:", "tcp:"), allow=BOB.peer_id):
            await until(lambda: bob.addresses == [address])
            assert await echoes(address)


async def test_it_follows_a_name_to_another_relay(relay: Relay, monkeypatch: pytest.MonkeyPatch) -> None:
    real, host, port = socket.getaddrinfo, "127.0.0.1", parse_url(relay.addresses[0]).port
    monkeypatch.setattr(socket, "getaddrinfo", lambda _, *arguments, **options: real(host, *arguments, **options))
    async with reserved(f"relay://relay.invalid:{port}") as bob:
        relay.close()
        await until(lambda: not bob.addresses)
        host = "127.0.0.2"
        with Relay(f"tcp://{host}:{port}", allow=BOB.peer_id) as moved:
            await until(lambda: bob.addresses)
            assert await echoes(moved.addresses[0])


async def test_it_is_renewed_after_a_silent_failure(relay: Relay, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(reservation, "PING_INTERVAL_S", 0.1)
    async with proxy_to(relay.addresses[0]) as proxy, reserved(proxy.address, connection_timeout=1) as bob:
        before = proxy.bytes
        await until(lambda: proxy.bytes > before + 10)  # pings and their responses
        proxy.silent = True
        await until(lambda: not bob.addresses)
        proxy.silent = False
        await until(lambda: bob.addresses)
        assert await echoes(relay.addresses[0])


async def test_relays_that_are_away_silent_or_refuse_do_no_harm(relay: Relay, caplog: pytest.LogCaptureFixture) -> None:
    with (
        Relay() as without_allow,
        Relay(allow=[identity(3).peer_id]) as other,
        socket.create_server(("127.0.0.1", 0)) as silent,
    ):
        useless = [f"relay://127.0.0.1:{port}" for port in (free_port(), silent.getsockname()[1])]
        async with reserved(*useless, *without_allow.addresses, *other.addresses, *relay.addresses) as bob:
            await until(lambda: min(each.get_stats()["refused"] for each in (without_allow, other)) > 1)
            assert bob.addresses == relay.addresses
            assert await echoes(relay.addresses[0])
    assert caplog.text.count(f"grants no reservation to {BOB.peer_id}") == 2, "once for each"


async def test_by_name_and_by_unix_socket_at_once(tmp_path: Path) -> None:
    with Relay(["tcp://127.0.0.1:0", f"unix://{tmp_path}/r"], allow=[BOB.peer_id]) as relay:
        for addresses in (
            relay.addresses[1:],
            [relay.addresses[1], relay.addresses[0].replace("127.0.0.1", "localhost")],
        ):
            async with reserved(*addresses) as bob:
                await until(lambda: set(bob.addresses) == set(addresses))  # noqa: B023
                assert await echoes(relay.addresses[0])


async def test_a_private_mesh_uses_a_relay_that_has_no_key(relay: Relay) -> None:
    key = os.urandom(32)
    async with reserved(relay.addresses[0], network_key=key):
        assert await echoes(relay.addresses[0], network_key=key)
        with pytest.raises(HandshakeError):
            await echoes(relay.addresses[0])


async def test_nobody_else_takes_a_reservation_over(relay: Relay) -> None:
    (address,) = relay.addresses
    with client(relay, "lease") as earlier:
        replayed = proof(BOB, challenge_of(earlier), address)
    async with reserved(address):
        for make in (
            lambda challenge: replayed,
            lambda challenge: proof(identity(3), challenge, address),
            lambda challenge: BOB.public_key + proof(identity(3), challenge, address)[32:],
            lambda challenge: proof(BOB, challenge, "relay://other:1")[:96] + replayed[96:],
        ):
            with client(relay, "lease") as stream:
                stream.write(make(challenge_of(stream)))
                assert stream.read() == b"refused\n"
        with client(relay, "lease") as passed_on:  # as by another of Bob's relays
            passed_on.write(proof(BOB, challenge_of(passed_on), "relay://other:1"))
            assert passed_on.readline() == b"granted\n"
            assert await echoes(address)


def test_a_reservation_replaces_the_last_and_its_calls_are_fetched_once(relay: Relay) -> None:
    with client(relay, "lease") as old, client(relay, "lease") as new:
        for stream in (old, new):
            stream.write(proof(BOB, challenge_of(stream), "name"))
            assert stream.readline() == b"granted\n"
        assert old.read() == b""
        with client(relay, "relay") as caller:
            caller.write(b"hello\n")
            token = new.readline().decode().removeprefix("call ").strip()
            with client(relay, "fetch", "0" * 64) as guess:
                assert guess.read() == b""
            with client(relay, "fetch", token) as called:
                assert called.readline() == b"hello\n"
                with client(relay, "fetch", token) as again:
                    assert again.read() == b""


async def test_rubbish_from_clients_leaves_a_reservation_alone(relay: Relay) -> None:
    source = random.Random(1)
    async with reserved(relay.addresses[0]):
        for _ in range(300):
            verb = source.choice(["lease", "fetch", "where", "other", ""])
            argument = source.choice([BOB.peer_id, source.randbytes(source.randrange(40)).hex()])
            with client(relay, verb, argument) as stream, contextlib.suppress(OSError):
                stream.write(source.randbytes(source.choice([0, 1, 127, 128, 5000])))
        assert await echoes(relay.addresses[0])
        assert relay.get_stats()["opened"] == 1


def test_the_kept_proof_is_the_documented_one() -> None:
    kept = json.loads((Path(__file__).parents[2] / "data/relay/proof.json").read_text())
    made = proof(BOB, kept["challenge"], kept["relay"])
    assert made.hex() == kept["proof"]
    signed = b"peercore lease 1 " + kept["challenge"].encode() + made[96:]
    Ed25519PublicKey.from_public_bytes(made[:32]).verify(made[32:96], signed)


@pytest.mark.parametrize("limit", [{"max_passages": 2}, {"max_passages_per_peer": 2}])
async def test_passages_are_limited_in_number(limit: dict[str, Any]) -> None:
    with Relay(allow=[BOB.peer_id], **limit) as relay:
        async with reserved(relay.addresses[0]):
            with client(relay, "relay"), client(relay, "relay"):
                await until(lambda: relay.get_stats()["opened"] == 2)
                with client(relay, "relay") as third:
                    assert third.read() == b""
            await until(lambda: relay.get_stats()["passages"] == 0)
            assert await echoes(relay.addresses[0])


async def test_new_passages_are_limited_in_rate() -> None:
    with Relay(allow=[BOB.peer_id], max_passage_rate=0.001) as relay:
        async with reserved(relay.addresses[0]):
            assert await echoes(relay.addresses[0])
            with pytest.raises(HandshakeError):
                await echoes(relay.addresses[0])


async def test_bytes_are_limited_in_rate_and_all_arrive() -> None:
    with Relay(allow=[BOB.peer_id], max_bytes_per_second=1_000_000) as relay:
        async with reserved(relay.addresses[0]), Node(identity(1), None) as alice:
            alice.add_peer(BOB.peer_id, relay.addresses)
            payload, begun = os.urandom(300_000), time.monotonic()
            assert await alice.request(BOB.peer_id, "echo", payload) == payload
            assert time.monotonic() - begun > 0.4


async def test_rubbish_from_a_relay_ends_only_that_connection(
    caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(reservation, "_MAX_RETRY_S", 0.001)
    source, served = random.Random(1), []
    words = [b"granted\n", b"granted\n", b"call ", b"challenge ", b"a" * 64, b"\n", b"\xff", b"refused\n", b"x" * 999]

    def respond(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        served.append(writer.write(b"".join(source.choices(words, k=source.randrange(8)))))
        asyncio.get_running_loop().call_later(0.002, writer.close)

    async with await asyncio.start_server(respond, "127.0.0.1", 0) as server:
        async with Node(BOB, None, relays=f"relay://127.0.0.1:{server.sockets[0].getsockname()[1]}"):
            await until(lambda: len(served) > 150)
        await asyncio.sleep(0.05)
    assert not [record for record in caplog.records if record.levelname == "ERROR"]


@pytest.mark.parametrize(
    "relays", ["tcp://127.0.0.1:1", "host:1", "relay://host", "relay://a:secret@host:1", "", [7], 7]
)
def test_a_bad_relay_address_is_refused_at_once(relays: Any) -> None:
    with pytest.raises((ValueError, TypeError), match="address") as caught:
        Node(BOB, relays=relays)
    assert "secret" not in str(caught.value)


@pytest.mark.parametrize(
    "options",
    [
        {"allow": ["bob"]},
        {"allow": bool},
        {"max_passage_rate": 0},
        {"max_bytes_per_second": 0},
        {"max_passages_per_peer": 0},
    ],
)
def test_a_bad_option_of_a_relay_is_refused(options: dict[str, Any]) -> None:
    with pytest.raises((ValueError, TypeError), match=r"peer id|must be at least"):
        Relay(**options)
