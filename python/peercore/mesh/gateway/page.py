"""Serves the dashboard, a web page that shows the mesh and lets an operator call its agents.

The files in static/ hold no data, so app.py serves them without the token. Their script polls ``/api/state`` and
posts to ``/api/call``, both of which need the token.
"""

from __future__ import annotations

from collections import Counter
from importlib.resources import files
from typing import Any

from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Route

from peercore.agents import rpc
from peercore.agents.rpc import RpcError
from peercore.base import clock
from peercore.members import Members
from peercore.mesh.gateway.backend import Backend
from peercore.mesh.gateway.responses import error_json, read_body
from peercore.mesh.gateway.stuck_work import dead_letters_of, stuck_work_of

_CALL_TIMEOUT_S = 60.0
_MEMBER_FIELDS = ("name", "peer_id", "status", "region", "is_admin", "is_hub", "version")
_MEDIA_TYPES = {"html": "text/html", "css": "text/css", "js": "text/javascript", "svg": "image/svg+xml"}
_FILE_HEADERS = {
    # With trusted types, the browser refuses to turn any text into markup.
    "content-security-policy": "default-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; "
    "require-trusted-types-for 'script'",
    "x-content-type-options": "nosniff",
    "cache-control": "no-cache",
}


class Page:
    """The dashboard's routes. `session_counts` counts the calls within MCP sessions, which the mesh's metrics miss."""

    def __init__(self, backend: Backend, session_counts: Counter[str]) -> None:
        self._backend = backend
        self._session_counts = session_counts
        self._files = {each.name: each.read_bytes() for each in (files("peercore.mesh.gateway") / "static").iterdir()}

    def routes(self) -> list[Route]:
        """Return the routes of the files and of the data."""
        return [
            Route("/", self._file),
            Route("/page/{name}", self._file),
            Route("/api/state", self._state),
            Route("/api/call", self._call, methods=["POST"]),
        ]

    async def _file(self, request: Request) -> Response:
        name = request.path_params.get("name", "index.html")
        if name not in self._files:
            raise HTTPException(404, f"the dashboard has no file {name!r:.100}")
        return Response(self._files[name], headers=_FILE_HEADERS, media_type=_MEDIA_TYPES.get(name.rpartition(".")[2]))

    async def _state(self, request: Request) -> Response:
        """Respond with a snapshot of everything that the dashboard shows."""
        name = self._backend.members.own.name
        state: dict[str, Any] = {"name": name, "members": self._members(), "agents": self._agents()}
        state |= self._backend.overview.read()
        return _json(rpc.encode(state | {"time": clock.monotonic(), "counters": self._counters()}))

    def _members(self) -> list[dict[str, Any]]:
        transports = self._backend.node.transports
        round_trips = self._backend.node.links
        membership = Members.of(self._backend.node)
        records = (*membership.all(), membership.own)
        addresses = {each.peer_id: each.addresses for each in records}
        dead_letters = {each.peer_id: dead_letters_of(each) for each in records}
        stuck = {each.peer_id: stuck_work_of(each) for each in records}
        return [
            {field: getattr(each, field) for field in _MEMBER_FIELDS}
            | {
                "transport": transports.get(each.peer_id) if each.is_living else None,
                "rtt": (round_trips.get(each.peer_id) or each.rtt) if each.is_living else None,
                "addresses": addresses.get(each.peer_id, []),
                "last_seen": self._backend.overview.last_seen(each),
                "dead_letters": dead_letters.get(each.peer_id, 0),
                "stuck": stuck.get(each.peer_id, {}),
            }
            for each in self._backend.members.values()
        ]

    def _agents(self) -> list[dict[str, Any]]:
        offers = self._backend.agents.offers()
        return [
            {"member": member, "name": name, "capabilities": offers[member][name], **details._asdict()}
            for member, agents in sorted(self._backend.agents.details().items())
            for name, details in sorted(agents.items())
        ]

    def _counters(self) -> dict[str, int]:
        """Return this member's running totals of calls and bytes."""
        calls = self._backend.agents.get_stats()
        node = self._backend.node.get_stats()
        failed = calls["calls_failed"] + calls["calls_refused"]
        return {
            "made": calls["calls_made"] + self._session_counts["made"],
            "served": calls["calls_succeeded"] + calls["calls_cancelled"] + failed,
            "made_failed": calls["calls_made_failed"] + self._session_counts["made_failed"],
            "served_failed": failed,
            "sent": node["bytes_sent"],
            "received": node["bytes_received"],
        }

    async def _call(self, request: Request) -> Response:
        """Call an agent for the operator. A failed call is a JSON-RPC error with status 200."""
        match rpc.salvage(await read_body(request)):
            case {"target": str(target), "method": str(method), "params": params}:
                try:
                    result = await self._backend.call(target, method, params, timeout=_CALL_TIMEOUT_S)
                    return _json(rpc.encode(rpc.result_response(0, result)))
                except RpcError as error:
                    return _json(error_json(0, error))
                except ValueError as error:
                    raise HTTPException(502, f"the result cannot be serialized as JSON: {error}") from None
        raise HTTPException(400, 'expected a JSON object with "target", "method" and "params"')


def _json(body: bytes) -> Response:
    return Response(body, headers={"cache-control": "no-store"}, media_type="application/json")
