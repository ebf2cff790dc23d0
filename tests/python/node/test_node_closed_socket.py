"""What a node leaves to the system when it closes a connection."""

import os
import socket
from contextlib import suppress

from node_pairs import identity
from waiting import until

from peercore import Node


def accepted_from(client):
    """Return a duplicate of the node's end of a connection, which outlives the node's own descriptor."""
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
        end = accepted_from(client)
        while_open = user_timeout(end)
    with client, end:
        assert while_open > 900_000
        assert user_timeout(end) == 0  # the system's default
