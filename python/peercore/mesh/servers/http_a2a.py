"""Proxies an A2A server at a URL, so that other members can call it without knowing its address or credentials.

`HttpA2aAgent` inherits the request parsing of `A2aAgent`, and forwards each request with the official A2A client.
That client is built from the server's *agent card*, the document that lists its interfaces and skills. `Servers`
creates this agent for an entry of type "a2a".
"""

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
_RESUME_S = 15.0  # how long a broken stream is retried without a new event
_MAX_RETRY_DELAY_S = 30.0
_RUNNING = (TaskState.TASK_STATE_SUBMITTED, TaskState.TASK_STATE_WORKING)
_STREAMING_CLIENT_METHODS = {"on_message_send_stream": "send_message", "on_subscribe_to_task": "subscribe"}


class _Client(httpx.AsyncClient):
    """The HTTP client for the SDK, with the retry and redirect rules of `http_rules`."""

    entry: Entry

    async def send(self, request: httpx.Request, **options: Any) -> httpx.Response:
        response: httpx.Response = await http_rules.send(httpx, partial(super().send, **options), request, self.entry)
        # Unauthorized (401) and Too Many Requests (429) mean that the call has not run, so another provider may get it.
        # Other statuses, including 403, are left to the SDK, whose HTTP errors count as calls that may have run.
        if response.status_code in (401, 429):
            await response.aclose()
            raise Refused(rpc.INTERNAL_ERROR, http_rules.describe(response.status_code))
        return response


class HttpA2aAgent(A2aAgent):
    """Passes each request on. Calls go to the origin of the entry's URL, whichever host the card names.

    `run`, `as_rpc_error`, `_card`, `_card_json` and `_handle` override methods of `A2aAgent`. The rest are helpers.
    """

    runs_user_code = False
    _http: _Client | None = None

    def __init__(self, name: str, entry: Entry, mask: Mask, node_name: Callable[[], str]) -> None:
        super().__init__(name, None, node_name)
        self._entry = entry
        self._mask = mask
        self._url = urlsplit(entry.url)
        self._cached_card: AgentCard | None = None

    async def run(self) -> None:
        """Keep the connection pool open until cancelled, and fetch the card with backoff until that succeeds."""
        try:
            self._http = _Client(**client_options(httpx, self._entry))
        # A bad proxy or CA file in the environment.
        except (ValueError, ImportError, OSError, httpx.InvalidURL) as error:
            self.set_failure(self._mask(str(error)))
            self.set_tools([])
            return
        async with self._http:
            self._http.entry = self._entry
            async for _ in Attempts(_PAUSE_S, _MAX_RETRY_DELAY_S):
                with suppress(Refused):
                    await self._card()
                self.set_tools([])  # marks the agent as started
                if not self.failure:
                    await asyncio.Event().wait()

    def as_rpc_error(self, error: BaseException, method: str) -> RpcError:
        """Convert an exception for the caller, and redact it, since the client's errors quote the URL."""
        is_transport_failure = isinstance(error, A2AClientError) or not isinstance(error, A2AError | RpcError)
        if is_transport_failure or isinstance(error, Refused):
            self._cached_card = None  # the server may come back with another card
        if is_transport_failure:
            error = Interrupted(f"the request to the agent {self.name!r} has failed: {error}")
        made = super().as_rpc_error(error, method)
        made.message = self._mask(made.message)
        made.data = self._mask(made.data)
        return made

    async def _card(self) -> AgentCard:
        """Fetch and cache the card, with its interfaces rewritten to the entry's origin. Raises Refused."""
        if self._http is None:
            raise Refused(rpc.INTERNAL_ERROR, f"the agent {self.name!r} cannot start: {self.failure}")
        url = self._url._replace(path=self._url.path.removesuffix(_CARD_PATH).rstrip("/") + _CARD_PATH)
        try:
            async with asyncio.timeout(self._entry.start_timeout or START_TIMEOUT_S):
                response = await self._http.get(url.geturl())
            if not response.is_success:
                detail = rpc.salvage(response.content).get("error")
                raise ValueError(http_rules.describe(response.status_code) + (f": {detail!s:.200}" if detail else ""))
            card = parse_agent_card(rpc.decode(response.content))
            for interface in card.supported_interfaces:
                named = urlsplit(interface.url)
                interface.url = url._replace(path=named.path, query=named.query or url.query).geturl()
        except Exception as error:  # the SDK raises many kinds for a malformed card
            self.set_failure(self._mask(f"its card cannot be read: {str(error) or type(error).__name__}"))
            raise Refused(rpc.INTERNAL_ERROR, f"the agent {self.name!r} cannot start: {self.failure}") from None
        self.set_failure("")
        self._cached_card = card
        return card

    def _card_json(self, original: AgentCard) -> Any:
        card = copy.deepcopy(original)
        for name in ("supported_interfaces", "security_schemes", "security_requirements"):
            card.ClearField(name)  # only this member uses the URL and its secrets
        return self._mask.card(super()._card_json(card))

    def _handle(self, handler_name: str, request: Any, context: Any) -> Any:
        """Forward a request to the server, by the client's method that matches the handler's.

        `handler_name` names a method of the SDK's server-side handler. The client's method lacks the prefix, so
        "on_get_task" becomes `get_task`. The exceptions are "on_message_send" and the two streaming methods.
        The result is an async iterator for the streaming methods, and an awaitable otherwise.
        """
        extensions = ",".join(sorted(context.requested_extensions))
        onward = ClientCallContext(service_parameters={HTTP_EXTENSION_HEADER: extensions} if extensions else None)
        if handler_name in _STREAMING_CLIENT_METHODS:
            return self._stream(_STREAMING_CLIENT_METHODS[handler_name], request, onward)
        return self._with_timeout(self._request(handler_name.removeprefix("on_"), request, onward))

    async def _request(self, name: str, request: Any, context: ClientCallContext) -> Any:
        client = await self._client(streaming=False)
        if name == "message_send":
            return [_payload(event) async for event in client.send_message(request, context=context)][-1]
        return await getattr(client, name)(request, context=context)

    async def _stream(self, name: str, request: Any, context: ClientCallContext) -> AsyncIterator[Any]:
        """Yield a task's events, and resubscribe if the stream ends before the task does.

        A new subscription begins with the task's full current state. There is no limit on resubscriptions while the
        server reports the task as running, since every event resets the `_RESUME_S` deadline. A failure before the
        first event is raised at once, because there is no task id to subscribe to yet.
        """
        server_can_stream = (self._cached_card or await self._card()).capabilities.streaming
        client = await self._client(streaming=True)
        task_id = ""
        is_running = True
        failed_at = None  # the time of the first failure since the last event
        events = getattr(client, name)(request, context=context)

        while True:
            try:
                async with aclosing(events):
                    while (event := await self._with_timeout(anext(events, None))) is not None:
                        failed_at = None
                        payload = _payload(event)
                        task_id = payload.id if isinstance(payload, Task) else payload.task_id
                        # An artifact has no status, and a plain message is a final response.
                        if not event.HasField("artifact_update"):
                            is_running = not event.HasField("message") and payload.status.state in _RUNNING
                        yield payload
                should_resubscribe = task_id and is_running and server_can_stream
                if not should_resubscribe:
                    return
                failure: Exception = Interrupted("the server's stream has ended before its task")
            except (A2AClientError, Refused) as error:
                if not (task_id and _is_transient(error)):
                    raise
                # The task has started, so a refusal must no longer claim that the call has not run.
                failure = rpc.after_running(error) if isinstance(error, Refused) else error

            failed_at = failed_at or clock.monotonic()
            if clock.monotonic() - failed_at > _RESUME_S:
                raise failure
            await asyncio.sleep(_PAUSE_S)
            events = _resubscribe(client, task_id, context)

    async def _client(self, *, streaming: bool) -> Any:
        bindings = ["JSONRPC", "HTTP+JSON"]
        config = ClientConfig(streaming=streaming, httpx_client=self._http, supported_protocol_bindings=bindings)
        return ClientFactory(config).create(self._cached_card or await self._card())

    async def _with_timeout(self, work: Awaitable[Any]) -> Any:
        if (seconds := self._entry.timeout) is None:
            return await work
        try:
            return await asyncio.wait_for(work, seconds)
        except TimeoutError:
            raise rpc.TimedOut(self.name, seconds) from None


async def _resubscribe(client: Any, task_id: str, context: ClientCallContext) -> AsyncIterator[Any]:
    """Yield a task's further events, or only its current state if the server rejects the subscription."""
    try:
        async with aclosing(client.subscribe(SubscribeToTaskRequest(id=task_id), context=context)) as events:
            async for event in events:
                yield event
    except UnsupportedOperationError:  # as for a task that has ended meanwhile
        task = await client.get_task(GetTaskRequest(id=task_id), context=context)
        yield StreamResponse(task=task)
        if task.status.state in _RUNNING:
            raise Interrupted("the stream was interrupted, and the server cannot resume it") from None


def _is_transient(error: Exception) -> bool:
    if isinstance(cause := error.__cause__, httpx.HTTPStatusError):
        return cause.response.status_code in http_rules.TRANSIENT_STATUSES
    return isinstance(error, Refused) or isinstance(cause, http_rules.connection_errors(httpx))


def _payload(event: Any) -> Any:
    return getattr(event, event.WhichOneof("payload"))
