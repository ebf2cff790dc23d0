"""The interface that hides the differences between the client libraries of Redis, NATS and AMQP.

`Connection` creates a new `Client` for each attempt to connect, uses it until `failure` is set, and then closes it.
Subclasses implement the library calls. This base class manages background tasks and shutdown.
"""

from __future__ import annotations

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Callable, Coroutine
from contextlib import suppress
from typing import Any, ClassVar

from peercore.transports.brokers.address import Broker, Login

_DISCONNECT_TIMEOUT_S = 0.5


class Client(ABC):
    """One connection to a broker. It never reconnects: a new client does.

    Attributes
    ----------
    on_message
        Takes each message of every subscription.
    on_refusal
        Takes an error after which the connection goes on, such as a missing permission.
    failure
        Gets the first error that ends the connection, as its result.
    max_message_bytes
        The broker's limit, once it has told one; else 0.
    transports
        The client's sockets. `close` aborts them, or the library would wait for a frozen broker to read the rest.
    """

    rights: ClassVar[str]
    """The permissions that a user needs, for the error when one is missing."""

    def __init__(self, on_message: Callable[[bytes], None], on_refusal: Callable[[Exception], None]) -> None:
        self.on_message = on_message
        self.on_refusal = on_refusal
        self.failure: asyncio.Future[BaseException] = asyncio.get_running_loop().create_future()
        self.max_message_bytes = 0
        self.transports: list[asyncio.WriteTransport] = []
        self._tasks: list[asyncio.Task[None]] = []

    @abstractmethod
    async def connect(self, broker: Broker, login: Login) -> None:
        """Connect, to this broker and no other."""

    @abstractmethod
    async def subscribe(self, subject: str) -> None:
        """Ask for a subject's messages; they need not flow yet when this returns."""

    @abstractmethod
    async def publish(self, subject: str, message: bytes) -> None:
        """Send a message after the earlier ones, without waiting for a confirmation."""

    @abstractmethod
    async def disconnect(self) -> None:
        """Release what the library holds, also after a failed `connect`."""

    @abstractmethod
    def is_about_login(self, error: BaseException) -> bool:
        """Return whether an error means a wrong or missing password."""

    def is_about_rights(self, error: BaseException) -> bool:
        """Return whether an error that ends the connection means a missing permission."""
        return False

    async def close(self) -> None:
        """End the tasks and the sockets."""
        while running := [task for task in self._tasks if task.cancel()]:  # nats-py swallows some cancellations
            await asyncio.wait(running, timeout=0.01)
        disconnecting = asyncio.ensure_future(self.disconnect())
        await asyncio.wait([disconnecting], timeout=_DISCONNECT_TIMEOUT_S)
        for transport in self.transports:
            with suppress(AttributeError):  # asyncio's TLS transport, if the library has closed it already
                # Once TLS has begun to close, it waits for the broker even with nothing left to write.
                is_tls = transport.get_extra_info("sslcontext") is not None
                if is_tls or not transport.is_closing() or transport.get_write_buffer_size():
                    transport.abort()
        with suppress(Exception):
            await disconnecting

    def fail(self, error: BaseException) -> None:
        """Report the end of the connection."""
        if not self.failure.done():
            self.failure.set_result(error)

    def spawn(self, work: Coroutine[Any, Any, None]) -> None:
        """Run `work` as a task until the client closes. An exception in the task fails the connection."""

        def on_done(task: asyncio.Task[None]) -> None:
            if not task.cancelled() and (error := task.exception()):
                self.fail(error)

        self._tasks.append(asyncio.ensure_future(work))
        self._tasks[-1].add_done_callback(on_done)
