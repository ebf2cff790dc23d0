"""The port on which WebSockets are accepted."""

import asyncio
import socket
from contextlib import suppress

import pytest
from waiting import SAFETY_S

from peercore.wire.websocket_listener import WebSocketListener


@pytest.mark.parametrize("iterations", range(5))
async def test_a_connection_that_arrives_during_the_stop_is_closed(iterations):
    listener = WebSocketListener(pytest.fail, "test")
    with socket.create_connection(("127.0.0.1", await listener.start("127.0.0.1", 0))) as client:
        for _ in range(iterations):
            await asyncio.sleep(0)
        await listener.stop()
        client.setblocking(False)
        with suppress(ConnectionResetError):
            assert await asyncio.wait_for(asyncio.get_running_loop().sock_recv(client, 1), SAFETY_S) == b""
