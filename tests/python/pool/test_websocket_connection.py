"""open_websocket and its connection, against the `websockets` package, on asyncio and uvloop."""

import asyncio
import contextlib
import gc
import json
import socket
import ssl
import struct
import weakref
from unittest import mock

import pytest
import uvloop
from waiting import until
from websocket_fakes import Raw
from websockets.asyncio.server import serve
from websockets.exceptions import ConnectionClosed

from peercore.pool.errors import (
    BadAnswer,
    PeerCertificateError,
    PeerConnectError,
    PeerConnectTimeout,
    PeerDisconnected,
    WebSocketClosed,
    WebSocketError,
)
from peercore.pool.websocket.opening import open_websocket
from peercore.wire import websocket_client


@pytest.fixture(params=["asyncio", "uvloop"])
def run(request):
    """Runs a coroutine function on a loop of either kind."""

    def run(main):
        loop = asyncio.new_event_loop() if request.param == "asyncio" else uvloop.new_event_loop()
        try:
            loop.run_until_complete(asyncio.wait_for(main(), 60))
            loop.run_until_complete(loop.shutdown_asyncgens())
        finally:
            loop.close()

    return run


async def echo(connection):
    async for message in connection:
        await connection.send(message)


def url_of(server):
    return f"ws://127.0.0.1:{server.sockets[0].getsockname()[1]}/chat?x=1"


def echoing(**options):
    return serve(echo, "127.0.0.1", 0, compression=None, **options)


def test_closing_hears_the_server_behind_messages_that_nobody_received(run):
    async def pour(connection):
        with contextlib.suppress(ConnectionClosed):
            while True:
                await connection.send("x" * 100_000)

    async def main():
        async with serve(pour, "127.0.0.1", 0, compression=None) as server:
            connection = await open_websocket(url_of(server))
            while connection._transport.is_reading():
                await asyncio.sleep(0.001)
            await asyncio.wait_for(connection.close(timeout=60), 10)
            assert await connection.receive() == "x" * 100_000
            for each in server.connections:
                await each.wait_closed()
                assert each.close_code == 1000

    run(main)


def test_messages_of_every_kind_and_size(run):
    async def main():
        async with echoing() as server:
            connection = await open_websocket(url_of(server))
            for size in (0, 1, 125, 126, 65535, 65536, 1 << 20):
                await connection.send("x" * size)
                assert await connection.receive() == "x" * size
                await connection.send(b"\xff" * size)
                assert await connection.receive() == b"\xff" * size
            await connection.send("Grüße 🙂")
            assert await connection.receive() == "Grüße 🙂"
            for message in ({"a": [1, 2.5, None, True, "ü"]}, [], 3, {1: "not a str key"}):
                await connection.send_json(message)
                assert await connection.receive_json() == json.loads(json.dumps(message))
            with pytest.raises(TypeError, match="JSON"):
                connection.send_json({"set": {1}})
            await connection.send("no json")
            with pytest.raises(json.JSONDecodeError):
                await connection.receive_json()
            assert await connection.ping() > 0
            await connection.close(1000, "bye")
            assert connection.closed
            with pytest.raises(WebSocketClosed) as caught:
                await connection.receive()
            assert (caught.value.code, caught.value.reason) == (1000, "bye")
            with pytest.raises(WebSocketClosed):
                connection.send("late")
            await connection.close()

    run(main)


def test_many_messages_at_once_stay_in_order(run):
    async def main():
        async with echoing() as server:
            connection = await open_websocket(url_of(server))
            got = []

            async def read():
                while len(got) < 5000:
                    got.append(await connection.receive_json())

            reading = asyncio.create_task(read())
            for number in range(5000):
                await connection.send_json(number)
            await reading
            assert got == list(range(5000))
            await connection.close()

    run(main)


@pytest.mark.slow
def test_a_slow_reader_stops_the_server_and_a_slow_server_the_sender(run):
    async def main():
        sent = []

        async def flood(connection):
            for number in range(400):
                await connection.send("x" * 65536)
                sent.append(number)

        async with serve(flood, "127.0.0.1", 0, compression=None) as server:
            connection = await open_websocket(url_of(server))
            await asyncio.sleep(0.3)
            assert len(sent) < 400
            for _ in range(400):
                assert len(await connection.receive()) == 65536
            await connection.close()

        release = asyncio.Event()

        async def sleepy(connection):
            await release.wait()
            async for _ in connection:
                pass

        async with serve(sleepy, "127.0.0.1", 0, compression=None) as server:
            connection = await open_websocket(url_of(server))

            async def send_all():
                for _ in range(400):
                    await connection.send(b"x" * 65536)

            sending = asyncio.create_task(send_all())
            await asyncio.sleep(0.3)
            assert not sending.done()
            release.set()
            await sending
            await connection.close()

    run(main)


def test_callback_form(run):
    async def main():
        got, told, over = [], [], asyncio.get_running_loop().create_future()
        asyncio.get_running_loop().set_exception_handler(lambda loop, context: told.append(context["exception"]))

        def on_message(message):
            got.append(message)
            if message == "1":
                raise LookupError("of the user")
            if message == "9":
                over.set_result(None)

        async with echoing() as server:
            connection = await open_websocket(url_of(server), on_message=on_message)
            for number in range(10):
                await connection.send(str(number))
            await over
            assert got == [str(number) for number in range(10)]
            assert [type(error) for error in told] == [LookupError]
            await connection.close()

    run(main)


def test_a_cancelled_receive_loses_no_message(run):
    async def main():
        async with echoing() as server:
            connection = await open_websocket(url_of(server))
            for number in range(200):
                receiving = asyncio.ensure_future(connection.receive_json())
                await asyncio.sleep(0)
                if number % 2:
                    connection._on_closed = None
                    connection.feed(b"\x81" + bytes([len(str(number))]) + str(number).encode())
                else:
                    await connection.send(str(number))
                receiving.cancel()  # before it, or between the message and the task's next step
                with pytest.raises(asyncio.CancelledError):
                    await receiving
                assert await connection.receive_json() == number
            await connection.close()

    run(main)


@pytest.mark.parametrize("cancelled", range(4))
def test_tasks_that_wait_get_messages_in_turn(run, cancelled):
    async def main():
        received = []

        async def receive():
            received.append(await connection.receive())

        async with echoing() as server:
            connection = await open_websocket(url_of(server))
            waiting = [asyncio.create_task(receive()) for _ in range(3)]
            await asyncio.sleep(0)
            connection.feed(b"\x81\x01a\x81\x01b")
            for task in waiting[:cancelled]:
                task.cancel()  # between the message's arrival and its own next step
            connection.feed(b"\x81\x01c")
            await asyncio.wait(waiting)
            for _ in range(cancelled):
                await receive()
            assert received == ["a", "b", "c"]
            await connection.close()

    run(main)


def test_waiting_with_a_timeout(run):
    async def main():
        async with echoing() as server:
            connection = await open_websocket(url_of(server))
            for _ in range(3):
                with pytest.raises(asyncio.TimeoutError):
                    await asyncio.wait_for(connection.receive(), 0.01)
            await connection.send("still there")
            assert await asyncio.wait_for(connection.receive(), 10) == "still there"
            assert asyncio.iscoroutine(connection.receive())
            await connection.close()

    run(main)


def test_headers_subprotocols_and_refusals(run):
    async def main():
        def check(connection, request):
            if request.headers.get("Authorization") != "Bearer t":
                return connection.respond(403, "no\n")
            return None

        async with echoing(process_request=check, subprotocols=["pcp.v1"]) as server:
            url = url_of(server)
            headers = {"Authorization": "Bearer t"}
            connection = await open_websocket(url, headers=headers, subprotocols=["pcp.v2", "pcp.v1"])
            assert connection.subprotocol == "pcp.v1"
            await connection.close()
            with pytest.raises(WebSocketError, match="403"):
                await open_websocket(url)
            for bad in ({"X": "a\r\nY: b"}, {"Upgrade": "h2c"}, {"": "x"}):
                with pytest.raises(ValueError, match=r"."):
                    await open_websocket(url, headers=bad)
            for bad in ("http://h/", "ws://", "ws://h:0/", "ws://h/\r\n"):
                with pytest.raises(ValueError, match=r"."):
                    await open_websocket(bad)

    run(main)


def test_what_goes_wrong_on_the_way_is_named(run):
    async def main():
        with socket.create_server(("127.0.0.1", 0)) as listener:
            port = listener.getsockname()[1]
        with pytest.raises(PeerConnectError, match=r"127\.0\.0\.1"):
            await open_websocket(f"ws://127.0.0.1:{port}/")

        async def silent(answer, reader, writer):
            await reader.read()

        async with Raw(silent) as url:
            with pytest.raises(PeerConnectTimeout):
                await open_websocket(url, timeout=0.1)

        async def hang_up(answer, reader, writer):
            writer.write(answer[:20])

        async with Raw(hang_up) as url:
            with pytest.raises(PeerDisconnected):
                await open_websocket(url)

        async def say(answer, reader, writer):
            writer.write(answer)
            await reader.read()

        async with Raw(say, b"SSH-2.0-OpenSSH_9.2\r\n") as url:
            with pytest.raises(BadAnswer):
                await open_websocket(url)
        async with Raw(say, b"HTTP/1.1 200 OK\r\n\r\n") as url:
            with pytest.raises(WebSocketError, match="200"):
                await open_websocket(url)

    run(main)


def frame(opcode, payload=b"", first=0x80):
    assert len(payload) < 126
    return bytes([first | opcode, len(payload)]) + payload


@pytest.mark.parametrize(
    ("data", "error", "code"),
    [
        (frame(3), "opcode", 1002),
        (frame(1, b"x", first=0xC0), "reserved bit", 1002),
        (frame(1, b"\xff"), "UTF-8", 1007),
        (b"\x82\x7f" + (1 << 40).to_bytes(8, "big") + b"x", "larger than the limit", 1009),
        (b"\x81\x81\x00\x00\x00\x00x", "masked", 1002),
        (frame(8, b"\x00\x01"), "close code", 1002),
    ],
)
def test_a_server_that_breaks_the_protocol_is_told_so_and_cut_off(run, data, error, code):
    async def main():
        answered = asyncio.get_running_loop().create_future()

        async def misbehave(answer, reader, writer):
            writer.write(answer + frame(1, b"before") + data)
            answered.set_result(await reader.read())

        async with Raw(misbehave) as url:
            connection = await open_websocket(url)
            assert await connection.receive() == "before"
            with pytest.raises(WebSocketError, match=error):
                await connection.receive()
            sent = await answered
            mask, payload = sent[2:6], sent[6:]
            payload = bytes(byte ^ mask[i % 4] for i, byte in enumerate(payload))
            assert sent[0] == 0x88
            assert struct.unpack("!H", payload[:2]) == (code,)
            await connection.wait_closed()

    run(main)


@pytest.mark.parametrize("how", ["killed", "half-closed", "reset"])
def test_a_server_that_goes_away(run, how):
    async def main():
        async def leave(answer, reader, writer):
            writer.write(answer + frame(1, b"last"))
            await writer.drain()
            if how == "half-closed":
                writer.write_eof()
                await reader.read()
            elif how == "reset":
                linger = struct.pack("ii", 1, 0)  # closing sends a reset
                writer.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, linger)

        async with Raw(leave) as url:
            closed = []
            connection = await open_websocket(url, on_closed=closed.append)
            pinging = asyncio.ensure_future(connection.ping())
            results = [connection.receive()]
            try:
                assert await results[0] == "last"
            except WebSocketClosed:
                assert how == "reset"  # which may overtake what was sent before
            with pytest.raises(WebSocketClosed) as caught:
                await connection.receive()
            assert caught.value.code == 1006
            with pytest.raises(WebSocketClosed):
                await pinging
            await connection.wait_closed()
            assert closed == [connection]

    run(main)


def test_a_send_that_waits_for_a_server_that_goes_away_fails(run):
    async def main():
        gone = asyncio.Event()

        async def read_nothing(answer, reader, writer):
            writer.transport.pause_reading()
            writer.write(answer)
            await gone.wait()
            writer.transport.abort()

        async with Raw(read_nothing) as url:
            connection = await open_websocket(url)
            asyncio.get_running_loop().call_later(0.05, gone.set)
            with pytest.raises(WebSocketClosed):
                await connection.send(bytes(20_000_000))

    run(main)


def test_a_send_that_is_awaited_later_has_missed_nothing(run):
    async def main():
        read, release = [], asyncio.Event()

        async def sleepy(connection):
            await release.wait()
            async for message in connection:
                read.append(len(message))

        async with serve(sleepy, "127.0.0.1", 0, compression=None, max_size=None) as server:
            connection = await open_websocket(url_of(server))
            sending = [connection.send(bytes(1 << 20)) for _ in range(20)]
            release.set()
            await until(lambda: len(read) == 20)
            for each in sending:
                await asyncio.wait_for(each, 5)
            await connection.close()

    run(main)


def test_the_server_closes(run):
    async def main():
        async def bye(connection):
            await connection.close(4001, "done")

        async with serve(bye, "127.0.0.1", 0) as server:
            connection = await open_websocket(url_of(server))
            with pytest.raises(WebSocketClosed, match="4001 done"):
                await connection.receive()
            await connection.wait_closed()

    run(main)


def test_a_server_that_never_answers_a_close_is_cut(run):
    async def main():
        async def ignore(answer, reader, writer):
            writer.write(answer)
            while await reader.read(100):
                pass

        async with Raw(ignore) as url:
            connection = await open_websocket(url)
            await connection.close(timeout=0.05)
            await connection.wait_closed()

    run(main)


def test_tls(run, authority):
    async def main():
        made = authority.issue("websocket")
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(made.certificate_file, made.key_file)
        async with echoing(ssl=context) as server:
            url = url_of(server).replace("ws://127.0.0.1", "wss://localhost")
            connection = await open_websocket(url, ssl=ssl.create_default_context(cafile=authority.ca_file))
            await connection.send("x" * 100_000)
            assert await connection.receive() == "x" * 100_000
            assert await connection.ping() > 0
            await connection.close()
            websocket_client._default_context.cache_clear()
            with mock.patch("ssl.create_default_context", wraps=ssl.create_default_context) as reads_authorities:
                for _ in range(2):
                    with pytest.raises(PeerCertificateError, match=r"unable to get local issuer|self-signed"):
                        await open_websocket(url)
                reads_authorities.assert_called_once()

    run(main)


def test_nothing_is_left_of_a_connection(run):
    async def main():
        async with echoing() as server:
            connection = await open_websocket(url_of(server))
            await connection.send("x")
            assert await connection.receive() == "x"
            found = weakref.ref(connection)
            await connection.close()
            await asyncio.sleep(0)
            del connection
            gc.collect()
            assert found() is None

    run(main)
