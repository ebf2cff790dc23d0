"""Keepalive options, and the time since a connection received anything."""

import asyncio
import socket
import sys

import pytest

from peercore.base.platform.tcp import silence_meter, tune_keepalive


@pytest.mark.skipif(sys.platform != "linux", reason="reads the options by Linux's names")
def test_only_the_given_options_change() -> None:
    with socket.socket() as connection:
        options = (socket.TCP_KEEPIDLE, socket.TCP_KEEPINTVL, socket.TCP_KEEPCNT, socket.TCP_USER_TIMEOUT)
        default_count = connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPCNT)
        tune_keepalive(connection, idle_s=11, interval_s=12, user_timeout_ms=1300)
        assert [connection.getsockopt(socket.IPPROTO_TCP, each) for each in options] == [11, 12, default_count, 1300]


async def test_silence_grows_until_bytes_arrive_and_the_protocol_still_gets_everything() -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        reader, writer = await asyncio.open_connection(*listener.getsockname())
        silence_s = silence_meter(writer.transport)
        with listener.accept()[0] as peer:
            await asyncio.sleep(0.3)
            assert (before := silence_s()) > 0.25
            peer.sendall(b"a")
            assert await reader.read(1) == b"a"
            assert silence_s() < before
        assert await reader.read() == b""
        writer.close()
        await writer.wait_closed()
