"""Websockets without a network: what a pool accepts, with everything that can go wrong on demand."""

import asyncio

from websockets.utils import accept_key

from peercore.services.connection_pool import WebSocketConnectionPool


class FakeWebSocket:
    """Any object with the four methods. Records what it was told; raises what it is given to raise.

    accept_error, send_error, close_error: raised by the method. hold: an asyncio.Event for which every method waits.
    """

    def __init__(self):
        self.accepted = 0
        self.closed = 0
        self.sent = []
        self.incoming = asyncio.Queue()
        self.accept_error = self.send_error = self.close_error = None
        self.hold = None

    async def _wait(self, error):
        if self.hold is not None:
            await self.hold.wait()
        if error is not None:
            raise error

    async def accept(self):
        await self._wait(self.accept_error)
        self.accepted += 1

    async def send_json(self, message):
        await self._wait(self.send_error)
        self.sent.append(message)

    async def receive_json(self):
        found = await self.incoming.get()
        if isinstance(found, BaseException):
            raise found
        return found

    async def close(self, code=1000, reason=None):
        await self._wait(self.close_error)
        self.closed += 1


def make_pool(**options):
    """A pool with a queue and one registered peer, "p"; `peer` holds the keywords of its registration."""
    peer = options.pop("peer", {})
    pool = WebSocketConnectionPool(**{"max_queued_per_peer": 1000, **options})
    pool.register_peer("p", "ws://127.0.0.1:1/ws", **peer)
    return pool


async def connected(pool, peer_id="p"):
    """A socket of the pool's peer."""
    websocket = FakeWebSocket()
    assert await pool.accept_connection(peer_id, websocket) is True
    return websocket


class Raw:
    """A server that answers the handshake and then does what it is told, byte by byte."""

    def __init__(self, behave, answer=None):
        self._behave = behave
        self._answer = answer

    async def __aenter__(self):
        self._server = await asyncio.start_server(self._serve, "127.0.0.1", 0)
        self._tasks = set()
        return f"ws://127.0.0.1:{self._server.sockets[0].getsockname()[1]}/"

    async def __aexit__(self, *_):
        self._server.close()
        if self._tasks:
            await asyncio.wait(self._tasks)

    async def _serve(self, reader, writer):
        self._tasks.add(asyncio.current_task())
        try:
            head = await reader.readuntil(b"\r\n\r\n")
            answer = self._answer
            if answer is None:
                key = next(line[19:] for line in head.decode().split("\r\n") if line.startswith("Sec-WebSocket-Key"))
                accept = accept_key(key.strip())
                answer = "HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
                answer = f"{answer}Sec-WebSocket-Accept: {accept}\r\n\r\n".encode()
            await self._behave(answer, reader, writer)
        except OSError:
            pass
        finally:
            writer.close()
