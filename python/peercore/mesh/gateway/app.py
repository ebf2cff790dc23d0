"""The gateway's ASGI application: its routes, and the checks that precede them.

A request acts with this member's permissions, so the order of the checks matters. `_admit` checks the Host and Origin
headers first. CORS comes next, because a browser's preflight request has no token. `_route` then checks the token and
the limits, except for the dashboard's static files and the health check.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import asynccontextmanager, nullcontext
from functools import partial

from starlette.datastructures import Headers
from starlette.exceptions import HTTPException
from starlette.middleware.cors import CORSMiddleware
from starlette.requests import ClientDisconnect, Request
from starlette.responses import JSONResponse, RedirectResponse, Response
from starlette.routing import Route, Router
from starlette.types import ASGIApp, Receive, Scope, Send

from peercore.agents import rpc
from peercore.agents.rpc import RpcError
from peercore.agents.stream import Stream
from peercore.base.task_group import TaskGroup
from peercore.mesh.agents import MARK_HEADER, mark_of
from peercore.mesh.gateway.a2a_http import CARD_PATH, A2aEndpoint
from peercore.mesh.gateway.backend import Backend
from peercore.mesh.gateway.catalog import Catalog
from peercore.mesh.gateway.guard import Guard
from peercore.mesh.gateway.mcp_http import SESSION_HEADER, McpEndpoint, Target
from peercore.mesh.gateway.page import Page
from peercore.mesh.gateway.responses import MAX_REPLIES, Replies, error_response, public_url
from peercore.mesh.gateway.topics_http import TopicsEndpoint
from peercore.metrics import Monitor
from peercore.metrics.health import UNHEALTHY
from peercore.node.errors import NodeError

_METHODS = ["GET", "POST", "DELETE"]
_MAX_REQUESTS = 2 * MAX_REPLIES  # open streams must leave room for the requests that cancel them


class Gateway:
    """The ASGI application that `Mesh.asgi_app` returns. Do not construct it yourself.

    Attributes
    ----------
    token
        The secret that callers must send as ``Authorization: Bearer``.
    """

    def __init__(
        self, mesh: Backend, token: str, origins: str | Iterable[str], outage: Callable[[], str | None]
    ) -> None:
        self.token = token
        self.guard = Guard(token, origins)
        self._backend = mesh
        self._replies = Replies(outage)
        self._tasks = TaskGroup()
        self._outage = outage  # returns why the mesh cannot serve requests now, or None
        self._requests = 0
        self._catalog = Catalog(mesh.agents)
        self._mcp = McpEndpoint(self._open_session, mesh.members, self._replies, self._tasks, mesh.agents.takes_context)
        self._monitor = Monitor(mesh=mesh.owner)
        self._paths = self._routes()
        self._router = Router(self._paths, redirect_slashes=False, default=self._on_other_path, lifespan=self._lifespan)
        # Errors become responses inside the CORS middleware, so that a web page can read them.
        self._inner: ASGIApp = partial(_reporting_errors, self._route)
        if self.guard.origins:
            self._inner = CORSMiddleware(
                self._inner,
                allow_origins=self.guard.origins,
                allow_methods=_METHODS,
                allow_headers=["*"],
                allow_private_network=True,
                expose_headers=[SESSION_HEADER, "www-authenticate"],
            )

    def _routes(self) -> list[Route]:
        a2a = A2aEndpoint(self._backend.agents, self._replies, self._tasks)
        topics = TopicsEndpoint(self._backend.topics, self._backend.members, self._replies)
        endings = ("", "/")  # some clients add a slash, and many follow no redirect
        return [
            *(Route("/mcp" + each, self._mcp.handle, methods=_METHODS) for each in endings),
            *(Route("/mcp/{member}/{agent}" + each, self._mcp.handle, methods=_METHODS) for each in endings),
            *(Route("/a2a/{member}/{agent}" + each, a2a.post, methods=["POST"]) for each in endings),
            Route("/a2a/{member}/{agent}" + CARD_PATH, a2a.card),
            Route("/topics", topics.subscribe),
            Route("/topics/{name:path}", topics.publish, methods=["POST"]),
            Route("/metrics", self._monitor.asgi_app()),
            Route("/health", self._health),
            *Page(self._backend, self._mcp.counts).routes(),
        ]

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Serve a request, on the mesh's event loop."""
        if scope["type"] == "http":
            await _reporting_errors(self._admit, scope, receive, send)
        elif scope["type"] == "lifespan":
            await self._router(scope, receive, send)
        else:
            await send({"type": "websocket.close"})

    async def disconnect(self) -> None:
        """End all open sessions, calls and streams. An ASGI server would otherwise wait for them before it stops."""
        self._mcp.close("the gateway has stopped")
        await self._tasks.stop()
        for reply in self._replies.open:
            reply.finish()

    def interrupt(self, reason: str) -> None:
        """End all open sessions, calls and streams at once, and tell their clients why.

        :meta private:
        """
        self._mcp.close(reason)
        for reply in list(self._replies.open):
            reply.finish(reply.error_for(reason))
        self._tasks.cancel()

    @asynccontextmanager
    async def _lifespan(self, _: object) -> AsyncIterator[None]:
        """Run the mesh for as long as the ASGI server runs, unless the application has already started it."""
        async with nullcontext() if self._backend.is_running() else self._backend.owner:
            try:
                yield
            finally:
                await self.disconnect()

    async def _admit(self, scope: Scope, receive: Receive, send: Send) -> None:
        self.guard.check_source(scope)
        await self._inner(scope, receive, send)

    async def _route(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Authenticate a request, and pass it to its endpoint. Raises HTTPException."""
        if _is_public(scope):
            return await self._router(scope, receive, send)

        if not self.guard.has_token(scope):
            message = "the gateway's token is missing or wrong: send `Authorization: Bearer TOKEN`"
            raise HTTPException(401, message, {"www-authenticate": 'Bearer realm="peercore"'})
        if reason := self._outage():
            raise HTTPException(503, reason)

        # A member sends this header when it offers a URL as an agent without "allow" (see mesh/servers/servers.py).
        mark = Headers(scope=scope).get(MARK_HEADER)
        if mark and mark == mark_of(self._backend.agents.mesh_id, mark.partition(".")[0]):
            raise HTTPException(
                403, 'it is a gateway of this mesh, so every caller would get its permissions; add "allow"'
            )

        if self._requests >= _MAX_REQUESTS:
            raise HTTPException(503, f"the gateway has {_MAX_REQUESTS} requests running: wait for one to end")
        self._requests += 1
        try:
            await self._router(scope, receive, send)
        finally:
            self._requests -= 1

    async def _health(self, request: Request) -> Response:
        """Without the token, respond only with the status: the reasons may name peers and files."""
        health = await asyncio.to_thread(self._monitor.health)
        shown = health if self.guard.has_token(request.scope) else {"status": health["status"]}
        return JSONResponse(shown, 503 if health["status"] == UNHEALTHY else 200)

    async def _open_session(self, target: Target, on_agent: Callable[[str], object]) -> Stream:
        """Open a session with an agent, or with the catalog if the target is empty."""
        if not target.member:
            return await self._catalog.open_session(on_agent)
        if target.member in self._backend.members:
            on_agent(f"{self._backend.members[target.member].peer_id}:{target.agent}")
        return await self._backend.agents.open_session(":".join(target))

    async def _on_other_path(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Redirect if only a final slash is wrong. Starlette's own redirect would lose a proxy's prefix."""
        request = Request(scope)
        path = scope["path"].removeprefix(scope.get("root_path", ""))
        other = path.rstrip("/") if path.endswith("/") else f"{path}/"
        if not any(each.path_regex.match(other) for each in self._paths):
            raise HTTPException(404, "no such path: MCP is at /mcp and /mcp/MEMBER/AGENT, A2A at /a2a/MEMBER/AGENT/")
        query = scope.get("query_string", b"").decode("latin-1")
        await RedirectResponse(public_url(request, other) + (query and f"?{query}"))(scope, receive, send)


def _is_public(scope: Scope) -> bool:
    """Return whether a request needs no token."""
    path = scope["path"].removeprefix(scope.get("root_path", ""))
    return scope["method"] in ("GET", "HEAD") and (path in ("", "/", "/health") or path.startswith("/page/"))


async def _reporting_errors(app: ASGIApp, scope: Scope, receive: Receive, send: Send) -> None:
    """Run an ASGI application, and turn its expected exceptions into HTTP errors with a JSON-RPC body."""
    try:
        return await app(scope, receive, send)
    except HTTPException as error:
        code = rpc.INVALID_REQUEST if error.status_code < 500 else rpc.INTERNAL_ERROR
        response = error_response(error.status_code, RpcError(code, error.detail))
        response.headers.update(error.headers or {})
    except NodeError as error:
        response = error_response(503, RpcError(rpc.INTERNAL_ERROR, str(error)))
    except ClientDisconnect:
        return
    await response(scope, receive, send)
