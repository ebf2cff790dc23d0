"""`HttpPeerService`, the peer service that reaches agents through the connection pool.

Each agent becomes a peer of the pool at its first message, so it has its own connections and circuit breaker. The
peer's id is the agent's plus a suffix that is unique to the service. The application's own peers, and those of other
services on the same pool, therefore keep their URLs and headers.
"""

from __future__ import annotations

import asyncio
import itertools
import json
import math
from collections.abc import Awaitable, Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from contextvars import Context, ContextVar
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Unpack

from peercore.base import clock
from peercore.base.failures import unsent
from peercore.base.failures.unsent import Unsent
from peercore.base.options import check_text
from peercore.base.retry_after import parse_retry_after
from peercore.pool.options import PeerKeywords
from peercore.pool.refusals import PeerNotRegisteredError
lazy from peercore.pool.manager import PooledConnectionManager
lazy from peercore.pool.peer_defaults import read_defaults
lazy from peercore.pool.registration import append_path
lazy from peercore.pool.tls import client_tls

if TYPE_CHECKING:  # `dataclass` would resolve a lazy import that a field's annotation names
    from peercore.pool.config import PeerConnectionPool

SWEEP_INTERVAL_S = 120.0
"""An agent is removed from the pool once it has been unused for one whole interval."""

# The router tries another agent instead of retrying. The pool's 30 s would leave a restarted agent idle for too long.
_DEFAULT_PEER_OPTIONS: PeerKeywords = {"max_retries": 1, "recovery_timeout": 2.0}
_DEFAULT_REFUSAL_S = 0.5
_MIN_REFUSAL_S = 0.1
_MAX_REFUSAL_S = 60.0
_MAX_CAPACITY = 2**31
_OPTIONAL_TIMEOUTS = ("connect_timeout", "total_timeout")
_service_numbers = itertools.count(1)

type RequestOptions = dict[str, Any]
"""Those of ``read_response``, ``timeout`` and ``headers`` that `MessageRouter.call` was given."""


@dataclass(slots=True)
class PendingCall:
    """What passes between `MessageRouter.call` and `HttpPeerService.send_message`, through a wrapper of the latter.

    That method has a peer service's parameters, and returns only True.
    """

    agent_id: str | None  # None once the call has ended, because a task that the wrapper has begun may outlive it
    options: RequestOptions | None
    reply: Any = True


_pending_call: ContextVar[PendingCall | None] = ContextVar("peercore_pending_call", default=None)


@dataclass(slots=True)
class _PooledAgent:
    """An agent that the service has registered with the pool."""

    peer_id: str
    address: str = ""
    config: PeerConnectionPool | None = None  # the result of `register_peer`
    was_used: bool = True  # a request has begun since the last sweep


class HttpPeerService:
    """A peer service for `MessageRouter` that POSTs each message as JSON in UTF-8 through a connection pool.

    Only a 2xx response is a success, and redirects are not followed. Any other status raises the pool's `StatusError`
    or `ServerError`. The service behaves the same with and without ``compat``. Use it from one event loop at a time.

    The service registers agents with the pool under ids of its own, follows their changes of address, and removes
    those that it has not used for two to four minutes.

    You can override or wrap `send_message`, to log or sign messages for example. Pass ``registry_address`` on. If your
    method returns True, `MessageRouter.call` still returns the reply, and its keywords still apply.

    Parameters
    ----------
    pool
        The `PooledConnectionManager` to send through. The service does not close it.
    path
        A path to append to each agent's address. By default, requests go to exactly that address.
    busy_statuses
        The statuses with which an agent refuses a job that it has not started, such as ``[503]`` for uvicorn,
        llama.cpp, vLLM and Ollama. A 429 or 503 with ``Retry-After`` always means that. The router then gives the job
        to another agent, or lets it wait.
    **peer_options
        The keywords of ``pool.register_peer`` for every agent, such as ``total_timeout``, ``max_connections`` and
        ``headers``. Two defaults differ: ``max_retries`` is 1, and ``recovery_timeout`` is 2 s. A POST that may have
        arrived is never retried.

    Attributes
    ----------
    peers
        A dict from agent ids to configured addresses, which take precedence over the registry's. ``DIRECT`` and
        ``BROADCAST`` reach only these agents. It is empty at first.

    Raises
    ------
    TypeError, ValueError
        An argument has the wrong type, or an option is unknown or invalid.
    """

    def __init__(
        self,
        pool: PooledConnectionManager,
        path: str = "",
        *,
        busy_statuses: Iterable[int] = (),
        **peer_options: Unpack[PeerKeywords],
    ) -> None:
        if not hasattr(pool, "_post_json"):
            raise TypeError(f"pool must be a PooledConnectionManager, not {type(pool).__name__}")
        check_text(path=path)
        _check_peer_options(peer_options)
        self.peers: dict[str, str] = {}
        self._pool = pool
        self._path = path
        self._busy_statuses = _read_statuses(busy_statuses)
        self._peer_options: PeerKeywords = {**_DEFAULT_PEER_OPTIONS, **peer_options}
        self._id_suffix = f"@router-{next(_service_numbers)}"
        self._pooled: dict[str, _PooledAgent] = {}
        self._sweeping_loop: asyncio.AbstractEventLoop | None = None  # the loop on which the next sweep is scheduled

    def __repr__(self) -> str:
        return f"<{type(self).__name__} peers={len(self.peers)} pooled={len(self._pooled)}>"

    async def send_message(
        self, peer: str, message_type: str, payload: Any, registry_address: str | None = None
    ) -> bool:
        """POST `payload` to an agent, and return True after a 2xx. A failure raises the pool's exception.

        `message_type` is not sent, because the router takes it from the payload's ``msg_type``.
        """
        call = _pending_call.get()
        if call is not None and call.agent_id == peer:
            call.reply = await self._post(peer, payload, registry_address, call.options)
        else:
            with suppress(json.JSONDecodeError, UnicodeDecodeError):  # it has arrived, and nobody needs the reply
                await self._post(peer, payload, registry_address, None)
        return True

    def _post(
        self, agent_id: str, payload: Any, registry_address: object, options: RequestOptions | None
    ) -> Awaitable[Any]:
        """POST `payload` to an agent, and return the decoded body of its response, or the open response."""
        address = self.peers.get(agent_id) or registry_address
        agent = self._pooled.get(agent_id)
        # The pool forgets its peers when it is stopped, and may be used again afterwards.
        if agent is None or agent.address != address or self._pool._pools.get(agent.peer_id) is not agent.config:
            agent = self._register(agent_id, address)
        agent.was_used = True
        return self._pool._post_json(agent.peer_id, payload, options)

    def _limits(self) -> tuple[int, float]:
        """Return how many sends may run at one agent, with 0 for any number, and how long a job may wait for room."""
        from peercore.pool.config import PeerConnectionPool

        connections = self._peer_options.get("max_connections", self._pool.default_max_connections)
        timeout = self._peer_options.get("connect_timeout", PeerConnectionPool.connect_timeout)
        return int(min(max(connections, 0), _MAX_CAPACITY)), timeout if timeout and timeout > 0 else math.inf

    def _breaker_open_for(self, agent_id: str) -> float:
        """Return the seconds for which an agent's circuit breaker will reject every request."""
        agent = self._pooled.get(agent_id)
        breaker = agent and self._pool._circuit_breakers.get(agent.peer_id)
        if not breaker or breaker.state.value != "open":
            return 0.0
        open_for: float = breaker.recovery_timeout - max(clock.wall() - (breaker.last_failure_time or 0.0), 0.0)
        return max(open_for, 0.0)

    def _register(self, agent_id: str, address: object) -> _PooledAgent:
        """Make an agent a peer of the pool, or give it a new address. Requests in flight finish at the old one."""
        if not address or not isinstance(address, str):  # a registry can hold anything
            advice = "add its URL to the HttpPeerService's peers"
            if not returns_replies(self):
                advice += ", or let your send_message take registry_address and pass it on"
            text = f"agent {agent_id!r} has no address; {advice}"
            raise unsent.mark(PeerNotRegisteredError(text), Unsent.INVALID)
        agent = self._pooled.get(agent_id) or _PooledAgent(f"{agent_id}{self._id_suffix}")
        try:
            url = append_path(address, self._path)
            agent.config = self._pool.register_peer(agent.peer_id, url, **self._peer_options)
            self._pool._peer(agent.peer_id).busy_statuses = self._busy_statuses
        except Exception as error:
            unsent.mark(error, Unsent.INVALID)
            raise
        agent.address = address
        self._pooled[agent_id] = agent
        if self._sweeping_loop is not asyncio.get_running_loop():
            self._schedule_sweep()
        return agent

    def _schedule_sweep(self) -> None:
        self._sweeping_loop = asyncio.get_running_loop()
        self._sweeping_loop.call_later(SWEEP_INTERVAL_S, self._sweep, context=Context())  # not that of a call

    def _sweep(self) -> None:
        """Remove the agents at which no request has begun since the last sweep, and none is running."""
        for agent_id, agent in list(self._pooled.items()):
            if not agent.was_used and not self._is_busy(agent):
                del self._pooled[agent_id]
                self._pool.unregister_peer(agent.peer_id)
            agent.was_used = False
        if self._pooled:
            self._schedule_sweep()
        else:
            self._sweeping_loop = None

    def _is_busy(self, agent: _PooledAgent) -> bool:
        peer = self._pool._find_peer(agent.peer_id)
        return peer is not None and peer.is_in_use


def _check_peer_options(options: PeerKeywords) -> None:
    """Raise TypeError or ValueError now. The pool would raise at each send, which looks like an outage."""
    from peercore.pool.config import PeerConnectionPool

    for name, value in options.items():
        if name not in PeerKeywords.__annotations__:
            raise TypeError(f"HttpPeerService() got an unexpected keyword argument {name!r}")
        if value is None and name in _OPTIONAL_TIMEOUTS:
            continue
        if name in PeerConnectionPool.__dataclass_fields__ and not isinstance(value, (int, float)):
            raise TypeError(f"{name} must be a number, not {value!r}")
    read_defaults("", options, trust_env=False, ignore_invalid=False)
    client_tls(dict(options))


def request_options(read_response: bool, timeout: Any, headers: Any) -> RequestOptions:
    """Return the options for the pool. `timeout` is ``...`` if it was not given."""
    options: RequestOptions = {"read_response": bool(read_response)}
    if timeout is not ...:
        options["timeout"] = timeout
    if headers is not None:  # a failover reads them again, which an iterator would not allow
        options["headers"] = headers if isinstance(headers, (dict, Mapping, list)) else list(headers)
    return options


@contextmanager
def pending_call(agent_id: str, options: RequestOptions | None) -> Iterator[PendingCall]:
    """Let an `HttpPeerService.send_message` to this agent in the block use the options, and store its reply."""
    call = PendingCall(agent_id, options)
    token = _pending_call.set(call)
    try:
        yield call
    finally:
        call.agent_id = call.reply = None  # a copy of the context must not keep an open response from being dropped
        _pending_call.reset(token)


def refusal_delay(error: object) -> float | None:
    """Return the seconds for which an agent has said that it is busy, or None if `error` has no response."""
    headers = getattr(error, "headers", None)
    if headers is None:
        return None
    if (retry_after := headers.get("retry-after")) is None:
        return _DEFAULT_REFUSAL_S
    return min(max(parse_retry_after(retry_after, clock.wall()), _MIN_REFUSAL_S), _MAX_REFUSAL_S)


def _read_statuses(given: Iterable[int]) -> frozenset[int]:
    statuses = list(given) if isinstance(given, Iterable) else [None]
    if not all(isinstance(each, int) for each in statuses):
        raise TypeError(f"busy_statuses must be a list of HTTP statuses, such as [503], not {given!r}")
    if not all(400 <= each <= 599 for each in statuses):
        raise ValueError(f"busy_statuses must be from 400 to 599, got {given!r}")
    return frozenset(statuses)


def returns_replies(service: Any) -> bool:
    """Return whether `service` is an `HttpPeerService` whose ``send_message`` is not overridden.

    The router may then call `_post` instead, to get the reply.
    """
    return isinstance(service, HttpPeerService) and getattr(service.send_message, "__func__", None) is _SEND_MESSAGE


_SEND_MESSAGE = HttpPeerService.send_message
