"""`HttpPeerService`, the peer service that reaches agents through the connection pool.

Each agent becomes a peer of the pool at its first message, so it has its own connections and circuit breaker. The
peer's id is the agent's plus a suffix that is unique to the service. The application's own peers, and those of other
services on the same pool, therefore keep their URLs and headers.

The router knows nothing of the pool but through this module. `_core.post_job` sends a job. It reads `_pool`, `_path`
and `_pooled`, and calls `_register` unless the agent is a peer of the pool at its present address.
"""

from __future__ import annotations

import asyncio
import itertools
import json
import math
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from contextvars import Context, ContextVar
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, NamedTuple, Unpack

from peercore import _core
from peercore.base import clock
from peercore.base.failures import unsent
from peercore.base.failures.unsent import Unsent
from peercore.base.options import check_text
from peercore.base.retry_after import parse_retry_after
from peercore.pool.options import PeerKeywords
from peercore.pool.refusals import PeerNotRegisteredError
from peercore.routing.delivery import status_of
lazy from peercore.pool.manager import PooledConnectionManager
lazy from peercore.pool.peer_defaults import read_defaults
lazy from peercore.pool.tls import client_tls
lazy from peercore.routing.agent_slots import AgentSlots

if TYPE_CHECKING:  # `dataclass` would resolve a lazy import that a field's annotation names
    from peercore.pool.config import PeerConnectionPool

SWEEP_INTERVAL_S = 120.0
"""An agent is removed from the pool once it has been unused for one whole interval."""

# The router tries another agent instead of retrying. The pool's 30 s would leave a restarted agent idle for too long.
_DEFAULT_PEER_OPTIONS: PeerKeywords = {"max_retries": 1, "recovery_timeout": 2.0}
_DEFAULT_REFUSAL_S = 0.5
_MIN_REFUSAL_S = 0.1
_MAX_REFUSAL_S = 60.0
_PROBING_S = 0.25  # how long an agent counts as full while its breaker admits only a few probes
_TOO_MANY_REQUESTS = 429
_MAX_CAPACITY = 2**31
_OPTIONAL_TIMEOUTS = ("connect_timeout", "total_timeout")
_service_numbers = itertools.count(1)


class RequestOptions(NamedTuple):
    """The keywords of `MessageRouter.call` that concern the request."""

    path: str | None = None
    read_response: bool = True
    timeout: Any = ...
    headers: Any = None

    def are_defaults(self) -> bool:
        """Return whether the call has none of these keywords."""
        return self.path is None and self.read_response and self.timeout is ... and self.headers is None


class Failure(NamedTuple):
    """What a failed send shows of its agent. Each time is in seconds, and 0 if it does not apply."""

    busy_s: float = 0.0
    """The agent has refused the job because it is full."""
    throttled_s: float = 0.0
    """The agent has refused this job, and may take others."""
    paused_s: float = 0.0
    """Its responses have opened its breaker. So it is up, and the jobs may have been at fault."""
    blocked_s: float = 0.0
    """Failed connections or timeouts have opened its breaker."""
    was_stopped: bool = False
    """The pool was stopped during the send."""


@dataclass(slots=True)
class PendingCall:
    """What passes between `MessageRouter.call` and `HttpPeerService.send_message`, through a wrapper of the latter.

    That method has a peer service's parameters, and returns only True.
    """

    agent_id: str | None  # None once the call has ended, because a task that the wrapper has begun may outlive it
    options: RequestOptions
    reply: Any = True


_pending_call: ContextVar[PendingCall | None] = ContextVar("peercore_pending_call", default=None)


@dataclass(slots=True)
class _PooledAgent:
    """An agent that the service has registered with the pool."""

    peer_id: str
    address: str = ""
    config: PeerConnectionPool | None = None  # the result of `register_peer`
    slots: int | None = None  # what replaces the service's ``max_connections``
    was_used: bool = True  # a request has begun since the last sweep
    has_responded: bool = False  # to the last send that failed
    pool_stops: int = 0  # as of its registration


class HttpPeerService:
    """A peer service for `MessageRouter` that POSTs each message through a connection pool.

    A dict is sent as JSON in UTF-8, and bytes are sent as they are.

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
        A path to append to each agent's address. By default, requests go to exactly that address. A call's own
        ``path`` replaces it.
    busy_statuses
        The statuses with which an agent refuses a job that it has not started, such as ``[503]`` for uvicorn,
        llama.cpp, vLLM and Ollama. A 429 or 503 with ``Retry-After`` always means that. The router then gives the job
        to another agent, or lets it wait. After such a 429, the agent still gets other jobs, unless you list 429 here.
    slots
        A function from a registry's entry to that agent's ``max_connections``, or to None for the default. It runs when
        an entry is new or has changed. If it raises or returns less than 1, that is logged, and the default applies.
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
        slots: Callable[[Any], int | None] | None = None,
        **peer_options: Unpack[PeerKeywords],
    ) -> None:
        if not hasattr(pool, "_post_json"):
            raise TypeError(f"pool must be a PooledConnectionManager, not {type(pool).__name__}")
        check_text(path=path)
        if slots is not None and not callable(slots):
            raise TypeError(
                f"slots must be a function of a registry's entry, not {slots!r}; did you mean max_connections?"
            )
        _check_peer_options(peer_options)
        self.peers: dict[str, str] = {}
        self._pool = pool
        self._path = path
        self._busy_statuses = _read_statuses(busy_statuses)
        self._slots = None if slots is None else AgentSlots(slots)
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
            call.reply = await _core.post_job(self, peer, registry_address, payload, *call.options)
        else:
            with suppress(json.JSONDecodeError, UnicodeDecodeError):  # it has arrived, and nobody needs the reply
                await _core.post_job(self, peer, registry_address, payload, *RequestOptions())
        return True

    # -- for the router

    def _default_wait(self) -> float:
        """Return the seconds for which a job may wait for room."""
        from peercore.pool.config import PeerConnectionPool

        timeout = self._peer_options.get("connect_timeout", PeerConnectionPool.connect_timeout)
        return timeout if timeout and timeout > 0 else math.inf

    def _capacities(self, entries: list[Any]) -> list[int]:
        """Return how many sends may run at each of a registry's agents, with 0 for any number."""
        connections = self._peer_options.get("max_connections", self._pool.default_max_connections)
        default = int(min(max(connections, 0), _MAX_CAPACITY))
        if self._slots is None:
            return [default] * len(entries)
        capacities = []
        for entry in entries:
            slots = self._slots.of_entry(entry)
            if (agent := self._pooled.get(entry.entity_id)) is not None and agent.slots != slots:
                agent.config = None  # its next job registers it again
            capacities.append(default if slots is None else min(slots, _MAX_CAPACITY))
        return capacities

    def _judge(self, agent_id: str, error: Exception, reason: Unsent | None) -> Failure:
        """Return what a send's error shows. `reason` is why the agent certainly did not take the job, if it is."""
        agent = self._pooled.get(agent_id)
        has_reached_network = reason is not Unsent.BREAKER_OPEN and not isinstance(error, (TypeError, ValueError))
        if agent is not None and has_reached_network:
            agent.has_responded = status_of(error) is not None
        open_s = self._breaker_open_for(agent_id)
        is_up = agent is not None and agent.has_responded
        was_stopped = agent is not None and agent.pool_stops != self._pool._stops
        failure = Failure(
            paused_s=open_s if is_up else 0.0,
            blocked_s=0.0 if is_up else open_s,
            was_stopped=was_stopped and isinstance(error, PeerNotRegisteredError),
        )
        if reason is Unsent.BREAKER_OPEN and not failure.blocked_s:
            return failure._replace(busy_s=open_s or _PROBING_S)
        if reason is not Unsent.REFUSED:
            return failure
        # A 429 usually concerns one client's quota, and a 503 the whole server.
        if status_of(error) == _TOO_MANY_REQUESTS and _TOO_MANY_REQUESTS not in self._busy_statuses:
            return failure._replace(throttled_s=_refusal_delay(error))
        return failure._replace(busy_s=_refusal_delay(error))

    # -- the pool's peers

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
            if not _core.returns_replies(self):
                advice += ", or let your send_message take registry_address and pass it on"
            text = f"agent {agent_id!r} has no address; {advice}"
            raise unsent.mark(PeerNotRegisteredError(text), Unsent.INVALID)
        agent = self._pooled.get(agent_id) or _PooledAgent(f"{agent_id}{self._id_suffix}")
        slots = None if self._slots is None else self._slots.of_agent(agent_id)
        options = self._peer_options.copy()
        if slots is not None:
            options["max_connections"] = min(slots, _MAX_CAPACITY)
        try:
            agent.config = self._pool.register_peer(agent.peer_id, address.partition("#")[0], **options)
            self._pool._peer(agent.peer_id).busy_statuses = self._busy_statuses
        except Exception as error:
            unsent.mark(error, Unsent.INVALID)
            raise
        agent.address = address
        agent.slots = slots
        agent.pool_stops = self._pool._stops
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
        if self._slots is not None:
            self._slots.sweep()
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


def count_stops(service: Any) -> int:
    """Return how often the pool of an `HttpPeerService` has been stopped, or 0 for another service."""
    return service._pool._stops if isinstance(service, HttpPeerService) else 0


@contextmanager
def pending_call(agent_id: str, options: RequestOptions) -> Iterator[PendingCall]:
    """Let an `HttpPeerService.send_message` to this agent in the block use the options, and store its reply."""
    call = PendingCall(agent_id, options)
    token = _pending_call.set(call)
    try:
        yield call
    finally:
        call.agent_id = call.reply = None  # a copy of the context must not keep an open response from being dropped
        _pending_call.reset(token)


def _refusal_delay(error: Exception) -> float:
    """Return the seconds for which an agent has said that it is busy, or 0 if `error` has no response."""
    headers = getattr(error, "headers", None)
    if headers is None:
        return 0.0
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


# The router posts its jobs without `send_message`, unless that is overridden.
_core._bind_http_service(HttpPeerService.send_message)
