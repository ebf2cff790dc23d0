"""`PooledConnectionManager`, the public HTTP pool. It keeps the registered peers and starts their requests.

Applications read and change v1.2's private dicts, so `register_peer` fills `_pools` (the settings), `_circuit_breakers`
and `_metrics`. The `Peer`, which owns the connections, is usually created on first use.

The C++ base class runs the fast path for the peers in its `_natives` dict, which `_publish` fills. It calls
`_find_native`, `_finish_in_task`, `_full_response`, `_open_response` and the `_continue` methods by name. A request
leaves the fast path because of its own arguments or its outcome. It then goes through `read_call` and `perform`.
"""

from __future__ import annotations

import asyncio
import threading
import weakref
from collections.abc import AsyncIterator, Awaitable, Coroutine, Iterator, Mapping
from contextlib import asynccontextmanager
from dataclasses import fields
from functools import cached_property
from typing import Any, Unpack

from peercore import _core
from peercore.base import life_cycle, loop_io
from peercore.base.eager_task import start_eagerly
from peercore.base.failures import unsent
from peercore.base.failures.unsent import Unsent
from peercore.base.fork import reset_after_fork
from peercore.base.monitored import monitored
from peercore.base.native import native
from peercore.base.task_group import TaskGroup
from peercore.compat import V1_2
from peercore.pool.attempts import FirstAttempt, perform_maybe_traced
from peercore.pool.body import json_body
from peercore.pool.breaker import CircuitBreaker, apply_settings, breaker_for, states_of
from peercore.pool.call import Call, CallKind, header_pairs, read_call, read_json_post, with_missing_headers
from peercore.pool.config import CircuitState, ConnectionMetrics, PeerConnectionPool
from peercore.pool.connection import PeerConnection
from peercore.pool.options import DEFAULT_MAX_ANSWER_BYTES, HttpPoolOptions, PeerKeywords
from peercore.pool.peer import Peer
from peercore.pool.peer_defaults import NO_DEFAULTS, PeerDefaults, read_defaults
from peercore.pool.pool_metrics import breaker_figures, http_metrics
from peercore.pool.refusals import ConnectionPoolError, PeerNotRegisteredError
from peercore.pool.response import FullResponse, PooledResponse, RequestInfo, full_response
from peercore.pool.single_post import PostResponse, perform_single_post, read_single_post
from peercore.pool.tls import client_tls

_CONFIG = frozenset(field.name for field in fields(PeerConnectionPool) if field.name not in ("peer_id", "base_url"))
_COMPARABLE = _CONFIG | {"proxy", "read_timeout"}  # the keywords whose values say all about their effect
_TLS = ("verify", "ca_file", "client_cert", "client_key", "spki_pins")


class _Default(int):
    """A parameter's default that can be told from the same number given by a caller."""


_MAX_KEEPALIVE = _Default(PeerConnectionPool.max_keepalive)

type _Begun = tuple[_core.HttpExchange, _core.Admission, Any]
"""The first three fields of a `FirstAttempt`."""


class SessionsView(Mapping[str, Peer]):
    """v1.2's `_sessions`: the peers that have connections now, by id."""

    def __init__(self, peers: dict[str, Peer]) -> None:
        self._peers = peers

    def __getitem__(self, peer_id: str) -> Peer:
        peer = self._peers[peer_id]
        if not peer.connections:
            raise KeyError(peer_id)
        return peer

    def __iter__(self) -> Iterator[str]:
        return iter([peer_id for peer_id, peer in dict(self._peers).items() if peer.connections])

    def __len__(self) -> int:
        return sum(1 for peer in list(self._peers.values()) if peer.connections)

    def __repr__(self) -> str:
        return f"SessionsView({list(self)!r})"


@monitored
class PooledConnectionManager(_core.HttpPool):
    """Sends HTTP/1.1 requests to registered peers, and keeps the connections open for reuse.

    The pool retries failed requests, and has a `CircuitBreaker` for each peer. It works without `start`. Several event
    loops may use it, and each connection belongs to the loop that opened it. docs/services/connection_pool.md shows how
    to use it.

    Parameters
    ----------
    default_max_connections, default_max_keepalive, default_keepalive_timeout
        The settings for peers that are registered without their own. `PeerConnectionPool` explains them.
    raise_for_status
        With True, every status of 400 or more raises an exception. With False, no 4xx does. By default, a 4xx
        raises `StatusError` in every call but `request_full`, and a 429 with ``Retry-After`` is retried first. A single
        request can also set this option.
    retry_timeouts
        Retry a request after a timeout. The default is True.
    retry_non_idempotent
        Retry POST and PATCH requests even if the peer may have acted on them. The default is False.
    retry_jitter
        The fraction, from 0 to 1, by which retry delays vary at random. The default is 0.2.
    breaker_per_attempt
        Let the circuit breaker count each attempt instead of each request. The default is False.
    ignore_unknown_options
        Let `register_peer` ignore unknown keywords instead of raising `TypeError`. The default is False.
    max_answer_bytes
        The size limit for a response that is read as a whole. It applies both before and after decoding.
    trust_env
        Use the proxy in ``HTTP_PROXY`` or ``HTTPS_PROXY`` for each peer that has no ``proxy`` of its own, unless
        ``NO_PROXY`` names its host. The environment variables are read when the peer is registered.
    compat
        ``"v1.2"`` selects v1.2's behaviour for the options that are left at None.

    Raises
    ------
    ValueError
        An option is out of range.

    Examples
    --------
    This program calls a server that listens on port 8001 and responds with JSON.

    .. code-block:: python

        import asyncio

        from peercore.services.connection_pool import PooledConnectionManager

        async def main() -> None:
            async with PooledConnectionManager() as pool:
                pool.register_peer("bob", "http://127.0.0.1:8001", total_timeout=10)
                print(await pool.get("bob", "/health"))  # {'ok': True}

        asyncio.run(main())
    """

    def __init__(
        self,
        default_max_connections: int = 10,
        default_max_keepalive: int = _MAX_KEEPALIVE,
        default_keepalive_timeout: int = 30,
        *,
        raise_for_status: bool | None = None,
        retry_timeouts: bool | None = None,
        retry_non_idempotent: bool | None = None,
        retry_jitter: float | None = None,
        breaker_per_attempt: bool | None = None,
        ignore_unknown_options: bool | None = None,
        max_answer_bytes: int = DEFAULT_MAX_ANSWER_BYTES,
        trust_env: bool = False,
        compat: str | None = None,
    ) -> None:
        self.default_max_connections = default_max_connections
        # `max_keepalive` applies only if the user has set it, either for the pool or for a peer.
        self._keepalive_given = default_max_keepalive is not _MAX_KEEPALIVE
        self._keepalive_given_for: set[str] = set()  # peer ids
        self.default_max_keepalive = default_max_keepalive if self._keepalive_given else int(_MAX_KEEPALIVE)
        self.default_keepalive_timeout = default_keepalive_timeout
        self._options = HttpPoolOptions(
            raise_for_status=raise_for_status,
            retry_timeouts=retry_timeouts,
            retry_non_idempotent=retry_non_idempotent,
            retry_jitter=retry_jitter,
            breaker_per_attempt=breaker_per_attempt,
            ignore_unknown_options=ignore_unknown_options,
            max_answer_bytes=max_answer_bytes,
            trust_env=trust_env,
            compat=compat,
        ).resolved()
        self._peers: dict[str, Peer] = {}  # the registered peers whose `Peer` has been created
        self._sessions = SessionsView(self._peers)
        self._pools: dict[str, PeerConnectionPool] = {}
        self._trailing_slashes: dict[str, str] = {}  # by peer id, what `base_url` lacks of the registered URL
        self._circuit_breakers: dict[str, CircuitBreaker] = {}
        self._metrics: dict[str, ConnectionMetrics] = {}
        self._retry_counts: dict[str, int] = {}
        self._cleanup_task: asyncio.Task[None] | None = None
        self._finishing = TaskGroup()
        self._stops = 0  # lets a router's waiting calls notice `stop`
        self._peers_lock = threading.RLock()  # any thread, even a monitor's, may create a `Peer`
        reset_after_fork(self, _renew_lock)
        weakref.finalize(self, _close_all, self._peers).atexit = False

    @cached_property
    def _lock(self) -> asyncio.Lock:
        """v1.2's lock. Kept for callers that take it; nothing here needs one."""
        return asyncio.Lock()

    # -- lifetime

    async def start(self) -> None:
        """Prepare the pool for use. The call is optional, because the pool opens connections when it needs them."""
        loop_io.sweep()

    async def stop(self) -> None:
        """Close every connection, and forget all peers. Requests that are in flight fail.

        The peers' statistics are dropped too, unless the pool has ``compat="v1.2"``. You can use the pool again
        afterwards.
        """
        with self._peers_lock:
            self._stops += 1
            self._pools.clear()
            self._trailing_slashes.clear()
            self._keepalive_given_for.clear()
            self._circuit_breakers.clear()
            if not self._options.v1_2:
                self._metrics.clear()
            sessions = [each for peer in self._peers.values() for each in peer.sessions.take_own()]
            for peer_id in list(self._peers):
                self._close_peer(peer_id)
        for session in sessions:
            await session.aclose()
        loop_io.sweep()
        await asyncio.sleep(0)  # lets the failed requests run

    __aenter__ = life_cycle.enter
    __aexit__ = life_cycle.leave

    # -- peers

    def register_peer(self, peer_id: str, base_url: str, **kwargs: Unpack[PeerKeywords]) -> PeerConnectionPool:
        """Register a peer, or give a registered peer new settings. The call needs no running event loop.

        Settings that you omit return to their defaults, apart from ``spki_pins``, ``proxy``, and the ``unix_socket`` of
        an unchanged URL. Pass None to remove one of these.

        A peer that is registered again keeps its statistics. It also keeps the state of its circuit breaker, unless the
        URL changes. With ``compat="v1.2"``, it keeps neither.

        The peer keeps its connections, unless its URL, ``proxy``, ``unix_socket``, ``max_connections``,
        ``max_keepalive``, ``keepalive_timeout``, an option for HTTPS or a certificate file has changed. Busy
        connections then finish their requests, and count toward ``max_connections`` until they close. An attempt that
        has begun, or that waits for a connection, keeps the address, the default headers, the proxy and the options for
        HTTPS that it began with. A retry uses the new ones.

        Parameters
        ----------
        base_url
            A URL that begins with ``http://`` or ``https://``. It may end in a path prefix. An invalid URL is reported
            by the first request.
        **kwargs
            Any field of `PeerConnectionPool`, and the options for HTTPS. ``verify`` says whether to check the peer's
            certificate. ``ca_file``, ``client_cert`` and ``client_key`` are paths of PEM files. ``spki_pins`` lists the
            SHA-256 digests of accepted public keys, as bytes or in hex.

            ``headers`` sets default headers. A call's own header of the same name wins, and a redirect to another
            origin drops them.

            ``read_timeout`` is the number of seconds for which the peer may be silent. If it is set, ``total_timeout``
            does not cover a streamed body.

            ``proxy`` is the URL of an HTTP proxy for all of the peer's requests, and may contain a user and a password.
            A proxy whose own URL is ``https://`` needs aiohttp, and cannot be combined with ``spki_pins``.

            ``unix_socket`` is the path of a Unix socket to connect to. The URL then only names the host and the path of
            the requests. Such a peer cannot have a proxy.

        Returns
        -------
        PeerConnectionPool
            The peer's settings. You may change its timeouts and its ``max_retries`` in place.

        Raises
        ------
        TypeError, ValueError
            A keyword is unknown, or ``headers``, ``read_timeout``, ``proxy`` or ``unix_socket`` is invalid. A pool with
            `ignore_unknown_options` ignores such a keyword. With `trust_env`, an invalid proxy in the environment
            raises ValueError too.
        """
        defaults = (self.default_max_connections, self.default_max_keepalive, self.default_keepalive_timeout)
        arguments = (base_url, kwargs, defaults)
        peer = self._peers.get(peer_id)
        if peer is not None and peer.is_as_registered(arguments) and self._pools.get(peer_id) is peer.config:
            return peer.config
        tls: dict[str, Any] = {}
        has_peer_defaults = trust_env = self._options.trust_env
        config = PeerConnectionPool(peer_id, base_url.rstrip("/"), *defaults)
        for name, value in kwargs.items():
            if name in _CONFIG:
                if name != "half_open_max_calls" or not self._options.v1_2:  # v1.2 ignores that one
                    setattr(config, name, value)
            elif name in _TLS:
                tls[name] = value
            elif name in PeerDefaults._fields:
                has_peer_defaults = True
            elif not self._options.ignore_unknown_options:
                raise TypeError(f"register_peer() got an unexpected keyword argument {name!r}")
        if tls:
            tls = client_tls(tls)
        peer_defaults = NO_DEFAULTS
        if has_peer_defaults:
            ignore_invalid = bool(self._options.ignore_unknown_options)
            peer_defaults = read_defaults(base_url, kwargs, trust_env=trust_env, ignore_invalid=ignore_invalid)
        with self._peers_lock:
            before = self._pools.get(peer_id)
            peer = self._peers.get(peer_id)
            breaker = self._circuit_breakers.get(peer_id) if peer is None else peer.breaker
            if before is None or breaker is None or self._options.compat == V1_2:
                breaker = breaker_for(config, self._options.compat)
                metrics = ConnectionMetrics()
                self._circuit_breakers[peer_id] = breaker
                self._metrics[peer_id] = metrics
                if peer is not None:
                    peer.breaker = breaker
                    peer.metrics = metrics
            else:
                apply_settings(breaker, config)
                if config.base_url != (peer or before).base_url:  # what failed was the old address
                    breaker.state = CircuitState.CLOSED
                    breaker.failure_count = 0
            self._pools[peer_id] = config
            if base_url != config.base_url:
                self._trailing_slashes[peer_id] = base_url[len(config.base_url) :]
            elif before is not None:
                self._trailing_slashes.pop(peer_id, None)
            if keepalive_given := self._keepalive_given or "max_keepalive" in kwargs:
                self._keepalive_given_for.add(peer_id)
            elif before is not None:
                self._keepalive_given_for.discard(peer_id)
            if peer is not None:
                tls, peer_defaults = peer.with_protections(config.base_url, kwargs, tls, peer_defaults)
                peer.reconfigure(config, tls, keepalive_given, peer_defaults, self._trailing_slashes.get(peer_id, ""))
                # An identical registration can be skipped next time, unless it reads mutable objects, files or the
                # environment. With compat="v1.2" it is never skipped, because it resets the breaker and the metrics.
                can_skip = kwargs.keys() <= _COMPARABLE and not trust_env and not self._options.v1_2
                peer.note_registration(arguments if can_skip else None)
                self._publish(peer)
            elif tls or has_peer_defaults:  # only a Peer stores these, and TLS files may be gone by the first request
                self._make_peer(peer_id, config, tls, peer_defaults)
        return config

    def _find_peer(self, peer_id: str) -> Peer | None:
        """Return a registered peer or None. The `Peer` is created lazily, as it costs five times a registration."""
        if (peer := self._peers.get(peer_id)) is not None:
            return peer
        with self._peers_lock:
            if (peer := self._peers.get(peer_id)) is None and (config := self._pools.get(peer_id)) is not None:
                peer = self._make_peer(peer_id, config, {}, NO_DEFAULTS)
            return peer

    def _make_peer(self, peer_id: str, config: PeerConnectionPool, tls: dict[str, Any], defaults: PeerDefaults) -> Peer:
        # Callers may have emptied v1.2's two tables, which does not unregister a peer.
        breaker = self._circuit_breakers.get(peer_id) or breaker_for(config, self._options.compat)
        metrics = self._metrics.get(peer_id) or ConnectionMetrics()
        keepalive_given = peer_id in self._keepalive_given_for
        slashes = self._trailing_slashes.get(peer_id, "")
        peer = Peer(peer_id, config, breaker, metrics, self._options, tls, keepalive_given, defaults, slashes)
        self._peers[peer_id] = peer
        self._publish(peer)
        return peer

    def _find_native(self, peer_id: str) -> _core.PublishedPeer | None:
        """Create a peer that `_natives` lacks, and return its entry. The C++ fast path calls this."""
        self._find_peer(peer_id)
        return self._natives.get(peer_id)

    def _publish(self, peer: Peer) -> None:
        """Let the native methods find the peer, unless the native client cannot send any request to it."""
        registration = peer.registration
        if registration.native is None or registration.needs_aiohttp:
            self._natives.pop(peer.peer_id, None)
            return
        self._natives[peer.peer_id] = _core.PublishedPeer(
            native=registration.native,
            peer=peer,
            registration=registration,
            config=peer.config,
            breaker=peer.breaker,
            metrics=peer.metrics,
            base_target=registration.base_target,
            has_query=registration.has_query,
            may_have_no_attempt=self._options.v1_2,
        )

    def unregister_peer(self, peer_id: str) -> None:
        """Forget a peer and close its connections. An unknown id is ignored.

        Requests that are in flight fail with `PeerNotRegisteredError`. The call needs no running event loop.
        """
        with self._peers_lock:
            self._pools.pop(peer_id, None)
            self._trailing_slashes.pop(peer_id, None)
            self._keepalive_given_for.discard(peer_id)
            self._circuit_breakers.pop(peer_id, None)
            self._metrics.pop(peer_id, None)
            if peer_id in self._peers:
                self._close_peer(peer_id)

    def _close_peer(self, peer_id: str) -> None:
        self._natives.pop(peer_id, None)
        if (peer := self._peers.pop(peer_id, None)) is not None:
            peer.close()

    # -- requests

    @native("http_pool.request")
    async def request(self, peer_id: str, method: str, path: str, read_response: bool = True, **kwargs: Any) -> Any:
        """Send a request to a registered peer, and return the response's body.

        Parameters
        ----------
        path
            The path that is appended to the peer's URL. A missing leading slash is added.
        read_response
            With False, the call returns an open `PooledResponse`, which you must read or release.
        **kwargs
            The keywords of ``aiohttp.ClientSession.request``, with the same defaults. ``data`` may also be an iterable
            of bytes, and ``ssl`` may also be the path of a CA file. ``proxy``, ``compress``, ``middlewares`` and other
            rare keywords need aiohttp to be installed.

            The pool adds two keywords. ``deadline`` limits all attempts together to that many seconds. ``retry=True``
            allows retries whatever the method is.

        Returns
        -------
        object
            The parsed body if the content type is JSON, or None if such a body is empty. Any other body is returned as
            text.

        Raises
        ------
        PeerNotRegisteredError
            The peer is not registered, or was unregistered during the request.
        CircuitBreakerOpenError
            The peer's circuit breaker refuses the request.
        TypeError, ValueError
            An argument is invalid. Nothing was sent.
        aiohttp.ClientError
            The last attempt failed. For a status of 500 or more, the error is a `ServerError`. For a 4xx it is a
            `StatusError`, and for a 429 with ``Retry-After`` its subclass `TooManyRequests`. All have the ``body``.
            A redirect that has turned a POST into the GET of something else than its result is a `StatusError` too. A
            redirect from https to http is an `InsecureRedirect`.
        asyncio.TimeoutError
            The last attempt exceeded ``total_timeout`` or ``read_timeout``, or the ``deadline`` has passed.
        json.JSONDecodeError, UnicodeDecodeError
            The body does not match its content type.
        """
        peer = self._peer(peer_id)
        call = self._read(peer, method, path, read_response, kwargs)
        return await self._perform(peer, call)

    @native("http_pool.get")
    async def get(self, peer_id: str, path: str, **kwargs: Any) -> Any:
        """Send a GET request. The arguments, the result and the errors are those of `request`."""
        return await self.request(peer_id, "GET", path, **kwargs)

    @native("http_pool.post")
    async def post(self, peer_id: str, path: str, **kwargs: Any) -> Any:
        """Send a POST request. The arguments, the result and the errors are those of `request`."""
        return await self.request(peer_id, "POST", path, **kwargs)

    @native("http_pool.submit")
    def submit(self, peer_id: str, method: str, path: str, **kwargs: Any) -> asyncio.Future[Any]:
        """Start a request at once, and return a future for the result or the error of `request`.

        For many concurrent requests, this is cheaper than a task for each. Cancelling the future abandons the request.
        The call needs a running event loop.
        """
        loop = asyncio.get_running_loop()
        return start_eagerly(self.request(peer_id, method, path, **kwargs), loop)

    def _finish_in_task(self, rest: Coroutine[Any, Any, Any], outcome: asyncio.Future[Any]) -> asyncio.Task[Any]:
        """Finish a request of `submit` in a task, and copy the task's result to the future `outcome`."""
        task = self._finishing.spawn(rest)

        def forward(task: asyncio.Task[Any]) -> None:
            error = None if task.cancelled() else task.exception()
            if outcome.done():
                return
            if task.cancelled():
                outcome.cancel()
            elif error is not None:
                outcome.set_exception(error)
            else:
                outcome.set_result(task.result())

        task.add_done_callback(forward)
        return task

    @native("http_pool.request_full")
    async def request_full(self, peer_id: str, method: str, path: str, **kwargs: Any) -> FullResponse:
        """Send a request as `request` does, and return a `FullResponse` with the status, the headers and the body.

        A 4xx response is returned too, unless `raise_for_status` is True.
        """
        peer = self._peer(peer_id)
        call = self._read(peer, method, path, True, kwargs)
        call.kind = CallKind.FULL
        response: FullResponse = await self._perform(peer, call)
        return response

    @staticmethod
    def _full_response(exchange: _core.HttpExchange, method: str, headers: Any, body_type: str | None) -> FullResponse:
        """Return the result of a `request_full` that the fast path has finished."""
        return full_response(exchange, exchange.take(), _request_info(exchange, method, headers, body_type))

    @staticmethod
    def _open_response(
        exchange: _core.HttpExchange, method: str, headers: Any, body_type: str | None, cut_after: float
    ) -> PooledResponse:
        """Return the result of a request with ``read_response=False`` whose headers the fast path has received."""
        response = PooledResponse(exchange, _request_info(exchange, method, headers, body_type))
        response._source.total_timeout = cut_after or None
        return response

    @native("http_pool.post_once")
    def _post_once(
        self,
        peer_id: str,
        body: bytes,
        headers: Mapping[str, str] | None = None,
        *,
        path: str = "",
        reuse_idle: bool = False,
    ) -> Awaitable[PostResponse | None]:
        """Return an awaitable that sends one POST. It gives None after a 2xx, or else the response.

        This is for `HttpDeliveryWorker`. The request goes to the URL that the peer has now, however late it is awaited.
        An error may come from this call or from the awaitable.

        The request is neither retried nor redirected, and no status raises an error, whatever the pool's options are.
        The response's body may be malformed, truncated or endless: at most its beginning is read. The peer's circuit
        breaker, limits, timeouts, metrics, default headers and tracing apply as for `request`, where a 5xx is a
        failure.

        Parameters
        ----------
        body
            The bytes to send, unchanged.
        headers
            These override the peer's default headers. The default ``Content-Type`` is ``application/json``.
        path
            If it is empty, the request goes to exactly the registered URL, with its trailing slash and its query.
            Otherwise it is appended to that URL's path, and the query is kept.
        reuse_idle
            Also use a connection that has been idle for so long that the peer may be about to close it. If such a
            connection closes before any response, send the request once more, so the peer may get it twice. This has no
            effect on a request that needs aiohttp.

        Raises
        ------
        PeerNotRegisteredError
            The peer is not registered, or was unregistered during the request.
        CircuitBreakerOpenError
            The peer's circuit breaker refuses the request. Nothing was sent.
        ConnectionPoolError
            No connection was made, so nothing was sent. This includes DNS and TLS failures, and connect timeouts. Its
            `unsent.reason_of` is ``UNREACHABLE`` or ``SILENT``.
        peercore.pool.errors.PoolSaturated
            No connection became free within ``connect_timeout``. Nothing was sent. Check for it before
            `asyncio.TimeoutError`, which is one of its base classes.
        asyncio.TimeoutError
            The request was sent, and no response came within ``total_timeout`` or ``read_timeout``.
        TypeError, ValueError
            An argument or a setting of the peer, such as its URL, is invalid. Nothing was sent.
        aiohttp.ClientError
            The connection broke, or the response is not HTTP. The peer may have processed the request.
        """
        peer = self._peer(peer_id)
        call = read_single_post(peer, peer.registration, path, body, headers)
        call.reuse_idle = reuse_idle
        return perform_single_post(peer, call)

    @native("http_pool.post_json")
    async def _post_json(self, peer_id: str, payload: Any, path: str, options: dict[str, Any] | None) -> Any:
        """POST `payload` as JSON in UTF-8, and return what `post` does. For `HttpPeerService`.

        Bytes are sent as they are, and the response's body is then returned as bytes. `path` is as for `_post_once`.

        Whatever the pool's options are, any status but a 2xx raises an error, no redirect is followed, and a request
        that may have arrived is not retried.

        `options` may have the ``headers``, ``timeout`` and ``read_response`` of `request`. The peer's
        ``connect_timeout`` still applies with a ``timeout``. A stream without a ``timeout`` has the peer's
        ``total_timeout`` as its default ``read_timeout``.
        """
        peer = self._peer(peer_id)
        is_raw = type(payload) is bytes
        body = payload if is_raw else _core.utf8_json_body(payload)
        call = read_json_post(peer.registration, path, body, options or {}, peer.timeouts(), returns_bytes=is_raw)
        return await perform_maybe_traced(peer, call)

    async def _continue_json_post(
        self,
        published: _core.PublishedPeer,
        begun: _Begun,
        path: str,
        options: dict[str, Any],
        sent_json: bytes,
        given_bytes: bytes | None,
    ) -> Any:
        """Finish a call of `_post_json` whose request the fast path has sent."""
        peer = published.peer
        is_raw = given_bytes is not None
        body = given_bytes or sent_json
        call = read_json_post(published.registration, path, body, options, peer.timeouts(), returns_bytes=is_raw)
        return await perform_maybe_traced(peer, call, FirstAttempt(*begun, published.metrics))

    @asynccontextmanager
    async def acquire(self, peer_id: str) -> AsyncIterator[PeerConnection]:
        """Reserve one connection for several requests: ``async with pool.acquire(peer_id) as connection``.

        The connection counts as busy until the block ends. The call waits for a connection as `request` does, and
        raises the same errors.
        """
        peer = self._peer(peer_id)
        lease = _core.HttpLease()

        async def send(method: str, path: str, read_response: bool, options: dict[str, Any], kind: CallKind) -> Any:
            peer = self._peer(peer_id)
            call = self._read(peer, method, path, read_response, options)
            call.lease = lease
            call.kind = kind
            return await self._perform(peer, call)

        connection = PeerConnection(send)
        connecting = self._read(peer, "GET", "", True, {})
        connecting.lease = lease
        connecting.kind = CallKind.CONNECT
        try:
            await self._perform(peer, connecting)
            yield connection
        finally:
            connection.end()
            lease.end()
            if connecting.slot is not None:
                connecting.slot.cancel()

    def _perform(self, peer: Peer, call: Call) -> Coroutine[Any, Any, Any]:
        if self._options.v1_2 and peer.config.max_retries < 1:
            raise ConnectionPoolError(f"Request to peer {peer.peer_id} failed")
        return perform_maybe_traced(peer, call)

    async def _continue(
        self,
        published: _core.PublishedPeer,
        begun: _Begun,
        method: str,
        path: str,
        options: dict[str, Any],
        sent_json: bytes,
        is_full: bool,
    ) -> Any:
        """Continue a request whose first attempt the fast path made but cannot finish."""
        peer = published.peer
        if sent_json:  # the caller's object may have changed since
            options.update(json=None, data=json_body(sent_json))
        read_response = options.pop("read_response", True)
        call = read_call(method, path, read_response, options, peer.timeouts(), self._options.raise_for_status)
        call.bind(published.registration)  # that of the first attempt, even if the peer has been registered again since
        call.kind = CallKind.FULL if is_full else CallKind.BODY
        return await perform_maybe_traced(peer, call, FirstAttempt(*begun, published.metrics))

    async def _continue_post(
        self, published: _core.PublishedPeer, begun: _Begun, path: str, body: bytes, headers: Mapping[str, str] | None
    ) -> PostResponse | None:
        """Finish a call of `_post_once` whose request the fast path has sent."""
        peer = published.peer
        call = read_single_post(peer, published.registration, path, body, headers)
        return await perform_single_post(peer, call, FirstAttempt(*begun, published.metrics))

    def _peer(self, peer_id: str) -> Peer:
        peer = self._find_peer(peer_id)
        if peer is None:
            raise unsent.mark(PeerNotRegisteredError(f"Peer {peer_id} not registered"), Unsent.INVALID)
        return peer

    def _read(self, peer: Peer, method: str, path: str, read_response: bool, options: dict[str, Any]) -> Call:
        """Validate a request's arguments, and combine them with the defaults of the peer and the pool."""
        call = read_call(method, path, read_response, options, peer.timeouts(), self._options.raise_for_status)
        call.bind(peer.registration)
        return call

    # -- metrics

    async def get_metrics(self, peer_id: str | None = None) -> dict[str, Any]:
        """Return the statistics of one peer, or an empty dict if the peer is unknown.

        Without `peer_id`, the result is a dict from each peer's id to its statistics.
        """
        if peer_id:
            metrics = self._metrics.get(peer_id)
            return {} if metrics is None else http_metrics(peer_id, metrics)
        return {each: http_metrics(each, metrics) for each, metrics in self._metrics.items()}

    async def get_circuit_states(self) -> dict[str, str]:
        """Return the state of each peer's circuit breaker by peer id: ``"closed"``, ``"open"`` or ``"half_open"``."""
        return states_of(self._circuit_breakers)

    def snapshot(self) -> dict[str, Any]:
        """Return a dict from each peer's id to all of its counters.

        The counters are those of `get_metrics`, of the peer's circuit breaker, and of its connections.
        """
        return {
            peer_id: {
                **http_metrics(peer_id, peer.metrics),
                **breaker_figures(peer.breaker),
                **peer.counters(),
            }
            for peer_id in list(self._pools)
            if (peer := self._find_peer(peer_id)) is not None
        }

    def __repr__(self) -> str:
        return f"<{type(self).__name__} peers={len(self._pools)} with_connections={len(self._sessions)}>"


def _request_info(exchange: _core.HttpExchange, method: str, headers: Any, body_type: str | None) -> RequestInfo:
    """Describe a request of the fast path, which has the caller's `headers`."""
    own = header_pairs(headers)
    if body_type is not None:
        own = with_missing_headers(own, (("Content-Type", body_type),))
    return RequestInfo(method, exchange.url, own)


def _renew_lock(manager: PooledConnectionManager) -> None:
    """Replace the lock in a forked child, because another thread of the parent may have held it."""
    manager._peers_lock = threading.RLock()


def _close_all(peers: Mapping[str, Peer]) -> None:
    """Close the connections of a manager that was garbage collected without `stop`."""
    for peer in list(peers.values()):
        peer.close()


# Register the class with the C++ core, which implements its `@native` methods.
_core._bind_http_pool(PooledConnectionManager)
