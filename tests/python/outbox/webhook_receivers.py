"""HTTP servers that play the receivers of webhooks."""

import asyncio
import socket
from typing import NamedTuple

from aiohttp import web


class Request(NamedTuple):
    method: str
    target: str
    headers: object
    body: bytes


async def accept(request):
    return web.Response()


async def stall(request):
    await asyncio.Event().wait()


def responding(status, body=None, **headers):
    """Return a handler with a fixed response. Underscores in the names of headers stand for hyphens."""

    async def respond(request):
        return web.Response(status=status, body=body, headers={k.replace("_", "-"): v for k, v in headers.items()})

    return respond


class Receiver:
    """Responds with `handler`, which a test may replace. It keeps its port while it is stopped.

    `requests` has all requests, and `accepted` the idempotency keys of the POSTs that got a 2xx.
    """

    def __init__(self, handler=accept):
        self.handler = handler
        self.requests = []
        self.accepted = []
        self._reserved = socket.socket()  # bound but not listening, so connections are refused
        self._reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
        self._reserved.bind(("127.0.0.1", 0))
        self._runner = None
        self.url = f"http://127.0.0.1:{self._reserved.getsockname()[1]}"

    async def start(self):
        server = web.Server(self._handle, access_log=None, handler_cancellation=True)
        self._runner = web.ServerRunner(server, shutdown_timeout=0.01)
        await self._runner.setup()
        await web.TCPSite(self._runner, *self._reserved.getsockname(), reuse_port=True).start()

    async def stop(self):
        if self._runner is not None:
            await self._runner.cleanup()
            self._runner = None

    async def __aenter__(self):
        await self.start()
        return self

    async def __aexit__(self, *exception):
        await self.stop()
        self._reserved.close()

    async def _handle(self, request):
        request = request.clone(client_max_size=2**24)
        self.requests.append(Request(request.method, request.raw_path, request.headers, await request.read()))
        response = await self.handler(request)
        if request.method == "POST" and 200 <= response.status < 300:
            self.accepted.append(request.headers["Idempotency-Key"])
        return response
