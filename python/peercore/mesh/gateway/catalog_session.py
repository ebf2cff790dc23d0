"""Serves one host's session with the catalog, in either version of MCP.

The host sees one server, but its tools belong to many agents. Lists are served from the catalog's cache. Other
requests are routed by the `Index`, and forwarded through an `Upstream`. Each host has its own upstream sessions,
because a server may keep state for its client. `Catalog.open_session` creates and runs the `CatalogSession`.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Callable
from contextlib import AbstractContextManager, suppress
from functools import partial
from itertools import count
from typing import Any, Protocol
from urllib.parse import quote, unquote

from peercore import __version__
from peercore.agents import rpc
from peercore.agents.mcp_client import meta_of
from peercore.agents.mcp_setup import ACKNOWLEDGED, SUBSCRIPTION_ID
from peercore.agents.mcp_versions import (
    HANDSHAKE_VERSIONS,
    STATELESS_VERSION,
    UNSUPPORTED_VERSION,
    VERSION_KEY,
    as_stateless,
)
from peercore.agents.outliers import operation_of
from peercore.agents.rpc import Interrupted, Refused, RpcError
from peercore.agents.stream import Stream, StreamClosed
from peercore.agents.traces import take_pending_context, with_context
from peercore.base.task_group import TaskGroup
from peercore.mesh.agents import MeshAgents
from peercore.mesh.gateway.catalog_index import Index, Source
from peercore.mesh.gateway.listing import CHANGES, LISTS, MAX_LIST_BYTES, MESH_KEY, Json, Listing
from peercore.mesh.gateway.session_lists import SessionLists
from peercore.mesh.gateway.upstream import Upstream

_FIRST_LIST_WAIT_S = 10.0  # how long the first request for a list waits for slow agents
_LIST_WAIT_S = 1.0  # the same limit for later requests
_DEBOUNCE_S = 0.05  # so that a member with many agents causes one notification
_MAX_REQUESTS = 1000
_SERVER = {"name": "peercore", "version": __version__}
_CAPABILITIES = {**{name: {"listChanged": True} for name in CHANGES}, "completions": {}}
_REQUEST_STATE = re.compile(r"peercore/([^/]+)(?:/(.*))?", re.DOTALL)
"""The `requestState` that a host gets: the member that began the request, and the agent's own state if any.

A stateless server can ask for more input. The host then repeats the request with this state, and must reach the same
replica.
"""
_LIST_METHODS = {method: kind for kind, method in LISTS.items()}
# The methods that are forwarded to an agent, each with the lists that are needed to route it.
_ROUTED_METHODS = {
    "tools/call": CHANGES["tools"],
    "prompts/get": CHANGES["prompts"],
    "resources/read": CHANGES["resources"],
    "completion/complete": ["prompts", "resourceTemplates"],
}


class CommonLists(Protocol):
    """The part of `Catalog` that a session uses, declared here to avoid an import cycle. See there for the methods."""

    agents: MeshAgents

    @property
    def index(self) -> Index: ...
    def watched(self, on_change: Callable[[], object]) -> AbstractContextManager[None]: ...
    async def settle(self, kind: str, timeout: float) -> None: ...
    def note_change(self) -> None: ...
    def warn(self, listing: Listing, left_out: str) -> None: ...


class CatalogSession:
    """Responds to list requests itself, and forwards others through sessions that it opens on first use."""

    def __init__(self, catalog: CommonLists, stream: Stream, on_agent: Callable[[str], object]) -> None:
        self._catalog = catalog
        self._stream = stream
        self._on_agent = on_agent
        self._handshake: Json | None = None  # the params of the host's `initialize`, which each agent gets too
        self._upstreams: dict[str, Upstream] = {}  # by target
        self._session_lists: dict[tuple[str, str], SessionLists] = {}  # by member and agent
        self._indexes: tuple[Index, Index] | None = None  # caches `_index`: the catalog's index, and this session's
        self._running: dict[Any, asyncio.Task[None]] = {}
        self._listed: set[str] = set()  # the kinds of lists that the host has requested before
        self._tasks = TaskGroup()
        self._host_request_ids = count(1)  # numbers all agents' requests to the host, so that their ids are unique

    async def run(self) -> None:
        """Serve the host until it closes the stream."""
        try:
            with suppress(StreamClosed), self._catalog.watched(lambda: None):
                while True:
                    data = await self._stream.receive()
                    try:
                        self._on_message(rpc.read_message(data))
                    except Refused as refusal:
                        await self._send(rpc.error_response(rpc.request_id_in(data), refusal))
        finally:
            self._stream.close()
            await self._tasks.stop()

    def _on_message(self, message: Json) -> None:
        """Start or cancel a request. Any other message is offered to all upstream sessions. Raises Refused."""
        match message:
            case {"method": method, "id": request_id}:
                if request_id in self._running:
                    raise Refused(rpc.INVALID_REQUEST, f"a request with the id {request_id!r:.100} is running already")
                if len(self._running) >= _MAX_REQUESTS:
                    raise Refused(rpc.INTERNAL_ERROR, f"{_MAX_REQUESTS} requests are running: wait for one to end")
                params = rpc.mcp_params(message.get("params") or {})
                self._running[request_id] = self._tasks.spawn(self._respond(request_id, method, params))
            case {"method": "notifications/cancelled", "params": {"requestId": given}}:
                if task := self._running.pop(rpc.find_id(given, self._running), None):
                    task.cancel()
            case _:
                for upstream in self._upstreams.values():
                    upstream.from_host(message)

    async def _respond(self, request_id: Any, method: str, params: Json) -> None:
        try:
            if (version := meta_of(params).get(VERSION_KEY)) not in (None, STATELESS_VERSION):
                versions = {"supported": [STATELESS_VERSION], "requested": version}
                raise RpcError(UNSUPPORTED_VERSION, f"unsupported protocol version {version!r:.100}", versions)
            result = await self._result(request_id, method, params)
            response = rpc.result_response(request_id, as_stateless(method, result, _SERVER) if version else result)
        except RpcError as error:
            response = rpc.error_response(request_id, error)

        try:
            await self._send(response)
        except ValueError as error:
            await self._send(rpc.error_response(request_id, Interrupted(f"the response cannot be sent: {error}")))
        finally:
            self._running.pop(request_id, None)

    async def _result(self, request_id: Any, method: str, params: Json) -> Any:
        if method in _ROUTED_METHODS:
            return await self._forward(method, params)
        if method in _LIST_METHODS:
            page = await self._list(_LIST_METHODS[method], params.get("cursor") or "0")
            return page | {"_meta": {MESH_KEY: self._catalog.agents.mesh_id}}
        match method, params:
            case "ping", _:
                return {}
            case "initialize", _:
                return self._initialize(params)
            case "server/discover", _:
                return {"supportedVersions": [STATELESS_VERSION], "capabilities": _CAPABILITIES}
            case "subscriptions/listen", {"notifications": dict(wanted)}:
                return await self._listen(request_id, wanted)
        raise Refused(rpc.METHOD_NOT_FOUND, f"the mesh's MCP server has no method {method!r:.100}")

    def _initialize(self, params: Json) -> Json:
        if self._handshake is None:
            self._tasks.spawn(self._report_changes(list(CHANGES), {}))
        wanted = params.get("protocolVersion")
        version = {"protocolVersion": wanted if wanted in HANDSHAKE_VERSIONS else HANDSHAKE_VERSIONS[0]}
        self._handshake = params | version
        return version | {"capabilities": _CAPABILITIES, "serverInfo": _SERVER}

    # -- lists

    @property
    def _index(self) -> Index:
        """The catalog's index, with the lists that servers have changed for this host."""
        common = self._catalog.index
        if self._indexes is None or self._indexes[0] is not common:
            own = {key: lists.items for key, lists in self._session_lists.items() if lists.items}
            self._indexes = common, common.with_lists(own) if own else common
        return self._indexes[1]

    async def _list(self, kind: str, cursor: object) -> Json:
        """Return one page of a list. The cursor is the offset of its first item."""
        if not (isinstance(cursor, str) and cursor.isdecimal() and len(cursor) < 10):
            raise Refused(rpc.INVALID_PARAMS, f"the cursor {cursor!r:.100} was not issued by this server")
        await self._catalog.settle(kind, _LIST_WAIT_S if kind in self._listed else _FIRST_LIST_WAIT_S)
        self._listed.add(kind)

        items = self._index.lists[kind][int(cursor) :]
        size = 0
        for number, item in enumerate(items):  # as few pages as possible, since many hosts read only the first
            size += len(rpc.encode(item))
            if number and size > MAX_LIST_BYTES:
                return {kind: items[:number], "nextCursor": str(int(cursor) + number)}
        return {kind: items}

    async def _listen(self, request_id: Any, wanted: Json) -> None:
        """Serve a ``subscriptions/listen`` request, which runs until the host cancels it."""
        names = [name for name in CHANGES if wanted.get(f"{name}ListChanged") is True]
        params: Json = {"_meta": {SUBSCRIPTION_ID: request_id}}
        granted = {"notifications": {f"{name}ListChanged": True for name in names}}
        await self._send({"method": ACKNOWLEDGED, "params": params | granted})
        await self._report_changes(names, params)

    async def _report_changes(self, names: list[str], params: Json) -> None:
        """Notify the host whenever one of the named lists has really changed, until cancelled."""
        changed = asyncio.Event()
        lists = self._index.lists
        with self._catalog.watched(changed.set):
            while await changed.wait():
                await asyncio.sleep(_DEBOUNCE_S)
                changed.clear()
                before = lists
                lists = self._index.lists
                for name in names:
                    if any(before[kind] != lists[kind] for kind in CHANGES[name]):
                        await self._send({"method": f"notifications/{name}/list_changed", "params": params})

    # -- requests to agents

    async def _forward(self, method: str, params: Json) -> Any:
        """Send a request to its agent, with load balancing among replicas, and return the result."""
        source, params = await self._route(method, params)
        members = [each.member for each in source.listings]
        if isinstance(state := params.get("requestState"), str) and (begun := _REQUEST_STATE.fullmatch(state)):
            if (member := unquote(begun[1])) not in members:
                raise Refused(rpc.INVALID_PARAMS, f"the member {member!r:.100} that started this request is offline")
            members = [member]
            params = params | {"requestState": begun[2]}
            if begun[2] is None:
                del params["requestState"]

        request = partial(self._request, method, params, source)
        try:
            return await self._catalog.agents.spread(source.first.agent, members, request, operation_of(method, params))
        except RpcError as error:
            if method != "completion/complete" or error.code != rpc.METHOD_NOT_FOUND:
                raise
            return {"completion": {"values": []}}  # the catalog has promised completions for all

    async def _route(self, method: str, params: Json) -> tuple[Source, Json]:
        """Route a request. If its name is unknown, retry as the agents' lists arrive. Raises Refused.

        A host may call a tool that it remembers from an earlier session, before any list has been fetched.
        """
        with suppress(Refused):
            return self._index.route(method, params)

        changed = asyncio.Event()
        settling = asyncio.gather(
            *(self._catalog.settle(kind, _FIRST_LIST_WAIT_S) for kind in _ROUTED_METHODS[method]),
            return_exceptions=True,
        )
        settling.add_done_callback(lambda _: changed.set())
        with self._catalog.watched(changed.set):
            while await changed.wait() and not settling.done():
                changed.clear()
                with suppress(Refused):
                    return self._index.route(method, params)
        return self._index.route(method, params)

    async def _request(self, method: str, params: Json, source: Source, member: str, target: str) -> Any:
        """Send a request to the member that the balancer has chosen, and translate the result for the host."""
        listing = next(each for each in source.listings if each.member == member)
        upstream = self._upstreams.get(target)
        if upstream is None or upstream.has_ended:
            self._upstreams = {key: each for key, each in self._upstreams.items() if not each.has_ended}
            lists = SessionLists(self._catalog.note_change, partial(self._catalog.warn, listing))
            self._session_lists[member, listing.agent] = lists
            upstream = self._upstreams[target] = Upstream(self._send, self._host_request_ids, self._tasks, lists)
            self._on_agent(target)
            upstream.start(partial(self._catalog.agents.open_session, target), self._handshake)

        params, context = take_pending_context(params)
        if context and self._catalog.agents.takes_context(member, listing.agent):
            params = with_context(params, context)
        result = await upstream.request(method, params)
        await upstream.lists.settle()

        if isinstance(result, dict):
            self._index.rename_uris(listing, result)
            if result.get("resultType") == "input_required":
                state = result.get("requestState")
                suffix = f"/{state}" if isinstance(state, str) else ""
                result["requestState"] = f"peercore/{quote(member, safe='')}{suffix}"
        return result

    async def _send(self, message: Json) -> None:
        with suppress(StreamClosed):  # `run` ends then
            await self._stream.send(rpc.encode({"jsonrpc": "2.0"} | message))
