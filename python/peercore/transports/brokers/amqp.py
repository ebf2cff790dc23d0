"""Adapts aio-pika to the `Client` interface, for ``amqp://`` and ``amqps://``.

Subjects are routing keys on the built-in direct exchange. Publisher confirms and consumer acknowledgements are off,
because `channel.py` retransmits lost data itself.
"""

from __future__ import annotations

import asyncio
import re
import ssl
from types import SimpleNamespace
from typing import Any, cast

from peercore.base.extras import needs_extra
from peercore.transports.brokers.address import Broker, Login
from peercore.transports.brokers.client import Client
from peercore.transports.brokers.transport import BrokerTransport

with needs_extra("amqp", "amqp://"):
    import aio_pika
    import aiormq
    from aio_pika.connection import make_url
    from aio_pika.exceptions import AuthenticationError, ProbableAuthenticationError

_EXCHANGE = "amq.direct"
_SIZE_LIMIT = re.compile(r"larger than (?:configured )?max size (\d+)")


class _AmqpClient(Client):
    """One exclusive queue, with a binding for each subject."""

    rights = r"to configure, write and read ^amq\.gen- (its own queue), and to write and read ^amq\.direct$"
    _connection: aio_pika.Connection | None = None

    async def connect(self, broker: Broker, login: Login) -> None:
        # Loading the system's CA certificates takes tens of milliseconds.
        tls = await asyncio.to_thread(ssl.create_default_context) if broker.scheme == "amqps" else None
        # The socket is our own, since the library has no way to abort one.
        reader, writer = await asyncio.open_connection(broker.host, broker.port, ssl=tls)
        self.transports.append(writer.transport)

        async def create(*_: object, **__: object) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
            return reader, writer

        user = login.user or "guest"
        password = login.password or "guest"
        url = make_url(host=broker.host, port=broker.port, login=user, password=password)
        self._connection = aio_pika.Connection(url.with_path("/" + broker.virtual_host))
        self._connection.kwargs["transport_factory"] = SimpleNamespace(create=create)
        try:
            await self._connection.connect()
        except Exception as error:  # its class depends on the version of aiormq
            if "OpenOk" not in str(error):  # the library drops the server's reason
                raise
            reason = "does not exist, or this user has no access to it: check ?vhost= in the address"
            raise PermissionError(f'{broker}: the virtual host "{broker.virtual_host}" {reason}') from None
        channel = await self._connection.channel(publisher_confirms=False)
        channel.close_callbacks.add(self._on_closed)
        self._queue = await channel.declare_queue(exclusive=True)
        self._channel = cast(aiormq.Channel, await channel.get_underlay_channel())  # its base class lacks `wait`
        await self._channel.basic_consume(self._queue.name, self._on_delivery, no_ack=True)

    async def subscribe(self, subject: str) -> None:
        await self._queue.bind(_EXCHANGE, subject)

    async def publish(self, subject: str, message: bytes) -> None:
        try:
            await self._channel.basic_publish(message, exchange=_EXCHANGE, routing_key=subject, wait=False)
        except Exception as error:
            self._on_closed(None, error)
            raise

    async def disconnect(self) -> None:
        if self._connection is not None:
            await self._connection.close()

    def is_about_login(self, error: BaseException) -> bool:
        return isinstance(error, AuthenticationError | ProbableAuthenticationError)

    def is_about_rights(self, error: BaseException) -> bool:
        return "ACCESS_REFUSED" in str(error)

    async def _on_delivery(self, message: Any) -> None:
        self.on_message(message.body)

    def _on_closed(self, _: object, error: BaseException | None) -> None:
        # RabbitMQ reveals its size limit only in this error.
        if limit := _SIZE_LIMIT.search(str(error)):
            self.max_message_bytes = int(limit[1])
        self.fail(error or ConnectionError("the server closed the channel"))


class AmqpTransport(BrokerTransport):
    """Routing keys of AMQP 0-9-1, as RabbitMQ speaks it."""

    client = _AmqpClient
