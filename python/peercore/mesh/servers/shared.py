"""One process of a server for all calls and sessions, in both protocol versions."""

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

_MAX_NOTIFICATIONS = _MAX_SUBSCRIPTIONS = 1000
_UPDATED = "notifications/resources/updated"
_URIS = "resourceSubscriptions"
_FLAGS = {method: f"{kind}ListChanged" for method, kind in LIST_CHANGES.items()}


class _Client:
    """The notifications of one session. A client that does not read loses them, and delays no other."""

    def __init__(self) -> None:
        self.queue: asyncio.Queue[Json] = asyncio.Queue(_MAX_NOTIFICATIONS)
        self.filters: dict[Any, Json] = {None: {_URIS: []}}
        """What it wants, by the id of its ``subscriptions/listen``. None stands for a session with a handshake."""

    def notify(self, method: str, params: Json, listen_id: Any = None) -> None:
        if listen_id is not None:
            params = params | {"_meta": {SUBSCRIPTION_ID: listen_id}}
        with suppress(asyncio.QueueFull):
            self.queue.put_nowait({"jsonrpc": "2.0", "method": method, "params": params})

    def offer(self, method: str, params: Json) -> None:
        for listen_id, wanted in self.filters.items():
            if params.get("uri") in wanted[_URIS] if method == _UPDATED else wanted.get(_FLAGS[method]):
                self.notify(method, params, listen_id)

    async def send_to(self, session: Session) -> None:
        while True:
            with suppress(StreamClosed, ValueError):
                await session.send(as_json(await self.queue.get()))
            self.queue.task_done()


class SharedAgent(StdioAgent):
    """Turns the requests of sessions into calls. The server cannot ask anything back, since it sees only one client."""

    def __init__(self, name: str, connect: Connect, roots: Roots, **options: Any) -> None:
        super().__init__(name, connect, roots, **options)
        self._clients: set[_Client] = set()
        self._progress: dict[str, tuple[_Client, Any]] = {}  # by our token, since those of clients are not unique

    async def call(self, method: str, params: Any) -> Any:
        """Send a request without the caller's capabilities."""
        match params:
            case {"_meta": dict(meta)} if meta.get(CLIENT_CAPABILITIES):
                meta[CLIENT_CAPABILITIES] = {}
        return await super().call(method, params)

    async def serve(self, session: Session) -> None:
        """Respond to a session, which outlives restarts of the server."""
        self._clients.add(client := _Client())
        sending = asyncio.create_task(client.send_to(session))
        try:
            await self._serve_requests(session, partial(self._respond, client))
        finally:
            self._clients.remove(client)
            sending.cancel()

    async def _respond(self, client: _Client, request_id: Any, method: str, params: Any) -> Any:
        match method, params:
            case "initialize", {"protocolVersion": version}:
                greeting = await (await self._running_shared()).greeting()
                client.filters[None] |= dict.fromkeys(_FLAGS.values(), True)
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

    async def _call_with_progress(self, client: _Client, method: str, params: Json) -> Any:
        token = randomness.token(8).hex()
        self._progress[token] = client, params["_meta"]["progressToken"]
        params["_meta"]["progressToken"] = token
        try:
            result = await self.call(method, params)
        finally:
            del self._progress[token]
        await client.queue.join()  # a client ignores progress that follows the result
        return result

    async def _listen(self, client: _Client, request_id: Any, wanted: Json) -> None:
        granted: Json = {flag: True for flag in _FLAGS.values() if wanted.get(flag)}
        granted[_URIS] = []
        for uri in wanted[_URIS][:_MAX_SUBSCRIPTIONS] if isinstance(wanted.get(_URIS), list) else ():
            with suppress(RpcError):
                await self._subscribe(granted[_URIS], str(uri))
        client.notify(ACKNOWLEDGED, {"notifications": granted}, request_id)
        client.filters[request_id] = granted
        try:
            await asyncio.Event().wait()
        finally:
            client.filters.pop(request_id, None)

    async def _subscribe(self, uris: list[str], uri: str) -> Json:
        if len(uris) >= _MAX_SUBSCRIPTIONS:
            raise Refused(rpc.INVALID_REQUEST, f"a session may subscribe to {_MAX_SUBSCRIPTIONS} resources")
        await self.call("resources/subscribe", {"uri": uri})
        if uri not in uris:
            uris.append(uri)
        return {}

    def _subscribed(self) -> set[str]:
        return {uri for client in self._clients for wanted in client.filters.values() for uri in wanted[_URIS]}

    async def _follow_tools(self, client: StdioClient) -> None:
        """Give a new process the subscriptions of its predecessor first."""
        client.on_notification = self._on_notification
        for uri in self._subscribed():
            with suppress(RpcError):
                await client.request("resources/subscribe", {"uri": uri})
        for news in changes(LISTS, self._subscribed()) if self.started.is_set() else ():
            self._on_notification(news["method"], news["params"])
        await super()._follow_tools(client)

    def _on_notification(self, method: str, params: Json) -> None:
        if method == "notifications/progress":
            if owner := self._progress.get(str(params.get("progressToken"))):
                owner[0].notify(method, params | {"progressToken": owner[1]})
        elif method == _UPDATED or method in _FLAGS:
            for client in self._clients:
                client.offer(method, params)
