"""Serves stateless MCP (version 2026-07-28 and later) over HTTP.

This version has no sessions, but opening one in the mesh for each request could start a server process each time. All
clients of a target therefore share one channel, which must keep their messages apart. The version also repeats parts
of a request in HTTP headers, which are checked against the body. `McpEndpoint` calls `check_request`, and then
`SharedChannel.request`.
"""

from __future__ import annotations

import itertools
from collections import Counter
from collections.abc import Callable
from functools import partial
from typing import Any

from starlette.datastructures import Headers

from peercore.agents import rpc
from peercore.agents.mcp_setup import CANCELLED, SUBSCRIPTION_ID, cancellation
from peercore.agents.rpc import RpcError
from peercore.base.task_group import TaskGroup
from peercore.mesh.gateway.mcp_channel import IDLE_S, Call, Channel, Json, OpenSession, object_at
from peercore.mesh.gateway.responses import Reply, error_json

try:
    from mcp.shared import inbound
    from mcp_types import HEADER_MISMATCH
except ImportError:  # the SDK is too old, or not installed
    _HAS_SDK = False
else:
    _HAS_SDK = True

_LOG_LEVEL = "io.modelcontextprotocol/logLevel"
_MAX_SCHEMAS = 1000


def check_request(request: Json, headers: Headers) -> None:
    """Raise RpcError unless a request has its envelope, and headers that agree with it."""
    if not _HAS_SDK:
        raise RpcError(rpc.INVALID_REQUEST, "this version needs a gateway with mcp 2.4: send initialize")
    if name := inbound.find_duplicated_routing_header(headers.items()):
        raise RpcError(HEADER_MISMATCH, f"the header {name} is given twice")
    verdict = inbound.classify_inbound_request(request, headers=headers)
    if isinstance(verdict, inbound.InboundLadderRejection):
        raise RpcError(verdict.code, verdict.message, verdict.data)
    if request["method"] == "initialize":  # it would switch the shared server to the other protocol
        raise RpcError(rpc.METHOD_NOT_FOUND, "this protocol version has no initialize")


class SharedChannel(Channel):
    """Multiplexes many clients' requests over one session.

    Clients may choose the same ids and progress tokens. The server therefore sees a unique call number for both, and
    the client's own values are restored on the way back.
    """

    def __init__(
        self, open_session: OpenSession, tasks: TaskGroup, on_close: Callable[[], object], counts: Counter[str]
    ) -> None:
        super().__init__(open_session, tasks, on_close, counts)
        self._numbers = itertools.count(1)
        self._schemas: dict[str, Any] = {}  # input schemas of the tools that repeat arguments in headers

    def request(self, request: Json, headers: Headers, reply: Reply) -> None:
        """Start a call that has passed `check_request`. It is cancelled if the client disconnects."""
        number = next(self._numbers)
        params = request["params"]
        if "progressToken" in params["_meta"]:
            params = params | {"_meta": params["_meta"] | {"progressToken": number}}
        on_close = partial(self._on_reply_closed, number, reply)
        try:
            self._check_arguments(request, headers)
            data = rpc.encode(request | {"id": number, "params": params})
        except (RpcError, ValueError) as error:
            refusal = error if isinstance(error, RpcError) else RpcError(rpc.INVALID_PARAMS, str(error))
            self._attach(reply, on_close)
            return reply.finish(error_json(request["id"], refusal), 400)
        self._begin(number, request, data, reply, on_close)

    def _check_arguments(self, request: Json, headers: Headers) -> None:
        """Raise RpcError if a tool's arguments and headers disagree. Only tools that were listed here are checked."""
        params = request["params"]
        schema = self._schemas.get(str(params.get("name"))) if request["method"] == "tools/call" else None
        if schema and (verdict := inbound.validate_mcp_param_headers(schema, object_at(params, "arguments"), headers)):
            raise RpcError(verdict.code, verdict.message)

    def _on_reply_closed(self, number: int, reply: Reply) -> None:
        """Cancel the call on the server, if its client has disconnected before the response."""
        if call := self._calls.pop(number, None):
            # A cancelled call keeps the channel open, except for server/discover, which an older server may ignore.
            self._has_succeeded |= call.method != "server/discover"
            self._tasks.spawn(self.send(rpc.encode_again(cancellation(number))))
        self._detach(reply, IDLE_S)

    def _on_response(self, call: Call, response: Json, data: bytes) -> None:
        """Send a response under the client's own id, and remember the schemas in a list of tools."""
        if SUBSCRIPTION_ID in (meta := object_at(response, "result", "_meta")):
            meta[SUBSCRIPTION_ID] = call.id
        if call.method == "tools/list" and isinstance(tools := object_at(response, "result").get("tools"), list):
            for tool in map(object_at, tools):
                name = str(tool.get("name"))
                self._schemas.pop(name, None)
                if inbound.x_mcp_header_map(tool.get("inputSchema")) and len(self._schemas) < _MAX_SCHEMAS:
                    self._schemas[name] = tool["inputSchema"]
        status = _status_of(object_at(response, "error").get("code"))
        call.reply.finish(rpc.encode_again(response | {"id": call.id}), status)

    async def _on_message(self, message: Json, data: bytes) -> None:
        """Route a server's notification to the client whose call it names. Reject a server's request."""
        params = object_at(message, "params")
        meta = object_at(message, "params", "_meta")
        if "id" in message:
            refusal = RpcError(rpc.METHOD_NOT_FOUND, "a server must not send requests in this protocol version")
            await self.send(error_json(message["id"], refusal))
        elif call := self._find(meta.get(SUBSCRIPTION_ID)):
            meta[SUBSCRIPTION_ID] = call.id
            call.reply.push(rpc.encode_again(message))
        elif call := self._find(params.get("progressToken")):
            params["progressToken"] = call.meta.get("progressToken")
            call.reply.push(rpc.encode_again(message))
        elif message["method"] == CANCELLED and (call := self._find(params.get("requestId"))):
            call.reply.finish()
        elif message["method"] == "notifications/message":
            # A log message names no call and must not reach another client, so it needs a single possible recipient.
            calls = [each for each in self._calls.values() if each.method != "subscriptions/listen"]
            asking = [each for each in calls if _LOG_LEVEL in each.meta]
            if len(asking) == 1:
                asking[0].reply.push(data)

    def _find(self, number: object) -> Call | None:
        return self._calls.get(rpc.find_id(number, self._calls))


def _status_of(code: object) -> int:
    """Return the HTTP status for a server's error code. Generic codes are ordinary handler failures, and get 200."""
    if not isinstance(code, int) or code in (rpc.PARSE_ERROR, rpc.INVALID_REQUEST, rpc.INVALID_PARAMS):
        return 200
    return inbound.ERROR_CODE_HTTP_STATUS.get(code, 200)
