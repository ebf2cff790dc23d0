"""Implements the server side of MCP's Streamable HTTP transport.

`McpEndpoint` validates each HTTP request, and hands it to a channel. A client with a handshake gets its own
`SessionChannel`, which the Mcp-Session-Id header identifies. Stateless clients share one `SharedChannel` for each
target. A member accepts only a limited number of sessions, and many clients never close theirs, so idle channels are
evicted to make room.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Awaitable, Callable
from functools import partial
from typing import NamedTuple

from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import Response

from peercore.agents import rpc
from peercore.agents.mcp_versions import HANDSHAKE_VERSIONS
from peercore.agents.rpc import RpcError
from peercore.agents.stream import Stream
from peercore.agents.traces import PENDING_CONTEXT, with_context
from peercore.base import randomness, tracing
from peercore.base.task_group import TaskGroup
from peercore.mesh.gateway.mcp_channel import Channel, Json, SessionChannel, object_at
from peercore.mesh.gateway.mcp_stateless import SharedChannel, check_request
from peercore.mesh.gateway.responses import Replies, accepts_events, error_response, read_body
from peercore.mesh.member_list import MemberList

SESSION_HEADER = "mcp-session-id"
_VERSION_HEADER = "mcp-protocol-version"
MAX_SESSIONS = 80
"""The limit of sessions with one member.

A member accepts 100 from each peer. The rest are left for A2A streams and for the gateway member's own program.
"""


class Target(NamedTuple):
    """The member and agent in a URL's path. Both are empty for the catalog."""

    member: str = ""
    agent: str = ""


OpenTarget = Callable[[Target, Callable[[str], object]], Awaitable[Stream]]
"""Opens a session, and reports each ``PEER_ID:AGENT`` that it is about to use. Raises RpcError."""


class McpEndpoint:
    """Serves ``/mcp`` and the paths below it."""

    def __init__(
        self,
        open_session: OpenTarget,
        members: MemberList,
        replies: Replies,
        tasks: TaskGroup,
        takes_context: Callable[[str, str], bool],
    ) -> None:
        self._takes_context = takes_context  # tells whether a member's agent accepts a trace context
        self._open_session = open_session
        self._members = members
        self._replies = replies
        self._tasks = tasks
        self.counts: Counter[str] = Counter()  # for the dashboard: the calls that the mesh's own metrics miss
        self._sessions: dict[tuple[Target, str], SessionChannel] = {}  # by target and session id
        self._shared: dict[Target, SharedChannel] = {}

    def close(self, reason: str) -> None:
        """End all sessions and calls."""
        for channel in [*self._sessions.values(), *self._shared.values()]:
            channel.close(reason)

    async def handle(self, request: Request) -> Response:
        """Respond to a POST, GET or DELETE."""
        target = Target(request.path_params.get("member", ""), request.path_params.get("agent", ""))
        if request.method == "POST":
            return await self._post(request, target)
        if request.method == "HEAD" or SESSION_HEADER not in request.headers:
            raise HTTPException(405, "without a session, MCP's Streamable HTTP takes only POST", {"allow": "POST"})

        session = self._session_of(request, target)
        if request.method == "DELETE":
            session.close()
            return Response()
        if not accepts_events(request):
            raise HTTPException(406, "a GET must accept text/event-stream")
        reply = self._replies.new()
        session.listen(reply)
        return reply

    async def _post(self, request: Request, target: Target) -> Response:
        data = await read_body(request)
        if request.headers.get("content-type", "").partition(";")[0].strip().lower() != "application/json":
            raise HTTPException(415, "the Content-Type must be application/json")
        try:
            message = rpc.read_message(data)
            if message.get("jsonrpc") != "2.0" or not isinstance(message.get("params"), dict | None):
                raise RpcError(
                    rpc.INVALID_REQUEST, 'a message must have "jsonrpc": "2.0", and its params must be an object'
                )
            if "method" in message and "id" in message and (context := tracing.of_headers(request.headers)):
                message, data = self._with_trace_context(target, message, data, context)
            if request.headers.get(_VERSION_HEADER) in (None, *HANDSHAKE_VERSIONS):
                return await self._post_in_session(request, target, message, data)
            return self._post_stateless(request, target, message)
        except RpcError as error:
            return error_response(404 if error.code == rpc.METHOD_NOT_FOUND else 400, error, rpc.request_id_in(data))

    def _with_trace_context(self, target: Target, message: Json, data: bytes, context: str) -> tuple[Json, bytes]:
        """Add the trace context from the HTTP headers to a request, where possible. Return it parsed and as JSON."""
        params = message.get("params") or {}
        if target.member and self._takes_context(*target):
            params = with_context(params, context)
        # `initialize` is exempt, because the catalog replays its params to each agent long after that request.
        elif not target.member and message["method"] != "initialize" and isinstance(params.get("_meta", {}), dict):
            params = params | {"_meta": object_at(params, "_meta") | {PENDING_CONTEXT: context}}
        else:
            return message, data

        traced = message | {"params": params}
        try:
            return traced, rpc.encode(traced)
        except ValueError:  # it is at the limit of its size, or holds NaN
            return message, data

    async def _post_in_session(self, request: Request, target: Target, message: Json, data: bytes) -> Response:
        """Handle a POST in a version with a handshake, where ``initialize`` creates a session."""
        if "method" not in message or "id" not in message:
            await self._session_of(request, target).notify(message, data)
            return Response(status_code=202)

        if message["method"] == "initialize":
            self._make_room(target.member)
            reply = self._replies.new(can_stream=accepts_events(request))
            session_id = randomness.token(16).hex()
            key = (target, session_id)
            session = self._new_channel(SessionChannel, target, partial(self._sessions.pop, key))
            self._sessions[key] = session
            reply.headers[SESSION_HEADER] = session_id
        else:
            session = self._session_of(request, target)
            reply = self._replies.new(can_stream=accepts_events(request))
            if request.headers.get("accept", "").startswith("text/event-stream"):  # the client's first choice
                reply.begin_stream()
        session.request(message, data, reply)
        return reply

    def _post_stateless(self, request: Request, target: Target, message: Json) -> Response:
        if "method" not in message:
            raise RpcError(rpc.INVALID_REQUEST, "a client must not send responses in this protocol version")
        # Notifications are dropped: this version defines none, and a cancellation could hit another client's call.
        if "id" not in message:
            return Response(status_code=202)
        check_request(message, request.headers)
        if message["method"] == "subscriptions/listen" and not accepts_events(request):
            raise HTTPException(406, "subscriptions/listen must accept text/event-stream")

        reply = self._replies.new(can_stream=accepts_events(request))
        # The key uses the peer id, because a new process may take over a name while the old channel is still open.
        member = self._members.get(target.member)
        key = Target(member.peer_id, target.agent) if member else target
        if key not in self._shared:
            self._shared[key] = self._new_channel(SharedChannel, target, partial(self._shared.pop, key))
        self._shared[key].request(message, request.headers, reply)
        return reply

    def _session_of(self, request: Request, target: Target) -> SessionChannel:
        if (session_id := request.headers.get(SESSION_HEADER)) is None:
            raise HTTPException(400, "the header Mcp-Session-Id is missing: begin with initialize")
        if (session := self._sessions.get((target, session_id))) is None:
            raise HTTPException(404, "the session has ended: begin a new one with initialize")
        return session

    def _new_channel[Kind: Channel](self, kind: type[Kind], target: Target, forget: Callable[[], object]) -> Kind:
        counts = self.counts if target.member else Counter()  # the catalog counts what it passes on
        return kind(partial(self._open, target), self._tasks, forget, counts)

    async def _open(self, target: Target, channel: Channel) -> Stream:
        return await self._open_session(target, partial(self._make_room_for_agent, channel))

    def _make_room_for_agent(self, channel: Channel, target: str) -> None:
        """Record that a channel opens a session with an agent, and evict idle channels if that member has too many.

        All URL paths count together, since a catalog session holds one session with each agent that it has called.
        """
        peer_id, _, agent = target.partition(":")
        channel.agents.setdefault(peer_id, set()).add(agent)

        holders = [each for each in (*self._sessions.values(), *self._shared.values()) if peer_id in each.agents]
        excess = sum(len(each.agents[peer_id]) for each in holders) - MAX_SESSIONS
        for holder in sorted(holders, key=lambda each: each.expires_at):
            if excess > 0 and holder is not channel and holder.expires_at < math.inf:
                excess -= len(holder.agents[peer_id])
                holder.close()

    def _make_room(self, member: str) -> None:
        """At the limit, evict the idle session that would expire first. Raises HTTPException if none is idle."""
        sessions = [session for (target, _), session in self._sessions.items() if target.member == member]
        if len(sessions) >= MAX_SESSIONS:
            oldest = min(sessions, key=lambda session: session.expires_at)
            if oldest.expires_at == math.inf:
                raise HTTPException(503, f"{MAX_SESSIONS} sessions are in use: wait for one to end")
            oldest.close()
