"""Connects the official A2A (agent-to-agent) SDK to the mesh.

The SDK's JSON-RPC binding expects HTTP. On the serving side, `A2aAgent` replaces the SDK's HTTP routes, and calls the
request handler directly. On the calling side, `factory` adds a transport for ``peercore://`` URLs to the SDK's
clients. The SDK is optional, so `Host`, `P2PNode` and `Mesh` import this module only when they need it.
"""

from __future__ import annotations

import asyncio
import copy
import dataclasses
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import aclosing
from typing import Any
from urllib.parse import quote, unquote

from peercore.agents import rpc
from peercore.agents.access import caller
from peercore.agents.agent import Agent
from peercore.agents.rpc import RpcError
from peercore.agents.session import Session
from peercore.agents.stream import Stream, StreamClosed
from peercore.base.extras import needs_extra
from peercore.base.loop_thread import user_errors

with needs_extra("a2a", "A2A"):
    from a2a.auth.user import User
    from a2a.client import ClientCallContext, ClientConfig, ClientFactory
    from a2a.client.errors import A2AClientError, A2AClientTimeoutError
    from a2a.client.transports.jsonrpc import JsonRpcTransport
    from a2a.extensions.common import HTTP_EXTENSION_HEADER, get_requested_extensions
    from a2a.server.context import ServerCallContext
    from a2a.server.request_handlers.response_helpers import build_error_response
    from a2a.server.routes.common import serialize_list_tasks_response
    from a2a.types import a2a_pb2 as types
    from a2a.utils.constants import PROTOCOL_VERSION_CURRENT
    from a2a.utils.errors import A2AError, TaskNotFoundError
    from a2a.utils.proto_utils import parse_lenient, to_stream_response
    from google.protobuf.json_format import MessageToDict, ParseDict, ParseError  # type: ignore[import-untyped]

_Call = Callable[[str, str, Any], Awaitable[dict[str, Any]]]
"""Returns the JSON-RPC response for a target, a method and params."""
_Open = Callable[[str], Awaitable[Stream]]

BINDING = "peercore"
SCHEME = "peercore://"
_GET_CARD = "GetAgentCard"
_HEADERS = "_serviceParameters"
"""The key in the params that holds what A2A would otherwise send as HTTP headers."""
# Maps each JSON-RPC method to its protobuf request type and the name of the handler's method.
_METHODS: dict[str, tuple[Any, str]] = {
    "SendMessage": (types.SendMessageRequest, "on_message_send"),
    "GetTask": (types.GetTaskRequest, "on_get_task"),
    "ListTasks": (types.ListTasksRequest, "on_list_tasks"),
    "CancelTask": (types.CancelTaskRequest, "on_cancel_task"),
    "CreateTaskPushNotificationConfig": (types.TaskPushNotificationConfig, "on_create_task_push_notification_config"),
    "GetTaskPushNotificationConfig": (
        types.GetTaskPushNotificationConfigRequest,
        "on_get_task_push_notification_config",
    ),
    "ListTaskPushNotificationConfigs": (
        types.ListTaskPushNotificationConfigsRequest,
        "on_list_task_push_notification_configs",
    ),
    "DeleteTaskPushNotificationConfig": (
        types.DeleteTaskPushNotificationConfigRequest,
        "on_delete_task_push_notification_config",
    ),
    "GetExtendedAgentCard": (types.GetExtendedAgentCardRequest, "on_get_extended_agent_card"),
}
_STREAMING_METHODS: dict[str, tuple[Any, str]] = {
    "SendStreamingMessage": (types.SendMessageRequest, "on_message_send_stream"),
    "SubscribeToTask": (types.SubscribeToTaskRequest, "on_subscribe_to_task"),
}


class _PeerUser(User):
    """The calling peer as an A2A user. The SDK's task stores keep each user's tasks separate."""

    def __init__(self, peer_id: str) -> None:
        self._peer_id = peer_id

    @property
    def is_authenticated(self) -> bool:
        return True

    @property
    def user_name(self) -> str:
        return self._peer_id


class A2aAgent(Agent):
    """A `DefaultRequestHandler`, with the methods of A2A's JSON-RPC binding. A session carries one streaming call."""

    kind = "a2a"
    runs_user_code = True
    """Whether the handler is the user's. If so, a `Refused` comes from a nested call, and must not cause a failover."""

    def __init__(self, name: str, handler: Any, node_name: Callable[[], str]) -> None:
        super().__init__(name)
        self._handler = handler
        self._node_name = node_name  # a function, because a member gets its name only when it joins

    async def call(self, method: str, params: Any) -> Any:
        """Run a method that has one result."""
        if method == _GET_CARD:
            return self._card_json(await self._card())
        result = await self._dispatch(_METHODS, method, params)

        if method == "ListTasks":
            with_artifacts = ParseDict(params, types.ListTasksRequest(), ignore_unknown_fields=True).include_artifacts
            return serialize_list_tasks_response(result, with_artifacts)
        if isinstance(result, types.AgentCard):
            return self._card_json(result)
        if method == "SendMessage":
            return {"task" if isinstance(result, types.Task) else "message": MessageToDict(result)}
        if result is None and method in ("GetTask", "CancelTask"):
            raise TaskNotFoundError
        return None if result is None else MessageToDict(result)

    async def serve(self, session: Session) -> None:
        """Serve one streaming call: send a response for each event, and then a null result to mark the end."""
        request, _ = await session.receive()
        request_id = request.get("id")
        method = str(request.get("method"))
        try:
            async with aclosing(self._dispatch(_STREAMING_METHODS, method, request.get("params", {}))) as events:
                async for event in events:
                    result = MessageToDict(to_stream_response(event))
                    await session.send(self.encode(rpc.result_response(request_id, result)))
            await session.send(rpc.encode(rpc.result_response(request_id, None)), request_id)
        except StreamClosed:
            raise
        except user_errors() as error:
            await session.send_error(request_id, self.as_rpc_error(error, method))

    def as_rpc_error(self, error: BaseException, method: str) -> RpcError:
        """Give the SDK's errors the SDK's codes."""
        if isinstance(error, A2AError):
            return RpcError.from_json(build_error_response(None, error)["error"])
        if self.runs_user_code and isinstance(error, rpc.Refused):
            return rpc.after_running(error)
        return super().as_rpc_error(error, method)

    def _dispatch(self, methods: dict[str, tuple[Any, str]], method: str, params: Any) -> Any:
        """Parse the params, and return the handler's coroutine or async generator. Raises RpcError."""
        if method not in methods:
            known = ", ".join(methods)
            raise RpcError(rpc.METHOD_NOT_FOUND, f"the A2A agent {self.name!r} has {known}, not {method!r:.100}")

        request_type, handler_name = methods[method]
        try:
            headers = {name.lower(): str(value) for name, value in params.pop(_HEADERS, {}).items()}
            request = ParseDict(params, request_type(), ignore_unknown_fields=True)
        except (ParseError, TypeError, ValueError, AttributeError) as error:
            raise RpcError(rpc.INVALID_PARAMS, f"invalid params of {method}: {error!s:.1000}") from None

        context = ServerCallContext(
            state={"method": method, "headers": headers},
            user=_PeerUser(caller() or ""),
            tenant=request.tenant,
            requested_extensions=get_requested_extensions([headers.get(HTTP_EXTENSION_HEADER.lower(), "")]),
        )
        return self._handle(handler_name, request, context)

    def _handle(self, handler_name: str, request: Any, context: ServerCallContext) -> Any:
        """Call the handler. `HttpA2aAgent` overrides this method and `_card` to forward requests over HTTP."""
        return getattr(self._handler, handler_name)(request, context)

    async def _card(self) -> Any:
        return self._handler.agent_card

    def _card_json(self, original: types.AgentCard) -> Any:
        """Return the agent card as JSON, with this agent's ``peercore://`` URL as its first interface."""
        card = copy.deepcopy(original)
        url = f"{SCHEME}{quote(self._node_name())}/{quote(self.name)}"
        del card.supported_interfaces[:]
        card.supported_interfaces.add(url=url, protocol_binding=BINDING, protocol_version=PROTOCOL_VERSION_CURRENT)
        card.supported_interfaces.extend(each for each in original.supported_interfaces if each.url != url)
        del card.signatures[:]  # they do not cover the new interface; the link proves where the card is from
        return MessageToDict(card)


class _Transport(JsonRpcTransport):
    """The SDK's JSON-RPC transport with the mesh in place of HTTP."""

    def __init__(self, call: _Call, open_session: _Open, card: types.AgentCard, url: str) -> None:
        node_id, _, name = url.removeprefix(SCHEME).partition("/")
        self.url = url
        self.agent_card = card
        self._call = call
        self._open_session = open_session
        self._target = f"{unquote(node_id)}:{unquote(name)}"

    async def close(self) -> None:
        """Do nothing, because the node owns the link."""

    async def _send_request(self, payload: dict[str, Any], context: ClientCallContext | None = None) -> dict[str, Any]:
        call = self._call(self._target, payload["method"], _params(payload, context))
        return self._check_response(await _with_timeout(call, context))

    async def _send_stream_request(
        self, rpc_request_payload: dict[str, Any], context: ClientCallContext | None = None
    ) -> AsyncGenerator[types.StreamResponse]:
        try:
            stream = await _with_timeout(self._open_session(self._target), context)
        except RpcError as error:
            raise A2AClientError(error.message) from None

        try:
            await stream.send(rpc.encode(rpc_request_payload | {"params": _params(rpc_request_payload, context)}))
            while True:
                data = await _with_timeout(stream.receive(), context)
                event = self._check_response(rpc.decode(data))["result"]
                if event is None:  # the end of the stream
                    break
                yield parse_lenient(event, types.StreamResponse())
        except (StreamClosed, ValueError) as error:
            raise A2AClientError(f"the stream of {self.url} has failed: {error}") from None
        finally:
            stream.close()

    def _check_response(self, response: Any) -> dict[str, Any]:
        """Return a successful response, or raise its error as one of the SDK's exceptions."""
        match response:
            case {"error": {"message": message, "data": {"may_have_run": _}}}:  # the mesh's, not the agent's
                raise A2AClientError(message)
        return self._check_jsonrpc_response(response)


def _params(payload: dict[str, Any], context: ClientCallContext | None) -> dict[str, Any]:
    """Return a request's params, with the context's service parameters added."""
    headers = context.service_parameters if context else None
    return {**(payload.get("params") or {}), **({_HEADERS: headers} if headers else {})}


async def _with_timeout(work: Awaitable[Any], context: ClientCallContext | None) -> Any:
    if context is None or context.timeout is None:
        return await work
    try:
        return await asyncio.wait_for(work, context.timeout)
    except TimeoutError:
        raise A2AClientTimeoutError(f"no response within {context.timeout:g} s") from None


async def card_of(call: _Call, target: str) -> types.AgentCard:
    """Return an agent's card. Raises A2AClientError."""
    response = await call(target, _GET_CARD, None)
    try:
        card: types.AgentCard = ParseDict(response["result"], types.AgentCard(), ignore_unknown_fields=True)
    except KeyError, TypeError, ParseError:
        reason = response["error"]["message"] if "error" in response else "the response is not a card"
        raise A2AClientError(f"{target} returned no A2A card: {reason}") from None
    return card


def factory(call: _Call, open_session: _Open, config: ClientConfig | None) -> ClientFactory:
    """Return a factory that prefers the mesh to the bindings of `config`."""
    config = config or ClientConfig()
    bindings = [BINDING, *(config.supported_protocol_bindings or ["JSONRPC"])]
    made = ClientFactory(dataclasses.replace(config, supported_protocol_bindings=bindings))
    made.register(BINDING, lambda card, url, _: _Transport(call, open_session, card, url))
    return made
