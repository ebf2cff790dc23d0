"""The same calls through the `websockets` package's client and through ours, against its server and against uvicorn."""

import asyncio
import contextlib
import socket
import ssl
from http import HTTPStatus

import pytest
import uvicorn
from fastapi import FastAPI, WebSocket
from fastapi.responses import RedirectResponse
from waiting import until
from websockets.asyncio.client import connect
from websockets.asyncio.server import serve
from websockets.exceptions import ConnectionClosed, WebSocketException

from peercore.pool.errors import PeerCertificateError, PeerTlsError, WebSocketClosed, WebSocketError
from peercore.pool.websocket.opening import open_websocket

CREDENTIALS = {"Authorization": "Bearer secret", "Cookie": "session=1", "Proxy-Authorization": "Basic eDp5"}
HEADERS = {**CREDENTIALS, "X-Trace": "7"}


async def theirs(url, headers=None, **options):
    connection = await connect(url, additional_headers=headers, proxy=None, **options)
    connection.receive = connection.recv
    return connection


async def ours(url, headers=(), **options):
    return await open_websocket(url, headers=headers, **options)


@pytest.fixture(params=[theirs, ours])
def client(request):
    """Each test states one expectation, which both clients have to meet."""
    return request.param


@contextlib.asynccontextmanager
async def serving(handler, **options):
    async with serve(handler, "127.0.0.1", 0, compression=None, **options) as server:
        yield f"{'wss' if options.get('ssl') else 'ws'}://127.0.0.1:{server.sockets[0].getsockname()[1]}"


async def to_the_end(connection):
    """Return all messages that can still be received, then the close code and reason."""
    messages = []
    try:
        while True:
            messages.append(await connection.receive())
    except WebSocketClosed as error:
        return messages, error.code, error.reason
    except ConnectionClosed as error:
        return messages, *((error.rcvd.code, error.rcvd.reason) if error.rcvd else (1006, ""))
    finally:
        await connection.close()


# -- pings


async def test_pings_that_come_while_sending_is_held_up_are_answered(client):
    accepted = asyncio.Queue()

    async def handler(connection):
        connection.transport.pause_reading()
        accepted.put_nowait(connection)
        await connection.wait_closed()

    async with serving(handler, max_size=None) as url:
        connection, server = await client(url), await accepted.get()
        sending = asyncio.ensure_future(connection.send(bytes(20_000_000)))
        await asyncio.sleep(0)
        pongs = [await server.ping() for _ in range(3)]
        await server.send("behind the pings")
        assert await connection.receive() == "behind the pings"
        assert not sending.done()
        server.transport.resume_reading()
        await asyncio.wait_for(asyncio.gather(sending, *pongs), 10)
        await connection.close()


async def test_a_ping_behind_unread_messages_is_answered_once_they_are_read(client):
    async def handler(connection):
        for _ in range(600):
            await connection.send("x" * 10_000)
        await (await connection.ping())
        await connection.close(4000, "answered")

    async with serving(handler) as url:
        connection = await client(url)
        transport = connection.transport if client is theirs else connection._transport
        await until(lambda: not transport.is_reading())
        assert await to_the_end(connection) == (["x" * 10_000] * 600, 4000, "answered")


async def test_a_pong_answers_the_earlier_pings_too(client):
    async def handler(connection):
        send_frame = connection.protocol.send_frame
        pongs = []

        def but_the_first_pong(frame):
            pongs.append(frame)
            if len(pongs) > 1:
                send_frame(frame)

        connection.protocol.send_frame = but_the_first_pong
        await connection.wait_closed()

    async def ping():
        waiter = await connection.ping()
        return await waiter if client is theirs else waiter

    async with serving(handler) as url:
        connection = await client(url)
        assert min(await asyncio.wait_for(asyncio.gather(ping(), ping()), 10)) > 0
        await connection.close()


# -- closing


@pytest.mark.parametrize(
    ("code", "reason"), [(1000, ""), (1001, "going"), (1008, "token expired"), (1013, "ü" * 61), (4999, "x" * 123)]
)
async def test_the_server_closes(client, code, reason):
    echoed = asyncio.Future()

    async def handler(connection):
        for message in ("a", b"b"):
            await connection.send(message)
        await connection.close(code, reason)
        echoed.set_result((connection.close_code, connection.close_reason))

    async with serving(handler) as url:
        connection = await client(url)
        assert await echoed == (code, reason)
        assert await to_the_end(connection) == (["a", b"b"], code, reason)


async def test_the_server_closes_without_a_code(client):
    async with serving(lambda connection: connection.close(None)) as url:
        assert await to_the_end(await client(url)) == ([], 1005, "")


async def test_the_server_goes_without_a_close_frame(client):
    async def handler(connection):
        await connection.send("last")
        connection.transport.close()

    async with serving(handler) as url:
        assert await to_the_end(await client(url)) == (["last"], 1006, "")


@pytest.mark.parametrize(("given", "seen"), [((), (1000, "")), ((4001, "tschüs"), (4001, "tschüs"))])
async def test_the_client_closes(client, given, seen):
    ended = asyncio.Future()

    async def handler(connection):
        connection.receive = connection.recv
        ended.set_result(await to_the_end(connection))

    async with serving(handler) as url:
        connection = await client(url)
        await connection.send("last")
        await connection.close(*given)
        assert await ended == (["last"], *seen)


@pytest.mark.parametrize("waiting", [False, True])
async def test_messages_that_cross_our_close_frame_are_received(client, waiting):
    accepted = asyncio.Queue()

    async def handler(connection):
        connection.transport.pause_reading()
        accepted.put_nowait(connection)
        await connection.wait_closed()

    async with serving(handler) as url:
        connection, server = await client(url), await accepted.get()
        receiving = asyncio.ensure_future(connection.receive()) if waiting else None
        closing = asyncio.ensure_future(connection.close())
        await asyncio.sleep(0)
        await server.send("crossed")
        server.transport.resume_reading()
        await closing
        assert await (receiving or connection.receive()) == "crossed"
        assert await to_the_end(connection) == ([], 1000, "")


async def test_a_message_above_the_limit_is_refused_with_1009(client):
    code = asyncio.Future()

    async def handler(connection):
        await connection.send(bytes((1 << 20) + 1))
        await connection.wait_closed()
        code.set_result(connection.close_code)

    async with serving(handler) as url:
        connection = await client(url)
        with pytest.raises((ConnectionClosed, WebSocketError)):
            await connection.receive()
        assert await code == 1009
        await connection.close()


# -- redirects


async def tell_request(connection):
    await connection.send(connection.request.path)
    await connection.send(" ".join(name for name in HEADERS if name in connection.request.headers))


def redirecting(locations, status=302, **options):
    """Return a server that redirects the paths in `locations`, and tells on the others what it was asked."""

    def process_request(connection, request):
        if request.path not in locations:
            return None
        response = connection.respond(HTTPStatus(status), "elsewhere")
        if locations[request.path] is not None:
            response.headers["Location"] = locations[request.path]
        return response

    return serving(tell_request, process_request=process_request, **options)


async def asked(client, url, **options):
    """Return the path that was asked for in the end, and the names of our headers that came along."""
    (path, names), _, _ = await to_the_end(await client(url, HEADERS, **options))
    return path, names.split()


@pytest.mark.parametrize("status", [300, 301, 302, 303, 307, 308])
@pytest.mark.parametrize(("location", "path"), [("/new?a=%20", "/new?a=%20"), ("../b", "/b"), ("?c", "/a/old?c")])
async def test_a_redirect_within_the_origin_keeps_the_headers(client, status, location, path):
    async with redirecting({"/a/old": location}, status) as url:
        assert await asked(client, f"{url}/a/old") == (path, list(HEADERS))


async def test_credentials_go_to_no_other_origin_and_do_not_come_back(client):
    here, there = {}, {}
    async with redirecting(here) as url, redirecting(there) as other:
        here |= {"/away": f"{other}/there", "/round": f"{other}/back"}
        there["/back"] = f"{url}/home"
        assert await asked(client, f"{url}/away") == ("/there", ["X-Trace"])
        assert await asked(client, f"{url}/round") == ("/home", ["X-Trace"])


async def test_nine_redirects_are_followed_and_no_more(client):
    async with redirecting({f"/{number}": f"/{number - 1}" for number in range(1, 11)}) as url:
        assert (await asked(client, f"{url}/9"))[0] == "/0"
        with pytest.raises((WebSocketException, WebSocketError), match="10"):
            await client(f"{url}/10")


@pytest.mark.parametrize(("status", "location"), [(302, None), (302, "ftp://127.0.0.1/"), (304, "/new"), (401, "/new")])
async def test_what_is_no_redirect_to_a_websocket_is_refused(client, status, location):
    async with redirecting({"/": location}, status) as url:
        with pytest.raises((WebSocketException, WebSocketError)):
            await client(f"{url}/")


@pytest.fixture
def tls(authority):
    """The contexts of a server and of a client that trusts it."""
    made = authority.issue("differential")
    server = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=authority.ca_file)
    server.load_cert_chain(made.certificate_file, made.key_file)
    return server, ssl.create_default_context(cafile=authority.ca_file)


async def test_wss_is_not_redirected_to_ws(client, tls):
    async with redirecting({}) as plain, redirecting({"/": plain}, ssl=tls[0]) as url:
        with pytest.raises((WebSocketException, WebSocketError), match=r"non-secure|not encrypted"):
            await client(f"{url}/", ssl=tls[1])


async def test_an_http_location_stands_for_its_websocket_url(tls):
    """More than `websockets` does, which refuses it."""
    plain, secure = {}, {}
    async with redirecting(plain) as url, redirecting(secure, ssl=tls[0]) as secure_url:
        plain["/up"] = secure_url.replace("wss", "HTTPS") + "/new"
        secure["/down"] = url.replace("ws", "http")
        assert await asked(ours, f"{url}/up", ssl=tls[1]) == ("/new", ["X-Trace"])
        with pytest.raises(WebSocketError, match="not encrypted"):
            await ours(f"{secure_url}/down", ssl=tls[1])


# -- the caller's SSLContext


async def test_the_context_decides_on_trust_versions_and_the_client_certificate(client, tls, authority):
    server, context = tls
    server.maximum_version, server.verify_mode = ssl.TLSVersion.TLSv1_2, ssl.CERT_REQUIRED
    made = authority.issue("differential-client")
    context.load_cert_chain(made.certificate_file, made.key_file)
    async with redirecting({"/old": "/new"}, ssl=server) as url:
        assert (await asked(client, f"{url}/old", ssl=context))[0] == "/new"
        with pytest.raises((ssl.SSLCertVerificationError, PeerCertificateError)):
            await client(url, ssl=ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT))
        context.verify_flags |= ssl.VERIFY_CRL_CHECK_LEAF
        with pytest.raises((ssl.SSLCertVerificationError, PeerCertificateError), match="CRL"):
            await client(url, ssl=context)
        context.verify_flags &= ~ssl.VERIFY_CRL_CHECK_LEAF
        context.minimum_version = ssl.TLSVersion.TLSv1_3
        with pytest.raises((OSError, PeerTlsError)):
            await client(url, ssl=context)


# -- uvicorn

app = FastAPI()


@app.websocket("/old")
async def moved(websocket: WebSocket):
    await websocket.send_denial_response(RedirectResponse("/new"))


@app.websocket("/new")
async def echo_once(websocket: WebSocket):
    await websocket.accept()
    await websocket.send_text(websocket.headers["authorization"])
    await websocket.send_text(await websocket.receive_text())
    await websocket.close(4001, "token expired")


async def test_uvicorn_redirects_pings_and_closes(client):
    config = uvicorn.Config(app, ws="websockets-sansio", ws_ping_interval=0.01, lifespan="off", log_config=None)
    config.load()
    server = uvicorn.Server(config)
    server.lifespan = config.lifespan_class(config)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        await server.startup([listener])
        connection = await client(f"ws://127.0.0.1:{listener.getsockname()[1]}/old", HEADERS)
        await until(lambda: any(each.last_ping_rtt for each in server.server_state.connections))
        await connection.send("ü")
        assert await to_the_end(connection) == (["Bearer secret", "ü"], 4001, "token expired")
        await server.shutdown([listener])
