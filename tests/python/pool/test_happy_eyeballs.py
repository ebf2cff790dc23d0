"""Hosts with several addresses, some of them dead: the WebSocket pool takes the first that answers (RFC 8305)."""

import asyncio
import contextlib
import socket
import time

import pytest
import uvloop
from websockets.asyncio.server import serve

from benchmarks.servers import free_port
from peercore.pool.websocket.opening import open_websocket
from peercore.wire import happy_eyeballs

LOOPS = pytest.mark.parametrize("new_loop", [asyncio.new_event_loop, uvloop.new_event_loop])


def run(new_loop, main, addresses):
    """Run `main()` where the host "host.test" has these addresses."""

    async def getaddrinfo(host, port, **options):
        if host != "host.test":
            return await known(host, port, **options)
        return [(socket.AF_INET, socket.SOCK_STREAM, 6, "", (address, port)) for address in addresses]

    loop = new_loop()
    known = loop.getaddrinfo
    loop.getaddrinfo = getaddrinfo
    try:
        loop.run_until_complete(asyncio.wait_for(main(), 30))
    finally:
        loop.close()


class Dead:
    """127.0.0.2 on a port, where a connection neither comes about nor fails: the queue of new ones is full."""

    def __init__(self, port):
        self._listener = socket.create_server(("127.0.0.2", port), backlog=0)
        self._waiting = [socket.socket() for _ in range(4)]
        for each in self._waiting:
            each.setblocking(False)
            each.connect_ex(("127.0.0.2", port))

    def __enter__(self):
        return self

    def __exit__(self, *_):
        for each in [*self._waiting, self._listener]:
            each.close()


@LOOPS
@pytest.mark.slow
def test_a_dead_address_before_a_good_one(new_loop):
    async def main():
        async with serve(lambda connection: connection.wait_closed(), "127.0.0.1", 0) as server:
            port = server.sockets[0].getsockname()[1]
            with Dead(port):
                began = time.monotonic()
                connection = await open_websocket(f"ws://host.test:{port}/", timeout=20.0)
                assert time.monotonic() - began >= happy_eyeballs.ATTEMPT_DELAY_S * 0.9
                assert connection._transport.get_extra_info("peername")[0] == "127.0.0.1"
                plain = connection._transport.get_extra_info("socket")
                assert plain.getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY)
                await connection.close()

    run(new_loop, main, ["127.0.0.2", "127.0.0.1"])


@LOOPS
def test_a_refusal_does_not_wait(new_loop):
    async def main():
        with socket.create_server(("127.0.0.1", 0)) as listener:
            began = time.monotonic()
            with await happy_eyeballs.connect("host.test", listener.getsockname()[1]) as connected:
                assert connected.getpeername() == listener.getsockname()
            assert time.monotonic() - began < happy_eyeballs.ATTEMPT_DELAY_S

    run(new_loop, main, ["127.0.0.2", "127.0.0.1"])


@LOOPS
def test_no_address_takes_the_connection(new_loop):
    async def main():
        port = free_port()
        with pytest.raises(OSError, match=rf"127\.0\.0\.2.*{port}.*127\.0\.0\.1"):
            await happy_eyeballs.connect("host.test", port)

    run(new_loop, main, ["127.0.0.2", "127.0.0.1"])


def test_families_take_turns():
    first, second, third, fourth = [(family, number) for number, family in enumerate([10, 10, 10, 2])]
    assert happy_eyeballs._alternating([first, second, third, fourth]) == [first, fourth, second, third]


@LOOPS
def test_who_gives_up_in_the_instant_of_connecting_leaves_no_connection(new_loop):
    async def main():
        with socket.create_server(("127.0.0.1", 0)) as listener:
            for turns in range(12):
                connecting = asyncio.create_task(happy_eyeballs.connect("host.test", listener.getsockname()[1]))
                for _ in range(turns):
                    await asyncio.sleep(0)
                connecting.cancel()
                await asyncio.wait([connecting])
                if not connecting.cancelled():
                    connecting.result().close()
            await asyncio.sleep(0)
            listener.setblocking(False)
            with contextlib.suppress(BlockingIOError):
                while True:
                    with listener.accept()[0] as accepted:
                        accepted.settimeout(1)
                        assert accepted.recv(1) == b""

    run(new_loop, main, ["127.0.0.1"])
