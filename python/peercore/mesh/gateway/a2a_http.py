"""Lets ordinary A2A clients call the mesh's A2A agents, with JSON-RPC over HTTP.

A client first fetches an *agent card*, and then sends its requests to the URL in it. The gateway therefore rewrites
each card to point to itself. A request becomes a call in the mesh. A streaming request becomes a session, whose
responses are sent as server-sent events.
"""

from __future__ import annotations

import asyncio
from contextlib import closing
from typing import Any

from starlette.requests import Request
from starlette.responses import Response

from peercore.agents import rpc
from peercore.agents.rpc import Interrupted, Refused, RpcError
from peercore.agents.stream import StreamClosed
from peercore.base import tracing
from peercore.base.task_group import TaskGroup
from peercore.mesh.agents import MeshAgents
from peercore.mesh.gateway.responses import Replies, Reply, error_json, error_response, public_url, read_body, status_of

CARD_PATH = "/.well-known/agent-card.json"
_STREAMING_METHODS = ("SendStreamingMessage", "SubscribeToTask")
_CARD_METHODS = ("GetAgentCard", "GetExtendedAgentCard")
_CARD_TIMEOUT_S = 30.0
_VERSION_NOT_SUPPORTED = -32009


class A2aEndpoint:
    """Serves ``/a2a/MEMBER/AGENT`` and the card below it."""

    def __init__(self, agents: MeshAgents, replies: Replies, tasks: TaskGroup) -> None:
        self._agents = agents
        self._replies = replies
        self._tasks = tasks

    async def card(self, request: Request) -> Response:
        """Respond with the agent's card."""
        try:
            card = await self._agents.call(_target_of(request), "GetAgentCard", timeout=_CARD_TIMEOUT_S)
            return Response(rpc.encode(_rewrite_card(card, request)), media_type="application/json")
        except RpcError as error:
            return error_response(status_of(error), error)

    async def post(self, request: Request) -> Response:
        """Respond to a JSON-RPC request. A lost connection cancels the call."""
        data = await read_body(request)
        try:
            call = _read_call(data, request)
        except RpcError as error:
            return error_response(200, error, rpc.request_id_in(data))

        reply = self._replies.new(can_stream=call["method"] in _STREAMING_METHODS)
        reply.error_for = lambda reason: error_json(call["id"], Interrupted(reason))
        responding = self._tasks.spawn(self._respond(request, call, reply))
        reply.on_close = responding.cancel
        return reply

    async def _respond(self, request: Request, call: dict[str, Any], reply: Reply) -> None:
        """Make the call, and finish the reply. Only a refused call gets an HTTP error status."""
        try:
            if reply.can_stream:
                return await self._stream(_target_of(request), call, reply)
            with tracing.continuing(tracing.of_headers(request.headers)):
                result = await self._agents.call(_target_of(request), call["method"], call["params"])
            if call["method"] in _CARD_METHODS:
                result = _rewrite_card(result, request)
            reply.finish(rpc.encode(rpc.result_response(call["id"], result)))
        except RpcError as error:
            reply.finish(error_json(call["id"], error), status_of(error) if isinstance(error, Refused) else 200)
        except (StreamClosed, ValueError) as error:
            reply.finish(error_json(call["id"], Interrupted(str(error))))
        except asyncio.CancelledError:
            reply.finish(error_json(call["id"], Interrupted("the gateway has stopped")))
            raise

    async def _stream(self, target: str, call: dict[str, Any], reply: Reply) -> None:
        """Relay a streaming call's events, until a null result marks the end or an error arrives."""
        with closing(await self._agents.open_session(target)) as stream:
            await stream.send(rpc.encode(call))
            while not reply.is_finished:
                match rpc.decode(data := await stream.receive()):
                    case {"result": None}:
                        reply.finish()
                    case {"result": _}:
                        reply.push(data)
                    case {"method": _} as message if "id" not in message:
                        pass  # a later release's notification
                    case _:
                        reply.finish(data)


def _target_of(request: Request) -> str:
    return "{member}:{agent}".format_map(request.path_params)


def _read_call(data: bytes, request: Request) -> dict[str, Any]:
    """Parse a request, and copy its ``A2A-*`` headers into the params, but never the token. Raises RpcError."""
    call = rpc.read_message(data)
    if call.get("jsonrpc") != "2.0" or not call.get("method") or "id" not in call:
        raise RpcError(rpc.INVALID_REQUEST, 'a request must have "jsonrpc": "2.0", a "method" and an "id"')
    if not isinstance(params := call.get("params") or {}, dict):
        raise RpcError(
            rpc.INVALID_PARAMS, f"the params of an A2A request must be an object, not {type(params).__name__}"
        )

    headers = {name: ",".join(request.headers.getlist(name)) for name in request.headers if name.startswith("a2a-")}
    if (version := headers.get("a2a-version", "1.0")).partition(".")[0] != "1":
        raise RpcError(_VERSION_NOT_SUPPORTED, f"the gateway speaks A2A 1.0, not {version!r:.20}")
    return call | {"params": params | {"_serviceParameters": headers}}


def _rewrite_card(card: Any, request: Request) -> dict[str, Any]:
    """Return a card that names only the gateway, so that no client takes the token elsewhere. Raises RpcError."""
    if not isinstance(card, dict) or "supportedInterfaces" not in card:
        raise RpcError(rpc.METHOD_NOT_FOUND, f"{_target_of(request)} is not an A2A agent")

    url = public_url(request, "/a2a/{member}/{agent}".format_map(request.path_params))
    for key in ("signatures", "url", "additionalInterfaces", "security"):  # the last three belong to A2A 0.3
        card.pop(key, None)
    for skill in card["skills"] if isinstance(card.get("skills"), list) else []:
        if isinstance(skill, dict):
            skill.pop("securityRequirements", None)
    return card | {
        "supportedInterfaces": [{"url": url, "protocolBinding": "JSONRPC", "protocolVersion": "1.0"}],
        "securitySchemes": {"bearer": {"httpAuthSecurityScheme": {"scheme": "Bearer"}}},
        "securityRequirements": [{"schemes": {"bearer": {}}}],
    }
