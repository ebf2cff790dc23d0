"""What a node or a relay leaves to the system when it closes a connection."""

import os
import socket
from contextlib import suppress

import pytest
from node_pairs import identity
from waiting import SAFETY_S, until

from peercore import Node, Relay

pytestmark = pytest.mark.linux_only("Tuning the retransmissions of TCP")


def other_end_of(client):
    """Return a duplicate of the other end of a connection in this process, which outlives the original."""
    for number in os.listdir("/proc/self/fd"):
        with suppress(OSError):
            if os.readlink(f"/proc/self/fd/{number}").startswith("socket:"):
                with socket.fromfd(int(number), socket.AF_INET, socket.SOCK_STREAM) as each:
                    if each.getpeername() == client.getsockname():
                        return each.dup()
    return None


def user_timeout(end):
    return end.getsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT)


async def test_a_closed_socket_does_not_go_on_sending_to_a_silent_peer_for_a_quarter_of_an_hour():
    async with Node(identity(1), "tcp://127.0.0.1:0") as node:
        client = socket.create_connection(("127.0.0.1", int(node.addresses[0].rpartition(":")[2])))
        await until(lambda: node.get_stats()["accepted"])
        end = other_end_of(client)
        while_open = user_timeout(end)
    with client, end:
        assert while_open > 900_000
        assert user_timeout(end) == 0  # the system's default


def test_a_relay_does_not_either_when_it_passes_on_the_end_of_a_caller():
    peer_id = identity(2).peer_id
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.settimeout(SAFETY_S)
        with Relay(peers={peer_id: f"tcp://127.0.0.1:{listener.getsockname()[1]}"}) as relay:
            with socket.create_connection(("127.0.0.1", int(relay.addresses[0].rpartition(":")[2]))) as caller:
                caller.sendall(f"peercore relay 1 {peer_id}\n".encode())
                called, _ = listener.accept()
                end = other_end_of(called)
                while_open = user_timeout(end)
            with called, end:
                called.settimeout(SAFETY_S)
                assert called.recv(1) == b""
                assert while_open > 900_000
                assert user_timeout(end) == 0
