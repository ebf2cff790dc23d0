"""While messages follow each other, the event loop is not gone through between them, and misses nothing of its own."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest
from node_pairs import pair
from websockets.sync.server import ServerConnection, serve

from peercore.pool.websocket_opening import open_websocket


@contextmanager
def counted_turns() -> Iterator[list[None]]:
    """Give a list that is as long as the running loop has taken turns since."""
    selector = asyncio.get_running_loop()._selector  # type: ignore[attr-defined]
    turns: list[None] = []

    def select(timeout: float | None = None) -> Any:
        turns.append(None)
        return type(selector).select(selector, timeout)

    selector.select = select
    try:
        yield turns
    finally:
        del selector.select


@pytest.fixture
def echo_url() -> Iterator[str]:
    """A WebSocket server in another thread, which gives back what it gets."""

    def echo(connection: ServerConnection) -> None:
        for message in connection:
            connection.send(message)

    with serve(echo, "127.0.0.1", 0, compression=None) as server:
        thread = threading.Thread(target=server.serve_forever)
        thread.start()
        yield f"ws://127.0.0.1:{server.socket.getsockname()[1]}/"
        server.shutdown()
        thread.join()


async def test_questions_and_answers_take_few_turns_of_the_loop() -> None:
    async with pair() as (asking, answering):
        answering.on("echo", lambda message: message.payload)
        with counted_turns() as turns:
            for _ in range(1000):
                await asking.request(answering.peer_id, "echo", 1)
    assert len(turns) < 1500  # of 2000, one for each message; mostly there are six


async def test_so_do_messages_over_a_websocket(echo_url: str) -> None:
    connection = await open_websocket(echo_url)
    with counted_turns() as turns:
        for number in range(1000):
            await connection.send(str(number))
            assert await connection.receive() == str(number)
    assert len(turns) < 1500  # of 2000
    await connection.close()


async def test_and_those_that_go_to_a_callback(echo_url: str) -> None:
    got: list[str] = []
    done = asyncio.Event()

    def on_message(message: str) -> None:
        got.append(message)
        if len(got) < 1000:
            connection.send(str(len(got)))
        else:
            done.set()

    connection = await open_websocket(echo_url, on_message=on_message)
    with counted_turns() as turns:
        connection.send("0")
        await done.wait()
    assert got == [str(number) for number in range(1000)]
    assert len(turns) < 750  # of 1000
    await connection.close()


async def test_the_end_of_a_websocket_is_noticed_meanwhile(echo_url: str) -> None:
    connection = await open_websocket(echo_url)
    await connection.send("a")
    assert await connection.receive() == "a"
    asyncio.get_running_loop().call_later(0.0005, connection.abort)
    with pytest.raises(Exception, match="1006"):
        await connection.receive()


async def test_what_else_the_loop_has_to_do_is_done_meanwhile() -> None:
    async def echo(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(await reader.readexactly(5))
        writer.close()

    async def others() -> None:
        for _ in range(20):
            await asyncio.sleep(0.001)
        loop, called = asyncio.get_running_loop(), asyncio.Event()
        threading.Timer(0.01, loop.call_soon_threadsafe, [called.set]).start()
        await called.wait()
        async with await asyncio.start_server(echo, "127.0.0.1", 0) as server:
            reader, writer = await asyncio.open_connection(*server.sockets[0].getsockname())
            writer.write(b"hello")
            assert await reader.read() == b"hello"
            writer.close()
        assert await loop.run_in_executor(None, lambda: 1) == 1

    async with pair() as (asking, answering):
        answering.on("echo", lambda message: message.payload)
        rest = asyncio.ensure_future(others())
        while not rest.done():
            await asking.request(answering.peer_id, "echo", 1)
        await rest


def test_a_handler_can_stop_the_loop() -> None:
    loop = asyncio.new_event_loop()

    async def talk() -> None:
        async with pair() as (asking, answering):
            answering.on("echo", lambda message: message.payload)
            for _ in range(100):
                await asking.request(answering.peer_id, "echo", 1)
            loop.stop()
            while True:
                await asking.request(answering.peer_id, "echo", 1)

    talking = loop.create_task(talk())
    loop.run_forever()
    assert not talking.done()
    talking.cancel()
    loop.run_until_complete(asyncio.gather(talking, return_exceptions=True))
    loop.close()
