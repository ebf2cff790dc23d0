"""An A2A agent that is reached over HTTP, through the official client."""

from __future__ import annotations

import asyncio
import copy
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import aclosing, suppress
from functools import partial
from typing import Any
from urllib.parse import urlsplit

from peercore.agents import rpc
from peercore.agents.a2a_sdk import A2aAgent
from peercore.agents.masking import Mask
from peercore.agents.rpc import Interrupted, Refused, RpcError
from peercore.agents.stdio import START_TIMEOUT_S
from peercore.base import clock
from peercore.base.attempts import Attempts
from peercore.base.extras import needs_extra
from peercore.base.waiting import wait_for
from peercore.mesh.servers import http_rules
from peercore.mesh.servers.config import Entry
from peercore.mesh.servers.http_transport import client_options

with needs_extra("a2a", "A2A"):
    import httpx
    from a2a.client import ClientCallContext, ClientConfig, ClientFactory
    from a2a.client.card_resolver import parse_agent_card
    from a2a.client.errors import A2AClientError
    from a2a.extensions.common import HTTP_EXTENSION_HEADER
    from a2a.types import AgentCard, GetTaskRequest, StreamResponse, SubscribeToTaskRequest, Task, TaskState
    from a2a.utils.errors import A2AError, UnsupportedOperationError

_CARD_PATH = "/.well-known/agent-card.json"
_PAUSE_S = 1.0
_RESUME_S = 15.0
_MAX_RETRY_DELAY_S = 30.0
_RUNNING = (TaskState.TASK_STATE_SUBMITTED, TaskState.TASK_STATE_WORKING)
_STREAMS = {"on_message_send_stream": "send_message", "on_subscribe_to_task": "subscribe"}


class _Client(httpx.AsyncClient):
    """Puts the `http_rules` below the official client."""

    entry: Entry

    async def send(self, request: httpx.Request, **options: Any) -> httpx.Response:
        response: httpx.Response = await http_rules.send(httpx, partial(super().send, **options), request, self.entry)
        if response.status_code in (401, 429):
            await response.aclose()
            raise Refused(rpc.INTERNAL_ERROR, http_rules.describe(response.status_code))
        return response


class HttpA2aAgent(A2aAgent):
    """Passes each request on. Calls go to the origin of the entry's URL, whichever host the card names."""

    runs_user_code = False
    _http: _Client | None = None

    def __init__(self, name: str, entry: Entry, mask: Mask, node_name: Callable[[], str]) -> None:
        super().__init__(name, None, node_name)
        self._entry = entry
        self._mask = mask
        self._url = urlsplit(entry.url)
        self._known: AgentCard | None = None

    async def run(self) -> None:
        """Hold the pool of connections, and ask for the card until it comes."""
        try:
            self._http = _Client(**client_options(httpx, self._entry))
        except (ValueError, ImportError, OSError, httpx.InvalidURL) as error:  # of the environment's proxy or CA file
            self.set_failure(self._mask(str(error)))
            self.set_tools([])
            return
        async with self._http:
            self._http.entry = self._entry
            async for _ in Attempts(_PAUSE_S, _MAX_RETRY_DELAY_S):
                with suppress(Refused):
                    await self._card()
                self.set_tools([])
                if not self.failure:
                    await asyncio.Event().wait()

    def as_rpc_error(self, error: BaseException, method: str) -> RpcError:
        """Mask the error, since those of the client quote the URL."""
        if isinstance(error, A2AClientError | Refused) or not isinstance(error, A2AError | RpcError):
            self._known = None  # the server may come back with another card
        if isinstance(error, A2AClientError) or not isinstance(error, A2AError | RpcError):
            error = Interrupted(f"the request to the agent {self.name!r} has failed: {error}")
        made = super().as_rpc_error(error, method)
        made.message, made.data = self._mask(made.message), self._mask(made.data)
        return made

    async def _card(self) -> AgentCard:
        if self._http is None:
            raise Refused(rpc.INTERNAL_ERROR, f"the agent {self.name!r} cannot start: {self.failure}")
        url = self._url._replace(path=self._url.path.removesuffix(_CARD_PATH).rstrip("/") + _CARD_PATH)
        try:
            response = await wait_for(self._http.get(url.geturl()), self._entry.start_timeout or START_TIMEOUT_S)
            if not response.is_success:
                said = rpc.salvage(response.content).get("error")
                raise ValueError(http_rules.describe(response.status_code) + (f": {said!s:.200}" if said else ""))
            card = parse_agent_card(rpc.decode(response.content))
            for interface in card.supported_interfaces:
                named = urlsplit(interface.url)
                interface.url = url._replace(path=named.path, query=named.query or url.query).geturl()
        except Exception as error:  # the SDK raises many kinds for a malformed card
            self.set_failure(self._mask(f"its card cannot be read: {str(error) or type(error).__name__}"))
            raise Refused(rpc.INTERNAL_ERROR, f"the agent {self.name!r} cannot start: {self.failure}") from None
        self.set_failure("")
        self._known = card
        return card

    def _card_json(self, original: AgentCard) -> Any:
        card = copy.deepcopy(original)
        for name in ("supported_interfaces", "security_schemes", "security_requirements"):
            card.ClearField(name)  # only this member uses the URL and its secrets
        return self._mask.card(super()._card_json(card))

    def _handle(self, handler_name: str, request: Any, context: Any) -> Any:
        extensions = ",".join(sorted(context.requested_extensions))
        onward = ClientCallContext(service_parameters={HTTP_EXTENSION_HEADER: extensions} if extensions else None)
        if handler_name in _STREAMS:
            return self._stream(_STREAMS[handler_name], request, onward)
        return self._in_time(self._request(handler_name.removeprefix("on_"), request, onward))

    async def _request(self, name: str, request: Any, context: ClientCallContext) -> Any:
        client = await self._client(streaming=False)
        if name == "message_send":
            return [_payload(event) async for event in client.send_message(request, context=context)][-1]
        return await getattr(client, name)(request, context=context)

    async def _stream(self, name: str, request: Any, context: ClientCallContext) -> AsyncIterator[Any]:
        """Yield the events. If they end before the task, follow it anew, which begins with all that it has by then."""
        streams = (self._known or await self._card()).capabilities.streaming
        client = await self._client(streaming=True)
        task_id = ""
        is_running = True
        failed_at = None
        events = getattr(client, name)(request, context=context)
        while True:
            try:
                async with aclosing(events):
                    while (event := await self._in_time(anext(events, None))) is not None:
                        failed_at, payload = None, _payload(event)
                        task_id = payload.id if isinstance(payload, Task) else payload.task_id
                        if not event.HasField("artifact_update"):
                            is_running = not event.HasField("message") and payload.status.state in _RUNNING
                        yield payload
                if not (task_id and is_running and streams):
                    return
                failure: Exception = Interrupted("the server's stream has ended before its task")
            except (A2AClientError, Refused) as error:
                if not (task_id and _is_passing(error)):
                    raise
                failure = rpc.after_running(error) if isinstance(error, Refused) else error
            if clock.monotonic() - (failed_at := failed_at or clock.monotonic()) > _RESUME_S:
                raise failure
            await asyncio.sleep(_PAUSE_S)
            events = _rest_of(client, task_id, context)

    async def _client(self, *, streaming: bool) -> Any:
        bindings = ["JSONRPC", "HTTP+JSON"]
        config = ClientConfig(streaming=streaming, httpx_client=self._http, supported_protocol_bindings=bindings)
        return ClientFactory(config).create(self._known or await self._card())

    async def _in_time(self, work: Awaitable[Any]) -> Any:
        if (seconds := self._entry.timeout) is None:
            return await work
        try:
            return await wait_for(work, seconds)
        except asyncio.TimeoutError:
            raise rpc.TimedOut(self.name, seconds) from None


async def _rest_of(client: Any, task_id: str, context: ClientCallContext) -> AsyncIterator[Any]:
    try:
        async with aclosing(client.subscribe(SubscribeToTaskRequest(id=task_id), context=context)) as events:
            async for event in events:
                yield event
    except UnsupportedOperationError:  # as for a task that has ended meanwhile
        task = await client.get_task(GetTaskRequest(id=task_id), context=context)
        yield StreamResponse(task=task)
        if task.status.state in _RUNNING:
            raise Interrupted("the stream was cut, and the server cannot go on with it") from None


def _is_passing(error: Exception) -> bool:
    if isinstance(cause := error.__cause__, httpx.HTTPStatusError):
        return cause.response.status_code in http_rules.PASSING
    return isinstance(error, Refused) or isinstance(cause, http_rules.cuts(httpx))


def _payload(event: Any) -> Any:
    return getattr(event, event.WhichOneof("payload"))
