"""Adapts redis-py to the `Client` interface, for Redis and Valkey, including TLS, Sentinel and Unix sockets.

Commands are written in Redis's wire format (RESP) without waiting for replies, which one task per socket reads. Other
tasks detect a silent server or a failover. They raise an error, so that `Connection` creates a new client.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from functools import lru_cache
from typing import Any

from peercore.base.extras import needs_extra
from peercore.base.logs import get_logger
from peercore.base.options import check_seconds
from peercore.transports.addresses import public_form
from peercore.transports.brokers.address import Broker, Login, parse
from peercore.transports.brokers.client import Client
from peercore.transports.brokers.transport import BrokerTransport

with needs_extra("redis", "redis://"):
    from redis.asyncio import connection as library
    from redis.asyncio.connection import Connection
    from redis.exceptions import NoPermissionError, RedisError, ResponseError

from peercore.base import redis_url

logger = get_logger("peercore.transports")

_SENTINEL_TIMEOUT_S = 1.0
_PING_TIMEOUT_S = 5.0
"""The timeout of a health check if the URL has no `socket_timeout`. It matches redis-py's default."""


@lru_cache(maxsize=64)  # the next client then asks the sentinels in the order that worked
def _url(broker: Broker, login: Login) -> redis_url.RedisUrl:
    url = redis_url.RedisUrl(f"{broker}?{login.options}", library)
    url.options |= {name: value for name, value in [("username", login.user), ("password", login.password)] if value}
    url.options["db"] = 0  # channels belong to no database
    for name in redis_url.TIMEOUTS:  # without them, only the caller's timeouts apply
        if url.options.setdefault(name, None) is not None:
            check_seconds(name, url.options[name])
    if url.max_connections == 1:
        raise ValueError("?max_connections= is 1, but a node needs 2: one to publish and one to subscribe")
    return url


class _RedisClient(Client):
    """Two sockets, since one that has subscribed cannot publish in RESP2."""

    rights = "+publish +subscribe &peercore.*"
    _sockets: tuple[Connection, ...] = ()

    async def connect(self, broker: Broker, login: Login) -> None:
        self._url = url = _url(broker, login)
        self._unanswered: set[Connection] = set()  # silent since their last command
        self._overdue: set[Connection] = set()  # silent since before the current sleep of `_expect_responses`
        location = await self._locate()
        address = await self._find_primary()
        self._subscriber = url.connection(address)
        self._publisher = url.connection(address)
        self._sockets = (self._subscriber, self._publisher)
        for connection in self._sockets:
            await connection.connect()  # type: ignore[no-untyped-call]
            if writer := getattr(connection, "_writer", None):
                self.transports.append(writer.transport)
        self._server = await _describe(self._publisher)
        if self._server.get(b"mode") == b"sentinel":
            raise ConnectionError("it is a sentinel: use redis+sentinel://HOST:PORT/SERVICE/NAME")
        for connection in self._sockets:
            connection.socket_timeout = None  # a subscriber may hear nothing for long
            self.spawn(self._read(connection))
        if url.health_check_interval > 0:
            self.spawn(self._ping(url.health_check_interval))
        if timeout := url.options["socket_timeout"] or (url.health_check_interval > 0 and _PING_TIMEOUT_S):
            self.spawn(self._expect_responses(timeout))
        if self._server.get(b"mode") != b"cluster":  # in a cluster, every node forwards messages to all others
            self.spawn(self._follow_primary(broker, location))

    async def subscribe(self, subject: str) -> None:
        await self._send(self._subscriber, b"*2\r\n$9\r\nSUBSCRIBE\r\n$%d\r\n%b\r\n" % (len(subject), subject.encode()))

    async def publish(self, subject: str, message: bytes) -> None:
        command = b"*3\r\n$7\r\nPUBLISH\r\n$%d\r\n%b\r\n$%d\r\n%b\r\n"
        await self._send(self._publisher, command % (len(subject), subject.encode(), len(message), message))

    async def disconnect(self) -> None:
        while self.transports:  # once TLS has begun to close, it waits for the server
            with suppress(AttributeError):  # asyncio's TLS transport, if the library has closed it already
                self.transports.pop().abort()
        for connection in self._sockets:
            await connection.disconnect(nowait=True)

    def is_about_login(self, error: BaseException) -> bool:
        return redis_url.is_about_password(error)

    def is_about_rights(self, error: BaseException) -> bool:
        return isinstance(error, NoPermissionError)

    async def _find_primary(self) -> redis_url.Address:
        if not self._url.sentinels:
            return self._url.address
        return await asyncio.to_thread(self._url.find_primary, _SENTINEL_TIMEOUT_S)

    async def _locate(self) -> set[Any]:
        return await asyncio.to_thread(self._url.locate, _SENTINEL_TIMEOUT_S) if self._url.may_move else set()

    async def _follow_primary(self, broker: Broker, location: set[Any]) -> None:
        """Raise once a new connection would reach a better server.

        A replica takes messages without an error, but passes them on only to its own subscribers.
        """
        has_warned = False
        while True:
            if _is_replica(self._server):
                if await self._reaches_primary():
                    raise ConnectionError("the server has become a replica")
                if not has_warned:
                    logger.warning("%s is a replica: messages reach only the nodes on that same server", broker)
                has_warned = True
            await asyncio.sleep(redis_url.CHECK_INTERVAL_S)
            if self._server:
                # `_read` stores the reply, which has the server's current role, in `_server`.
                await self._send(self._publisher, b"*2\r\n$5\r\nHELLO\r\n$1\r\n2\r\n")
            if (now := await self._locate()) and location and now.isdisjoint(location):
                raise ConnectionError("the primary has moved to another address")
            location = now or location

    async def _ping(self, interval: float) -> None:
        while True:
            await asyncio.sleep(interval)
            for connection in self._sockets:
                await self._send(connection, b"*1\r\n$4\r\nPING\r\n")

    async def _expect_responses(self, timeout: float) -> None:
        """Raise if a command gets no response during a whole sleep.

        Comparing timestamps instead would blame Redis for the delays of a busy event loop.
        """
        while True:
            self._overdue = set(self._unanswered)
            await asyncio.sleep(timeout)
            if self._overdue:
                raise ConnectionError(f"no response within {timeout:g} s")

    async def _reaches_primary(self) -> bool:
        with suppress(RedisError, OSError):
            connection = self._url.connection(await self._find_primary())
            try:
                return not _is_replica(await asyncio.wait_for(_describe(connection), redis_url.CHECK_INTERVAL_S))
            finally:
                await connection.disconnect(nowait=True)
        return False

    async def _send(self, connection: Connection, command: bytes) -> None:
        if not connection.is_connected:  # redis-py would silently reconnect, without the subscriptions
            raise ConnectionError("the server closed the connection")
        self._unanswered.add(connection)
        await connection.send_packed_command(command, check_health=False)

    async def _read(self, connection: Connection) -> None:
        while True:
            try:
                response = await connection.read_response(disconnect_on_error=False)
            except NoPermissionError as error:
                if "'ping'" not in str(error):  # even a rejected PING shows that the server is alive
                    self.on_refusal(error)
            else:
                if isinstance(response, list) and response[0] == b"message":
                    self.on_message(response[2])
                elif isinstance(response, list) and response[0] == b"server":
                    self._server = redis_url.as_dict(response)
            self._unanswered.discard(connection)
            self._overdue.discard(connection)


async def _describe(connection: Connection) -> dict[bytes, Any]:
    """Return the server's mode and role. Unlike ROLE and INFO, HELLO needs no permission; a proxy may not know it."""
    await connection.send_command("HELLO", 2)
    with suppress(ResponseError):
        return redis_url.as_dict(await connection.read_response())
    return {}


def _is_replica(server: dict[bytes, Any]) -> bool:
    return server.get(b"role") == b"replica"


class RedisTransport(BrokerTransport):
    """Channels of Redis or Valkey."""

    client = _RedisClient

    def check(self, address: str) -> None:
        broker, login, _ = parse(address)
        try:
            _url(broker, login)
        except ValueError as error:
            raise ValueError(f'"{public_form(address)}" is not a node address: {error}') from None
        super().check(address)
