"""A registered peer: its configuration, its breaker, its statistics, and its native connections.

A `_core.HttpPeer` is a C++ pool of connections to one origin with one proxy and one set of TLS settings. `Peer.native`
is the pool for the registered URL. A redirect to another origin, or a request's own ``ssl=``, needs a further pool,
called a *variant*. A pool that is evicted or outdated is *retired*: it finishes its requests, but gets no new ones.

The manager creates and reconfigures peers, and `attempts` asks them for the pool that a request should use.
"""

from __future__ import annotations

import asyncio
import os
import re
import sys
from collections import OrderedDict
from collections.abc import Hashable, Mapping
from contextlib import suppress
from typing import Any

from peercore import _core
from peercore.base.url import ascii_url, origin_for_log, parse_url, scheme_of
from peercore.pool.aiohttp_session import Sessions
from peercore.pool.basic_auth import basic_authorization
from peercore.pool.breaker import CircuitBreaker, given_values
from peercore.pool.call import Call, Timeouts
from peercore.pool.config import ConnectionMetrics, PeerConnectionPool
from peercore.pool.cookies import Cookies
from peercore.pool.options import HttpPoolOptions
from peercore.pool.peer_defaults import NO_DEFAULTS, PeerDefaults
from peercore.pool.proxy import Proxy
from peercore.pool.refusals import CircuitBreakerOpenError
from peercore.pool.registration import Registration, base_target_of
from peercore.pool.tls import file_version, tls_settings

USER_AGENT = f"peercore/{_core.__version__}"

MAX_VARIANTS = 16
"""How many variants a peer keeps. The least recently used one is retired first."""

_QUERY_OR_FRAGMENT = r"[?#][^\x00-\x20\x7f]*\Z"
"""Does not match one with a space or a control character, which is left for the URL parser to reject."""


class Peer:
    """What a manager keeps for one peer id."""

    def __init__(
        self,
        peer_id: str,
        config: PeerConnectionPool,
        breaker: CircuitBreaker,
        metrics: ConnectionMetrics,
        options: HttpPoolOptions,
        tls: dict[str, Any],
        keepalive_given: bool,
        defaults: PeerDefaults,
        trailing_slashes: str,
    ) -> None:
        self.peer_id = peer_id
        self.config = config
        self.breaker = breaker
        self.metrics = metrics
        self.options = options
        self.defaults = defaults
        self.closed = False
        self.busy_statuses: frozenset[int] = frozenset()  # with which an agent refuses a job of `_post_json`
        self.through_aiohttp = 0  # the number of attempts that aiohttp has sent
        self.shared_slots: set[_core.HttpExchange] = set()  # reserved for connections of a variant
        self.pauses: set[asyncio.Future[None]] = set()  # the backoff sleeps of requests, which `close` cancels
        self.cookies = Cookies(is_shared=True)  # stays empty without compat="v1.2"
        self.sessions = Sessions()
        self._tls = tls
        self._keepalive_given = keepalive_given
        self._trailing_slashes = trailing_slashes  # what `config.base_url` lacks of the registered URL
        self._ca_versions: dict[str, Hashable] = {}  # the `file_version` of each CA file that a variant has read
        self._noted_arguments: tuple[Any, ...] | None = None
        self._variants: OrderedDict[Any, _core.HttpPeer] = OrderedDict()
        self._retired: list[_core.HttpPeer] = []  # not for new requests: they finish those in flight
        self._past: dict[str, Any] = {}  # counters of closed connections
        self._has_query = False
        self.native: _core.HttpPeer | None = None  # None while the settings are invalid
        with suppress(ValueError, TypeError):  # each request reports it
            self.native = self._connect()
        self.registration = self._snapshot()

    def _snapshot(self) -> Registration:
        return Registration(
            self.config,
            self.native,
            self._has_query,
            base_target_of(self.config.base_url + self._trailing_slashes),
            self._tls,
            self.defaults.headers,
            self.defaults.proxy,
            self.defaults.unix_socket,
            span_attributes={},
        )

    def _connect(self) -> _core.HttpPeer:
        """Create the main pool, which connects on demand. Copy its settings, because callers can change `config`."""
        self._limits = self._limits_of(self.config)
        self.base_url = self.config.base_url
        without_query = re.sub(_QUERY_OR_FRAGMENT, "", self.base_url)
        self._has_query = without_query != self.base_url
        native = self._connect_to(without_query, self._tls, self.defaults.proxy, self.defaults.unix_socket)
        if self.defaults != NO_DEFAULTS:
            self._configure_fast_path(native)
        return native

    def _configure_fast_path(self, native: _core.HttpPeer) -> None:
        native.set_defaults(self.defaults.headers, self.defaults.read_timeout or 0.0)

    def _connect_to(self, url: str, tls: dict[str, Any], proxy: Proxy | None, unix_socket: str) -> _core.HttpPeer:
        config = self.config
        options = self.options
        try:
            if scheme_of(url) == "https" and not hasattr(verify := tls.get("verify", True), "__bool__"):
                raise TypeError(f"verify must be True or False, got {verify!r}; pass CA certificates as ca_file=")
            for name in ("max_connections", "max_keepalive", "keepalive_timeout"):
                if isinstance(value := getattr(config, name), str):
                    raise TypeError(f"{name} must be a number, not {value!r}")
            native = _core.HttpPeer(
                ascii_url(url),
                raise_for_status=None if options.raise_for_status is None else bool(options.raise_for_status),
                max_connections=config.max_connections,
                max_keepalive=self._max_keepalive(config),
                keepalive_timeout=config.keepalive_timeout,
                max_answer_bytes=options.max_answer_bytes,
                tls=tls,
                proxy=proxy,
                unix_socket=os.fsencode(unix_socket),
                user_agent=USER_AGENT,
                fields=default_fields(url, config.keepalive_timeout),
            )
        except (ValueError, TypeError) as error:
            kind = TypeError if isinstance(error, TypeError) else ValueError
            raise kind(f"{self._describe(url)}: {error}") from None
        native.keeps_cookies = options.v1_2
        return native

    def _describe(self, url: str) -> str:
        return f"peer {self.peer_id!r} at {origin_for_log(url)!r}"

    def _max_keepalive(self, config: PeerConnectionPool) -> int:
        """Return the limit on idle connections. As in v1.2 there is none by default, so that bursts reuse them."""
        is_set = self._keepalive_given or config.max_keepalive != PeerConnectionPool.max_keepalive
        return config.max_keepalive if is_set else sys.maxsize

    def _limits_of(self, config: PeerConnectionPool) -> tuple[int, int, int]:
        return config.max_connections, self._max_keepalive(config), config.keepalive_timeout

    @property
    def connections(self) -> int:
        """Connections open now, on all loops."""
        return sum(each.connections for each in self._natives())

    @property
    def is_in_use(self) -> bool:
        """Whether it has an open response, or a request that is running or waits for a retry."""
        return bool(self.pauses or self.counters()["connections"].get("in_use"))

    def _natives(self) -> list[_core.HttpPeer]:
        return [each for each in (self.native, *self._variants.values()) if each is not None]

    def cookies_of(self, call: Call) -> Cookies:
        """Return the jar for one attempt. Jobs and webhooks act for different users, so they never share the peer's."""
        return self.cookies if self.options.v1_2 and not call.has_whole_target else Cookies()

    def note_cookies(self) -> None:
        """Have every request pass through Python for as long as there are cookies to send."""
        if self.native is not None:
            self.native.has_cookies = bool(self.cookies.jar)

    def timeouts(self) -> Timeouts:
        """Return the configured timeouts; 0 is none, as in aiohttp."""
        total = self.config.total_timeout or None
        connect = self.config.connect_timeout or None
        return Timeouts(total, connect, None, self.defaults.read_timeout)

    def reserve(self, call: Call, total: float | None) -> _core.HttpExchange:
        """Return an exchange that waits for one of `max_connections`, and holds it until it is cancelled."""
        native = call.registration.native
        assert native is not None
        return native.reserve(call.timeouts.connect or 0.0, total or 0.0)

    async def admit(self) -> _core.Admission | OverriddenAdmission:
        """Return the breaker's permit for one request. Raises CircuitBreakerOpenError, and counts that."""
        admission: _core.Admission | OverriddenAdmission | None = _core.admit(self.breaker)
        if admission is NotImplemented:
            admission = OverriddenAdmission(self.breaker) if await self.breaker.can_execute() else None
        if admission is None:
            self.metrics.record_circuit_break()
            raise CircuitBreakerOpenError(f"Circuit breaker is OPEN for peer {self.peer_id}")
        return admission

    # -- other addresses and other settings

    def native_for(self, call: Call) -> _core.HttpPeer:
        """Return the connections that the call's `ssl=` asks for."""
        url = call.registration.config.base_url
        native = call.registration.native or self._connect_late(call)
        if call.registration.has_query and not call.has_whole_target:
            raise ValueError(f"{self._describe(url)}: a base URL must have no query and no fragment")
        if call.ssl is True or call.ssl is None or not native.secure:
            return native
        return self._variant(url, self.tls_for(call), call.registration.proxy, call.registration.unix_socket)

    def _connect_late(self, call: Call) -> _core.HttpPeer:
        """Try settings that were invalid again, since a missing file may exist by now. Raises if they still are."""
        registration = call.registration
        if registration is self.registration:
            native = self.native = self._connect()
            call.registration = self.registration = self._snapshot()
        else:  # it has been replaced meanwhile
            url = re.sub(_QUERY_OR_FRAGMENT, "", registration.config.base_url)
            native = self._variant(url, registration.tls, registration.proxy, registration.unix_socket)
            call.registration = registration._replace(native=native)
        return native

    def tls_for(self, call: Call) -> dict[str, Any]:
        """Return the peer's TLS settings with what the call's `ssl=` changes."""
        return tls_settings(call.ssl, call.registration.tls)

    def native_at(self, call: Call, origin: str) -> _core.HttpPeer:
        """Return the connections to the origin that a redirect leads the call to."""
        own = call.registration.native
        if own is not None and origin == own.origin:
            return self.native_for(call)
        return self._variant(origin, self.tls_for(call), call.registration.proxy)

    def _variant(self, url: str, tls: dict[str, Any], proxy: Proxy | None, unix_socket: str = "") -> _core.HttpPeer:
        key = (url, proxy, unix_socket, *sorted(tls.items()))
        native = self._variants.get(key)
        if native is None:
            if path := tls.get("ca_file"):
                self._ca_versions.setdefault(path, file_version(path))
            made = self._connect_to(url, tls, proxy, unix_socket)
            native = self._variants.setdefault(key, made)  # another thread may have been quicker
            if len(self._variants) > MAX_VARIANTS:
                self._drop_oldest_variant()
        else:
            with suppress(KeyError):  # another thread may have dropped it
                self._variants.move_to_end(key)
        return native

    # -- lifetime

    def reconfigure(
        self,
        config: PeerConnectionPool,
        tls: dict[str, Any],
        keepalive_given: bool,
        defaults: PeerDefaults,
        trailing_slashes: str,
    ) -> None:
        """Apply new settings. Connections that were made with other settings finish their requests and close."""
        old = self.native
        self.config = config
        self._keepalive_given = keepalive_given
        self._trailing_slashes = trailing_slashes
        earlier, self.defaults = self.defaults, defaults
        same_route = (defaults.proxy, defaults.unix_socket) == (earlier.proxy, earlier.unix_socket)
        if old is not None and same_route and self._connections_fit(config, tls):
            if defaults != earlier:
                self._configure_fast_path(old)
            self.registration = self._snapshot()
            return
        self._tls = tls
        self._ca_versions = {}
        new = None
        while self._variants:
            self._drop_oldest_variant()
        with suppress(ValueError, TypeError):  # each request reports it
            new = self._connect()
        if old is not None and new is not None:
            new.take_over(old)
        elif old is not None:
            self._retire(old)
        self.native = new
        self.registration = self._snapshot()
        self.note_cookies()

    def with_protections(
        self, url: str, given: Mapping[str, Any], tls: dict[str, Any], defaults: PeerDefaults
    ) -> tuple[dict[str, Any], PeerDefaults]:
        """Return new settings with the present pins and route, unless the keywords `given` to `register_peer` set them.

        A call that only rotates a key must not send that key to an unchecked server, or by another route. A proxy
        serves any URL, whereas a socket belongs to one.
        """
        if "spki_pins" not in given and (pins := self._tls.get("spki_pins")):
            tls = tls | {"spki_pins": pins}
        proxy, socket_path = self.defaults.proxy, self.defaults.unix_socket
        if proxy is not None and not proxy.is_from_environment and "proxy" not in given and not defaults.unix_socket:
            defaults = defaults._replace(proxy=proxy)
        if socket_path and url == self.config.base_url and "unix_socket" not in given and not given.get("proxy"):
            defaults = defaults._replace(proxy=None, unix_socket=socket_path)
        return tls, defaults

    def note_registration(self, arguments: tuple[Any, ...] | None) -> None:
        """Note the arguments of `register_peer`, with copies of what callers can change in place afterwards."""
        noted = (arguments, dict(vars(self.config)), dict(given_values(self.breaker)))
        self._noted_arguments = None if self.native is None else noted

    def is_as_registered(self, arguments: tuple[Any, ...]) -> bool:
        """Return whether `register_peer` with these arguments is certain to change nothing."""
        present = (arguments, vars(self.config), given_values(self.breaker))
        return self._noted_arguments == present and not self._ca_versions

    def _connections_fit(self, config: PeerConnectionPool, tls: dict[str, Any]) -> bool:
        """Return whether the existing connections are still valid under these settings."""
        if config.base_url != self.base_url or self._limits_of(config) != self._limits or tls != self._tls:
            return False
        versions = self._ca_versions
        return not versions or all(file_version(path) == version for path, version in list(versions.items()))

    def close(self) -> None:
        """Close every connection. Requests in flight fail."""
        self.closed = True
        for each in (*self._natives(), *self._retired):
            each.close()
        self._variants.clear()
        self._retired.clear()
        self.sessions.close_soon()
        for pause in list(self.pauses):
            with suppress(RuntimeError):  # its loop was closed
                pause.get_loop().call_soon_threadsafe(pause.cancel)

    def _drop_oldest_variant(self) -> None:
        self._retire(self._variants.popitem(last=False)[1])

    def _retire(self, old: _core.HttpPeer) -> None:
        """Let connections finish their requests. Keep only the counters of those that have closed."""
        old.retire()
        done = [each for each in self._retired if not each.connections]
        self._retired = [each for each in self._retired if each not in done] + [old]
        counted = [each.counters() for each in done]
        for counters in counted:
            for state in ("in_use", "idle", "waiting"):
                counters["connections"].pop(state, None)
        self._past = merged_counters([self._past, *counted])

    def counters(self) -> dict[str, Any]:
        """Return the counters of the peer's connections, those of other addresses and earlier settings included."""
        own = {"connections": {"through_aiohttp": self.through_aiohttp}}
        if self.shared_slots:  # the variant counts each of them too
            own["connections"]["in_use"] = -len(self.shared_slots)
        return merged_counters([own, self._past, *(each.counters() for each in (*self._natives(), *self._retired))])


class OverriddenAdmission:
    """Replaces the native permit if the breaker's methods are overridden, so that the overrides see every outcome."""

    still_admitted = True

    def __init__(self, breaker: CircuitBreaker) -> None:
        self._breaker: CircuitBreaker | None = breaker

    async def settle(self, outcome: str) -> None:
        """Record "success", "failure" or "neutral", and free the permit. Only the first call has an effect."""
        breaker, self._breaker = self._breaker, None
        if breaker is None:
            return
        await self._record(breaker, outcome)
        await breaker.record_completion()

    async def note(self, outcome: str) -> None:
        """Record the outcome of one attempt, and keep the permit."""
        if self._breaker is not None:
            await self._record(self._breaker, outcome)

    @staticmethod
    async def _record(breaker: CircuitBreaker, outcome: str) -> None:
        if outcome == "success":
            await breaker.record_success()
        elif outcome == "failure":
            await breaker.record_failure()


def default_fields(url: str, keepalive_timeout: float) -> list[tuple[str, str]]:
    """Return the header fields that every request carries unless its caller gives one of that name."""
    fields = [
        ("Connection", "keep-alive"),
        ("Keep-Alive", f"timeout={keepalive_timeout}"),
        ("Accept", "*/*"),
        ("Accept-Encoding", "gzip, deflate, zstd"),
        ("User-Agent", USER_AGENT),
    ]
    if "@" in url and (userinfo := parse_url(url).userinfo):
        fields.append(("Authorization", basic_authorization(userinfo)))
    return fields


def merged_counters(each: list[dict[str, Any]]) -> dict[str, Any]:
    """Return the sums of counters of equal names, of those inside dicts too."""
    merged: dict[str, Any] = {}
    for counters in each:
        for name, value in counters.items():
            if name not in merged:  # mostly so, and a scrape does this for every peer
                merged[name] = value
            elif isinstance(value, dict):
                merged[name] = merged_counters([merged[name], value])
            else:
                merged[name] += value
    return merged
