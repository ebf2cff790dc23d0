"""`--network-key`, `--relay`, `--stun` and `--turn`, which the commands share."""

import asyncio
import json
import subprocess
import sys
from contextlib import contextmanager

import pytest

from peercore import Identity, Node, Relay
from peercore.node.errors import HandshakeError

pytestmark = pytest.mark.integration
NEEDS_QUIC = pytest.mark.linux_only("STUN or TURN")

KEY = bytes(range(32))
PRIVATE = "--network-key mesh.key"


@pytest.fixture(autouse=True)
def own(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "mesh.key").write_text(KEY.hex() + "\n")
    return Identity.load_or_create("own.pem").peer_id


def run(line):
    command = [sys.executable, "-m", "peercore", *line.split()]
    return subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)


@contextmanager
def serving(line):
    with subprocess.Popen([sys.executable, "-m", "peercore", *line.split()], stdout=subprocess.PIPE) as process:
        try:
            yield json.loads(process.stdout.readline())
        finally:
            process.terminate()


@pytest.mark.sampled(3)
@pytest.mark.slow
@pytest.mark.parametrize(
    ("server", "client"),
    [
        ("node", "node ping {address}"),
        ("node", "node send {address} note"),
        ("node", "doctor --node {address}"),
        ("node --status-for {own}", "status {address} --identity own.pem"),
        ("topic sub news", "topic pub news 1 --join {address}"),
        ("onion", "node ping {address} --count 1"),
        ("dht serve --listen udp://127.0.0.1:0", "dht set a b --listen udp://127.0.0.1:0 --bootstrap {address}"),
    ],
)
def test_a_command_reaches_a_private_mesh_only_with_its_key(server, client, own):
    with serving(f"{server.format(own=own)} {PRIVATE}") as first:
        client = client.format(address=first.get("address") or first["addresses"][0])
        assert (run(f"{client} {PRIVATE}").returncode, run(client).returncode) == (0, 1)


@pytest.mark.parametrize(
    "server",
    [
        "node {options}",
        pytest.param("topic sub news {options}", marks=pytest.mark.slow),
        pytest.param("mailbox serve --allow {own} {options}", marks=pytest.mark.slow),
        pytest.param("agent serve echo {options} -- cat", marks=pytest.mark.slow),
    ],
)
def test_a_command_is_reached_through_its_relay(server, own):
    async def dial(key):
        async with Node(Identity.create(), None, network_key=key) as node:
            return await node.dial(relay.addresses[0], own)

    with Relay(allow=[own]) as relay:
        options = f"--relay {relay.addresses[0]} --identity own.pem {PRIVATE}"
        with serving(server.format(own=own, options=options)):
            assert asyncio.run(dial(KEY)) == own
            with pytest.raises(HandshakeError):
                asyncio.run(dial(None))


@pytest.mark.parametrize(
    ("line", "cause"),
    [
        ("node --relay relay://127.0.0.1:1", "add --identity"),
        ("node --relay tcp://127.0.0.1:1 --identity new.pem", "relay://"),
        ("node --network-key own.pem --identity new.pem", "64 hex digits"),
        (f"node {PRIVATE} ping tcp://127.0.0.1:1", "must come after"),
        pytest.param("node --stun stun:127.0.0.1 --identity new.pem", "add --listen quic://", marks=NEEDS_QUIC),
        pytest.param(
            "topic sub news --turn turn:u:p@127.0.0.1 --identity new.pem", "add --listen quic://", marks=NEEDS_QUIC
        ),
        ("mailbox serve mail.db --stun 127.0.0.1 --identity new.pem", "expected stun:HOST:PORT"),
        ("agent serve echo --turn turn:127.0.0.1 --identity new.pem -- cat", "expected turn:USER:PASSWORD"),
        ("mesh up --turn turn:127.0.0.1 --home new", "expected turn:USER:PASSWORD"),
        ("mesh worker jobs --stun stun://127.0.0.1 --home new", "expected stun:HOST:PORT"),
        ("node check stun:127.0.0.1 --identity new.pem", "checking a reservation requires a relay"),
        ("agent serve echo --relay relay://127.0.0.1:1 --identity new.pem -- cat", "--network-key"),
        (f"agent serve echo --relay relay://127.0.0.1:1 --identity new.pem --allow {'a' * 64} -- cat", "--network-key"),
    ],
)
def test_wrong_usage_is_named_and_makes_no_key(line, cause, tmp_path):
    done = run(line)
    assert (done.returncode, cause in done.stderr, (tmp_path / "new.pem").exists()) == (2, True, False)
