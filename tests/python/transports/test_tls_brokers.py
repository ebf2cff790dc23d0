"""What `rediss://` and `amqps://` verify, against Debian's Redis and RabbitMQ."""

import asyncio
import gc
import socket
from contextlib import suppress

import pytest
from node_pairs import identity
from tls_brokers import trusted_broker
from waiting import until

from peercore import Node
from peercore.transports.brokers.address import parse

pytestmark = pytest.mark.integration


@pytest.fixture(scope="module", params=["rediss", pytest.param("amqps", marks=pytest.mark.slow)])
def broker(request, tmp_path_factory):
    with trusted_broker(request.param, tmp_path_factory.mktemp("tls")) as server:
        yield server


async def test_a_certificate_for_another_name_is_refused(broker):
    with pytest.raises(ConnectionError, match="Hostname mismatch"):
        await Node(identity(1), f"{broker.url.replace('127.0.0.1', 'localhost')}/right").start()


async def test_a_certificate_of_an_unknown_authority_is_refused(broker, monkeypatch):
    monkeypatch.delenv("SSL_CERT_FILE")
    with pytest.raises(ConnectionError, match="certificate verify failed") as raised:
        await Node(identity(1), f"{broker.url.replace('://', '://agent:s3cret@')}/right").start()
    assert "s3cret" not in str(raised.value)


async def test_a_trusted_broker_carries_a_link_and_a_frozen_one_leaves_no_socket_open(broker):
    async with Node(identity(2), f"{broker.url}/right") as right, Node(identity(1), None) as left:
        right.on("echo", lambda message: message.payload)
        left.add_peer(right.peer_id, right.addresses)
        assert await left.request(right.peer_id, "echo", 1, timeout=60) == 1
        broker.freeze()
        await asyncio.gather(left.stop(0.05), right.stop(0.05))
    await asyncio.sleep(0)
    assert [each for each in gc.get_objects() if is_open_socket_to(each, broker.port)] == []
    broker.thaw()


async def test_a_listener_logs_why_it_cannot_reconnect(tmp_path, caplog, monkeypatch):
    with trusted_broker("rediss", tmp_path) as broker:
        async with Node(identity(1), f"{broker.url}/right"):
            monkeypatch.delenv("SSL_CERT_FILE")
            broker.kill()
            broker.start()
            await until(lambda: "certificate verify failed" in caplog.text)


def is_open_socket_to(value, port):
    with suppress(OSError):
        return type(value) is socket.socket and value.getpeername() == ("127.0.0.1", port)
    return False


def test_amqps_has_its_own_port_and_its_login_is_not_one_for_plain_amqp():
    secure, plain = parse("amqps://u:p@host/name?vhost=a")[0], parse("amqp://host:5671/name?vhost=a")[0]
    assert (secure.port, secure.virtual_host) == (5671, "a")
    assert secure != plain
