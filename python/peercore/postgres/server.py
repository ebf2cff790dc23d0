"""Connects to a suitable PostgreSQL server, and detects whether a pooler is in front of it.

A URL may name several hosts, each with several addresses, and a failover changes which one is the primary.
`Server.connect` tries them in turn and asks each for its role. A pooler shows itself by announcing another process id
than the backend's real one. The sessions of one queue share a `Server`, and learn of a failover from its `started`.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import random
import socket
import sqlite3
import ssl
import threading
from collections.abc import Callable
from contextvars import ContextVar
from dataclasses import dataclass
from datetime import datetime
from typing import Any
from urllib.parse import urlencode

import asyncpg
from asyncpg.connect_utils import SessionAttribute

from peercore.base.platform.tcp import silence_meter, tune_keepalive
from peercore.postgres.default_files import skipping_unreadable_defaults
from peercore.postgres.libpq import Host, ServerUrl

CONNECT_TIMEOUT_S = 5.0
_LOOKUP_INTERVAL_S = 5.0
_POOL_TEST_TIMEOUT_S = 2.0
_POOL_TEST_ROUNDS = 6
_RESET_CHECKS = 25
_RESET_CHECK_S = 0.02
# The server also reports its role at login, but a pooler replays a cached value that may be outdated.
_STATE = """SELECT pg_backend_pid(), pg_postmaster_start_time(), pg_is_in_recovery(),
    current_setting('transaction_read_only')::bool"""
_WAS_RESET = "EXISTS (SELECT FROM pg_stat_activity WHERE pid = {} AND query ILIKE 'DISCARD ALL%')"

_address: ContextVar[str | None] = ContextVar("address", default=None)


class Loop(asyncio.SelectorEventLoop):
    """The loop that a `Server` needs, because asyncpg cannot be told which address of a name to connect to."""

    async def create_connection(  # type: ignore[override]
        self, factory: Any, host: Any, port: Any, **options: Any
    ) -> Any:
        """Connect to the address that `Server.login` has chosen."""
        if options.get("ssl"):
            options.setdefault("server_hostname", host)
        return await super().create_connection(factory, _address.get() or host, port, **options)


def check_real_threads(feature: str) -> None:
    """Raise RuntimeError if a thread would be a greenlet, which could not run a `Loop` beside the caller's loop."""
    if threading.get_ident.__module__ != "_thread":
        raise RuntimeError(f"{feature} needs real threads, but gevent has patched them; use other workers")


class Unavailable(sqlite3.OperationalError):
    """The server cannot be used now."""


class LoginRefused(Unavailable):
    """The server does not accept the user or the password."""


class ServerReplaced(Unavailable):
    """A pooler has kept our connection, but leads to another server now. The operation has not begun."""


@dataclass
class Backend:
    """A connection, and what is at its other end."""

    connection: Any
    host: Host
    process_id: int
    server_started: datetime
    silence_s: Callable[[], float]
    """Returns the seconds since bytes last arrived, or infinity if unknown. asyncpg hides partial responses."""
    is_pooled: bool
    is_shared: bool = False
    """Each transaction may get another process, which serves other clients afterwards."""


class Server:
    """Makes the connections of one queue or store of jobs. Belongs to one `Loop`."""

    def __init__(self, url: ServerUrl, read_only: bool) -> None:
        self.url = url
        self.read_only = read_only
        self._hosts = list(url.parameters.hosts)
        if url.parameters.shuffles_hosts:
            random.shuffle(self._hosts)
        self._last_address: str | None = None
        seconds = url.parameters.numbers.get("connect_timeout", CONNECT_TIMEOUT_S)
        self.timeout = seconds if seconds > 0 else None
        self.started: datetime | None = None
        """The start time of the server that was last connected to, which serves as that server's identity."""

    async def connect(self) -> Backend:
        """Return a connection to the first host that suits, beginning with the last that did. Raises Unavailable."""
        target = self.url.parameters.target
        reasons: dict[Host, str] = {}
        if not self.read_only and target in ("standby", "read-only"):
            raise Unavailable(f"{self.url}: target_session_attrs={target} suits only a queue with read_only=True")
        targets = ("standby", "any") if target == "prefer-standby" else (target,)
        for wanted in targets if self.read_only else ("read-write",):
            for host in list(self._hosts):
                if backend := await self._first_that_suits(host, wanted, reasons):
                    self._hosts.sort(key=lambda each: each != host)
                    self.started = backend.server_started
                    self._last_address = backend.host.address
                    return await self._with_pool_mode(backend) if backend.is_pooled else backend
        each = [f"{host}: {why}" if len(reasons) > 1 else why for host, why in reasons.items()]
        raise Unavailable(f"cannot connect to {self.url}: {'; '.join(each)}")

    async def follow_name(self) -> None:
        """Poll DNS, and update `started` when the name points to a new primary. The old one may still accept writes."""
        while not self.read_only:
            await asyncio.sleep(_LOOKUP_INTERVAL_S)
            host = self._hosts[0]
            address = self._last_address
            with contextlib.suppress(OSError, Unavailable):  # keep using the current server
                if address not in (None, host.name) and address not in await self._addresses(host):
                    (await self.connect()).connection.terminate()

    async def _addresses(self, host: Host) -> list[str | None]:
        if not host.name or host.name.startswith("/") or host.address:
            return [host.address]
        lookup = asyncio.get_running_loop().getaddrinfo(host.name, None, type=socket.SOCK_STREAM)
        found = await asyncio.wait_for(lookup, self.timeout)
        return list(dict.fromkeys(socket.getnameinfo(each[4], socket.NI_NUMERICHOST)[0] for each in found))

    async def _first_that_suits(self, host: Host, wanted: str, reasons: dict[Host, str]) -> Backend | None:
        """Try each address of a host, since one name may stand for a primary and its standbys. Adds to `reasons`."""
        try:
            addresses = await self._addresses(host)
        except Exception as error:
            reasons[host] = self._reason(error)
            return None
        for address in sorted(addresses, key=lambda each: each != self._last_address):
            try:
                return await self._attempt(candidate := host._replace(address=address), wanted)
            except asyncpg.InvalidAuthorizationSpecificationError as error:
                refusal = f"{self.url} refused the login: {error}; check user and password"
            except Exception as error:
                reasons[candidate] = self._reason(error)
                continue
            raise LoginRefused(refusal)  # without a context, whose frames hold the password
        return None

    async def login(self, host: Host, *, prepares: bool = False, timeout: float = 2**31) -> Any:
        """Return an asyncpg connection. With `prepares`, it caches named prepared statements on the server.

        `timeout` applies if the URL has switched `connect_timeout` off.
        """
        parameters = self.url.parameters
        _address.set(host.address)
        with skipping_unreadable_defaults():
            connection: Any = await asyncpg.connect(
                f"postgresql://?{urlencode(parameters.for_asyncpg)}",
                host=host.name,
                port=host.port,
                server_settings=parameters.startup,
                target_session_attrs=SessionAttribute.any,
                statement_cache_size=100 if prepares else 0,
                timeout=self.timeout or timeout,
            )
        channel = connection._transport.get_extra_info("socket")
        with contextlib.suppress(OSError):  # a Unix socket has none of these
            channel.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, parameters.numbers.get("keepalives", 1))
            tune_keepalive(
                channel,
                idle_s=parameters.numbers.get("keepalives_idle", 0),
                interval_s=parameters.numbers.get("keepalives_interval", 0),
                count=parameters.numbers.get("keepalives_count", 0),
                user_timeout_ms=parameters.numbers.get("tcp_user_timeout", 0),
            )
        return connection

    async def _attempt(self, host: Host, wanted: str) -> Backend:
        """Log in, and check that the server has the `wanted` role. Raises Unavailable if it does not."""
        connection = await self.login(host, prepares=True)
        try:
            try:
                async with asyncio.timeout(self.timeout):
                    process_id, started, is_standby, is_read_only = await _state_of(connection)
            except TimeoutError:
                raise Unavailable("no response after the login; a pooler may have no free connection") from None
            suits = {"primary": not is_standby, "standby": is_standby}
            suits |= {"read-write": not is_read_only, "read-only": is_read_only, "any": True}
            if not suits[wanted]:
                role = "a standby" if is_standby else "a read-only primary" if is_read_only else "a primary"
                raise Unavailable(f"the server is {role}, and the queue needs one that is {wanted}")
        except BaseException:
            connection.terminate()
            raise
        is_pooled = process_id != connection.get_server_pid()
        return Backend(connection, host, process_id, started, silence_meter(connection._transport), is_pooled)

    async def _with_pool_mode(self, backend: Backend) -> Backend:
        """Find out whether a pooled backend is shared, and if so reconnect without prepared statements.

        Poolers do not report their mode, so a backend counts as shared unless a test proves otherwise.
        """
        try:
            with contextlib.suppress(Exception):  # such as a pool without room for a second client
                if await asyncio.wait_for(self._has_a_session(backend), _POOL_TEST_TIMEOUT_S):
                    return backend
        except BaseException:
            backend.connection.terminate()
            raise
        backend.connection.terminate()
        try:
            backend.connection = await self.login(backend.host)
            backend.is_shared = True
            return backend
        except Exception as error:
            reason = self._reason(error)
        raise Unavailable(f"cannot connect to {self.url}: {reason}")

    async def _has_a_session(self, backend: Backend) -> bool:
        """Whether we always get the same process, a second client never does, and it is reset when its client leaves.

        The first two also hold for two quiet transaction poolers at one address. Without the reset, the next client
        would get our settings.
        """
        ours = backend.connection
        other = await self.login(backend.host)
        process_id = backend.process_id
        try:
            for connection in (other, ours, ours, other) * _POOL_TEST_ROUNDS:
                test = f"SELECT WHERE pg_backend_pid() = {process_id} OR {_WAS_RESET.format(process_id)}"
                if (await connection.execute(test) == "SELECT 1") != (connection is ours):
                    return False
            others_id = (await _state_of(other))[0]
        finally:
            other.terminate()
        for _ in range(_RESET_CHECKS):
            if await ours.execute(f"SELECT WHERE {_WAS_RESET.format(others_id)}") == "SELECT 1":
                return True
            await asyncio.sleep(_RESET_CHECK_S)
        return False

    def _reason(self, error: Exception) -> str:
        """Describe a failure to connect, without revealing the password."""
        is_safe = isinstance(error, (OSError, asyncpg.ClientConfigurationError))  # about certificates and options
        if isinstance(error, (ValueError, IndexError, OverflowError)) and not is_safe:  # it may quote the password
            return "check the URL's host, port and parameters"
        if isinstance(error, FileNotFoundError):  # the ssl module does not say which
            for name, path in self.url.parameters.for_asyncpg.items():
                if name in ("sslcert", "sslkey", "sslrootcert", "sslcrl") and not os.path.exists(path):
                    return f"no such file for {name}: {path}"
        if isinstance(error, ssl.SSLCertVerificationError):
            needs = "the server's CA in sslrootcert, and a host name that its certificate lists"
            return f"{error}; sslmode=verify-full and channel_binding=require need {needs}"
        if isinstance(error, TimeoutError) and self.timeout:
            return f"no response within {self.timeout:g} s"
        return str(error) or type(error).__name__


async def _state_of(connection: Any) -> Any:
    """Return the backend's process id, the server's start time, and whether it is a standby and is read-only."""
    await connection.execute("BEGIN")  # a transaction and an unnamed statement leave nothing behind in a pooler
    state = await (await connection.prepare(_STATE, name="")).fetchrow()
    await connection.execute("COMMIT")
    return state
