"""Serves all sessions of an MCP server from one process, for entries with ``"shared": true``.

`StdioAgent` starts a process for each session, which does not suit a server that can run only once. `SharedAgent`
instead forwards each session's requests to the process that serves calls. It emulates the state of a session itself:
the handshake, subscriptions and progress tokens, in both the handshake and the stateless versions of MCP.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from functools import partial
from typing import Any

from peercore.agents import rpc
from peercore.agents.connection import Connect
from peercore.agents.mcp_setup import ACKNOWLEDGED, LIST_CHANGES, LISTS, SUBSCRIPTION_ID, changes
from peercore.agents.mcp_versions import HANDSHAKE_VERSIONS
from peercore.agents.roots import CLIENT_CAPABILITIES, Roots
from peercore.agents.rpc import Refused, RpcError
from peercore.agents.session import Session
from peercore.agents.stdio import StdioAgent
from peercore.agents.stdio_client import StdioClient
from peercore.agents.stdio_session import as_json
from peercore.agents.stream import StreamClosed
from peercore.base import randomness

Json = dict[str, Any]

_MAX_NOTIFICATIONS = 1000
_MAX_SUBSCRIPTIONS = 1000
_UPDATED = "notifications/resources/updated"
_URIS = "resourceSubscriptions"
# Maps each list_changed notification to the flag with which a client subscribes to it.
_FILTER_FLAGS = {method: f"{kind}ListChanged" for method, kind in LIST_CHANGES.items()}


class _Subscriber:
    """The notifications of one session. A client that does not read loses them, and delays no other."""

    def __init__(self) -> None:
        self.queue: asyncio.Queue[Json] = asyncio.Queue(_MAX_NOTIFICATIONS)
        self.filters: dict[Any, Json] = {None: {_URIS: []}}
        """The subscriptions, by the id of their ``subscriptions/listen``.

        A session with a handshake uses the key None.
        """

    def notify(self, method: str, params: Json, listen_id: Any = None) -> None:
        """Queue a notification, or drop it if the queue is full."""
        if listen_id is not None:
            params = params | {"_meta": {SUBSCRIPTION_ID: listen_id}}
        with suppress(asyncio.QueueFull):
            self.queue.put_nowait({"jsonrpc": "2.0", "method": method, "params": params})

    def offer(self, method: str, params: Json) -> None:
        """Queue a change notification once for each subscription that matches it."""
        for listen_id, wanted in self.filters.items():
            is_wanted = params.get("uri") in wanted[_URIS] if method == _UPDATED else wanted.get(_FILTER_FLAGS[method])
            if is_wanted:
                self.notify(method, params, listen_id)

    async def send_to(self, session: Session) -> None:
        while True:
            with suppress(StreamClosed, ValueError):
                await session.send(as_json(await self.queue.get()))
            self.queue.task_done()


class SharedAgent(StdioAgent):
    """Turns the requests of sessions into calls. The server sees one client, so it cannot send requests to callers."""

    def __init__(self, name: str, connect: Connect, roots: Roots, **options: Any) -> None:
        super().__init__(name, connect, roots, **options)
        self._clients: set[_Subscriber] = set()
        self._progress: dict[str, tuple[_Subscriber, Any]] = {}  # our progress token -> the client and its token

    async def call(self, method: str, params: Any) -> Any:
        """Send a request without the caller's capabilities, for which `StdioAgent` would start a second process."""
        match params:
            case {"_meta": dict(meta)} if meta.get(CLIENT_CAPABILITIES):
                meta[CLIENT_CAPABILITIES] = {}
        return await super().call(method, params)

    async def serve(self, session: Session) -> None:
        """Respond to a session, which outlives restarts of the server."""
        self._clients.add(client := _Subscriber())
        sending = asyncio.create_task(client.send_to(session))
        try:
            await self._serve_requests(session, partial(self._respond, client))
        finally:
            self._clients.remove(client)
            sending.cancel()

    async def _respond(self, client: _Subscriber, request_id: Any, method: str, params: Any) -> Any:
        """Return the result of a session's request. Requests that would affect other sessions are handled here."""
        match method, params:
            case "initialize", {"protocolVersion": version}:
                greeting = await (await self._running_shared()).greeting()
                client.filters[None] |= dict.fromkeys(_FILTER_FLAGS.values(), True)
                return greeting | ({"protocolVersion": version} if version in HANDSHAKE_VERSIONS else {})
            case "ping" | "logging/setLevel", _:
                return {}
            case "subscriptions/listen", {"notifications": dict(wanted)}:
                return await self._listen(client, request_id, wanted)
            case "resources/subscribe", {"uri": str(uri)}:
                return await self._subscribe(client.filters[None][_URIS], uri)
            case "resources/unsubscribe", {"uri": str(uri)}:
                with suppress(ValueError):
                    client.filters[None][_URIS].remove(uri)
                return {} if uri in self._subscribed() else await self.call(method, params)
            case _, {"_meta": {"progressToken": _}}:
                return await self._call_with_progress(client, method, params)
        return await self.call(method, {} if params is None else params)

    async def _call_with_progress(self, client: _Subscriber, method: str, params: Json) -> Any:
        """Make a call with a new progress token, since different clients may choose the same one."""
        token = randomness.token(8).hex()
        self._progress[token] = client, params["_meta"]["progressToken"]
        params["_meta"]["progressToken"] = token
        try:
            result = await self.call(method, params)
        finally:
            del self._progress[token]
        await client.queue.join()  # a client ignores progress that follows the result
        return result

    async def _listen(self, client: _Subscriber, request_id: Any, wanted: Json) -> None:
        """Serve a ``subscriptions/listen`` request, which runs until the client cancels it."""
        granted: Json = {flag: True for flag in _FILTER_FLAGS.values() if wanted.get(flag)}
        granted[_URIS] = []
        uris = wanted[_URIS][:_MAX_SUBSCRIPTIONS] if isinstance(wanted.get(_URIS), list) else ()
        for uri in uris:
            with suppress(RpcError):
                await self._subscribe(granted[_URIS], str(uri))
        client.notify(ACKNOWLEDGED, {"notifications": granted}, request_id)
        client.filters[request_id] = granted
        try:
            await asyncio.Event().wait()
        finally:
            client.filters.pop(request_id, None)

    async def _subscribe(self, uris: list[str], uri: str) -> Json:
        """Subscribe to a resource on the server, and add it to a client's `uris`."""
        if len(uris) >= _MAX_SUBSCRIPTIONS:
            raise Refused(rpc.INVALID_REQUEST, f"a session may subscribe to at most {_MAX_SUBSCRIPTIONS} resources")
        await self.call("resources/subscribe", {"uri": uri})
        if uri not in uris:
            uris.append(uri)
        return {}

    def _subscribed(self) -> set[str]:
        return {uri for client in self._clients for wanted in client.filters.values() for uri in wanted[_URIS]}

    async def _follow_tools(self, client: StdioClient) -> None:
        """Restore the subscriptions on a new process, and then poll its tools as usual."""
        client.on_notification = self._on_notification
        for uri in self._subscribed():
            with suppress(RpcError):
                await client.request("resources/subscribe", {"uri": uri})
        if self.started.is_set():  # this is a restart, during which anything may have changed
            for notification in changes(LISTS, self._subscribed()):
                self._on_notification(notification["method"], notification["params"])
        await super()._follow_tools(client)

    def _on_notification(self, method: str, params: Json) -> None:
        if method == "notifications/progress":
            if owner := self._progress.get(str(params.get("progressToken"))):
                client, client_token = owner
                client.notify(method, params | {"progressToken": client_token})
        elif method == _UPDATED or method in _FILTER_FLAGS:
            for client in self._clients:
                client.offer(method, params)
