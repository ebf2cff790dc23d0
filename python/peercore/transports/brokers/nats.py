"""Adapts nats-py to the `Client` interface, for ``nats://``.

The library's own reconnection is off, because `Connection` replaces a client that has failed. A few of its private
attributes are used to survive malformed messages and to shut down cleanly.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Any

from peercore.base.extras import needs_extra
from peercore.transports.brokers.address import Broker, Login
from peercore.transports.brokers.client import Client
from peercore.transports.brokers.transport import BrokerTransport

with needs_extra("nats", "nats://"):
    from nats.aio.client import Client as Library
    from nats.errors import NoServersError


class _NatsClient(Client):
    rights = 'to publish and subscribe to "peercore.>"'

    async def connect(self, broker: Broker, login: Login) -> None:
        self._library = library = Library()
        # The original method decodes headers and the reply subject, so anybody could crash it with malformed ones.
        library._process_msg = self._process_message  # type: ignore[method-assign]
        secrets: dict[str, Any] = {"token": login.password or None}
        if login.user:
            secrets = {"user": login.user, "password": login.password}
        try:
            await library.connect(
                str(broker),
                error_cb=self._on_error,
                closed_cb=self._on_closed,
                allow_reconnect=False,  # this also keeps the credentials from other servers that this one names
                max_reconnect_attempts=1,
                reconnect_time_wait=0,
                connect_timeout=3600,  # the caller has the timeout
                **secrets,
            )
        except NoServersError:
            raise ConnectionError(library.last_error) from None
        finally:
            with suppress(AttributeError):  # no socket yet
                self.transports.append(library._transport._io_writer.transport)  # type: ignore[union-attr]
        self.max_message_bytes = library.max_payload

    async def subscribe(self, subject: str) -> None:
        await self._library.subscribe(subject, cb=self._on_delivery)

    async def publish(self, subject: str, message: bytes) -> None:
        await self._library.publish(subject, message)

    async def disconnect(self) -> None:
        self._library._pending_data_size = 0  # otherwise `close` fails to flush, and skips the rest of its clean-up
        await self._library.close()

    def is_about_login(self, error: BaseException) -> bool:
        return "authorization" in str(error).lower()  # a failed login has no exception class of its own

    async def _process_message(self, sid: int, subject: bytes, reply: bytes, data: bytes, headers: bytes) -> None:
        self.on_message(data)

    async def _on_delivery(self, message: Any) -> None:
        """Called only by a version of the library that has no `_process_msg`."""
        self.on_message(message.data)

    async def _on_error(self, error: Exception) -> None:
        if "permissions violation" in str(error):
            self.on_refusal(error)
        elif not self._library.is_connecting:
            self.fail(error)

    async def _on_closed(self) -> None:
        self.fail(self._library.last_error or ConnectionError("the server closed the connection"))


class NatsTransport(BrokerTransport):
    """Subjects of core NATS."""

    client = _NatsClient
