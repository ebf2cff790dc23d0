"""``redis://``, by redis-py."""

from __future__ import annotations

from peercore.base.extras import needs_extra
from peercore.transports.brokers.address import Broker, Login
from peercore.transports.brokers.client import Client
from peercore.transports.brokers.transport import BrokerTransport

with needs_extra("redis", "redis://"):
    from redis.asyncio import Connection
    from redis.exceptions import AuthenticationError, ResponseError


class _RedisClient(Client):
    """Two sockets, since one that has subscribed cannot publish in RESP2."""

    _sockets: tuple[Connection, ...] = ()

    async def connect(self, broker: Broker, login: Login) -> None:
        self._sockets = self._subscriber, self._publisher = tuple(
            Connection(
                host=broker.host,
                port=broker.port,
                username=login.user or None,
                password=login.password or None,
                protocol=2,
                socket_timeout=None,
                socket_connect_timeout=None,
            )
            for _ in range(2)
        )
        for connection in self._sockets:
            await connection.connect()  # type: ignore[no-untyped-call]
            if writer := getattr(connection, "_writer", None):
                self.transports.append(writer.transport)
            self.spawn(self._read(connection))

    async def subscribe(self, subject: str) -> None:
        await self._send(self._subscriber, b"*2\r\n$9\r\nSUBSCRIBE\r\n$%d\r\n%b\r\n" % (len(subject), subject.encode()))

    async def publish(self, subject: str, message: bytes) -> None:
        command = b"*3\r\n$7\r\nPUBLISH\r\n$%d\r\n%b\r\n$%d\r\n%b\r\n"
        await self._send(self._publisher, command % (len(subject), subject.encode(), len(message), message))

    async def disconnect(self) -> None:
        for connection in self._sockets:
            await connection.disconnect(nowait=True)

    def is_about_login(self, error: BaseException) -> bool:
        return isinstance(error, AuthenticationError)

    async def _send(self, connection: Connection, command: bytes) -> None:
        if not connection.is_connected:  # it would connect again, without its subscriptions
            raise ConnectionError("the server closed the connection")
        await connection.send_packed_command(command, check_health=False)

    async def _read(self, connection: Connection) -> None:
        while True:
            try:
                response = await connection.read_response()
            except ResponseError as error:
                self.on_refusal(error)
            else:
                if isinstance(response, list) and response[0] == b"message":
                    self.on_message(response[2])


class RedisTransport(BrokerTransport):
    """Channels of Redis or Valkey."""

    client = _RedisClient
