"""A node's connection to one broker, which all its streams through that broker share.

Brokers restart, freeze and lose subscriptions. A background task (`_run`) therefore creates a `Client`, monitors it by
publishing messages to its own inbox, and replaces it with backoff when it fails. The task runs for as long as the node
listens at the broker. If the node only dials, the task ends once the connection is unused.
"""

from __future__ import annotations

import asyncio
from collections import Counter, deque
from contextlib import suppress

from peercore.base.attempts import Attempts
from peercore.base.log_throttle import LogThrottle
from peercore.base.logs import get_logger
from peercore.transports.brokers.address import Broker, Login
from peercore.transports.brokers.client import Client
from peercore.transports.brokers.frames import POLL, inbox_subject
from peercore.transports.brokers.multiplexer import Multiplexer
from peercore.transports.host import Host
from peercore.transports.stream import Stream

logger = get_logger("peercore.transports")

HEARTBEAT_INTERVAL_S = 10.0
"""The time between health checks, and also how long an unused connection is kept."""
_RECONNECT_DELAYS_S = 0.05, 1.0
_CLOSE_TIMEOUT_S = 1.0
_MAX_QUEUED = 20_000
"""How many messages may wait to be published. The oldest are dropped beyond that, and streams retransmit them."""


class Connection:
    """Connects when it is first used. Its streams end when the broker fails, so that links take another address."""

    def __init__(self, host: Host, broker: Broker, login: Login, kind: type[Client], counts: Counter[str]) -> None:
        self._host = host
        self._broker = broker
        self._login = login
        self._kind = kind
        self._streams = Multiplexer(host.peer_id, self._publish, counts)
        self._names: list[str] = []  # the subjects on which the node listens
        self._queue: deque[tuple[str, bytes]] = deque(maxlen=_MAX_QUEUED)
        self._has_queued = asyncio.Event()
        self._client: Client | None = None  # set only while connected and subscribed
        self._loop = asyncio.get_running_loop()
        # The outcome of the current or next attempt to connect. `_is_wanted` means that a caller waits for it.
        self._attempt: asyncio.Future[Client | OSError] = self._loop.create_future()
        self._task: asyncio.Task[None] | None = None
        self._is_wanted = self._is_subscribing = False
        self._throttle = LogThrottle(5, 60.0)
        self._last_warning = ""

    @property
    def is_idle(self) -> bool:
        """Whether the background task has ended, so that this object can be discarded."""
        return self._task is not None and self._task.done()

    async def listen(self, subject: str) -> None:
        """Accept streams at a subject, also after the broker's restarts. Raises OSError."""
        client = await self._connected()
        self._streams.accept = lambda stream, source: self._host.accept(stream, self._broker.scheme, source)
        if subject not in self._names:
            self._names.append(subject)
            try:
                return await self._subscribe(client, subject)
            except Exception as error:
                failure = self._explain(client, error)
            raise failure  # outside the handler, so that the library's error is not chained to it

    async def dial(self, subject: str, peer_id: str) -> Stream:
        """Return a stream to the listener at a subject. Raises OSError."""
        try:
            await self._connected()
        except PermissionError as error:
            if self._login != Login():  # log it now, since messages for the peer fail only after `give_up_after`
                self._warn(error)
            raise
        return await self._streams.dial(subject, peer_id)

    async def close(self) -> None:
        """Let the streams' last frames leave, and disconnect."""
        if self._task is None or self._loop.is_closed():
            return
        try:
            for channel in list(self._streams.channels.values()):
                channel.abort()
            if self._client is not None:
                with suppress(OSError):
                    # The echo is queued behind the CLOSE frames, so its return shows that they have been published.
                    await asyncio.wait_for(self._streams.echo(inbox_subject(self._streams.inbox)), _CLOSE_TIMEOUT_S)
        finally:
            self._task.cancel()
            await asyncio.wait([self._task])

    async def _connected(self) -> Client:
        """Return the working client, waiting for one attempt to connect if necessary. Raises OSError."""
        if self._client is not None:
            return self._client
        self._is_wanted = True
        if self._task is None or self._task.done():
            self._task = asyncio.ensure_future(self._run())
        if isinstance(result := await asyncio.shield(self._attempt), OSError):
            raise result
        return result

    async def _run(self) -> None:
        async for attempt in Attempts(*_RECONNECT_DELAYS_S):
            client = self._kind(self._streams.on_message, self._on_refusal)
            try:
                client.spawn(self._watch(client))
                failure = self._explain(client, await asyncio.shield(client.failure))
                if self._client is not None:
                    attempt.succeeded()
                self._on_failure(failure)
            finally:
                if not self._loop.is_closed():
                    await self._release(client)
            if not (self._names or self._is_wanted):
                return

    async def _write(self, client: Client) -> None:
        while not client.failure.done():  # from then on, what is queued is for the next client
            if self._queue:
                await client.publish(*self._queue.popleft())
            else:
                self._has_queued.clear()
                await self._has_queued.wait()

    async def _watch(self, client: Client) -> None:
        """Connect, and then notice a broker that is silent or has forgotten our subscription."""
        streams = self._streams
        inbox = inbox_subject(self._streams.inbox)
        timeout = self._host.connection_timeout
        await asyncio.wait_for(client.connect(self._broker, self._login), timeout)
        streams.max_message_bytes = client.max_message_bytes or streams.max_message_bytes
        client.spawn(self._write(client))
        for subject in (inbox, *self._names):
            await asyncio.wait_for(self._subscribe(client, subject), timeout)
        self._client = client
        self._finish_attempt(client)
        while True:
            await asyncio.sleep(HEARTBEAT_INTERVAL_S)
            if not (self._names or streams.channels or streams.waiters):
                return client.fail(ConnectionError("it was idle"))
            for channel in streams.channels.values():
                channel.send(POLL)  # in case the peer's CLOSE was lost
            await asyncio.wait_for(streams.echo(inbox), HEARTBEAT_INTERVAL_S)

    async def _subscribe(self, client: Client, subject: str) -> None:
        self._is_subscribing = True
        try:
            await client.subscribe(subject)
            await self._streams.echo(subject)
        finally:
            self._is_subscribing = False

    async def _release(self, client: Client) -> None:
        self._streams.max_message_bytes = client.max_message_bytes or self._streams.max_message_bytes
        releasing = asyncio.ensure_future(client.close())
        try:
            await asyncio.shield(releasing)
        except asyncio.CancelledError:  # the node stops, and must leave nothing behind
            await releasing
            raise

    def _on_failure(self, failure: OSError) -> None:
        if self._client is None:
            self._finish_attempt(failure)
            if self._names and str(failure) != self._last_warning:  # such as a new password or a bad certificate
                self._warn(failure)
        else:
            self._client = None
            self._queue.clear()
            if self._names or self._streams.channels:
                self._streams.counts["broker_disconnects"] += 1
                self._warn(failure)
        self._streams.abort(failure)  # the peers are told through the next client

    def _finish_attempt(self, result: Client | OSError) -> None:
        self._attempt.set_result(result)
        self._attempt = self._loop.create_future()
        self._is_wanted = False

    def _publish(self, subject: str, message: bytes) -> None:
        self._queue.append((subject, message))
        self._has_queued.set()

    def _on_refusal(self, error: Exception) -> None:
        refusal = self._refusal(error)
        if self._is_subscribing:
            self._streams.fail_waiters(refusal)
        else:  # it may concern any of the dials, or none
            self._warn(refusal)

    def _refusal(self, error: BaseException) -> PermissionError:
        return PermissionError(f"{self._broker} refused: {self._text_of(error)}; a user needs {self._kind.rights}")

    def _explain(self, client: Client, error: BaseException) -> OSError:
        """Convert a library's error to an OSError that contains neither the password nor the original as its cause."""
        if isinstance(error, PermissionError):
            return PermissionError(self._text_of(error))
        if client.is_about_login(error):
            reason = f"authentication failed, check the user and password in the address ({self._text_of(error)})"
            return PermissionError(f"{self._broker}: {reason}")
        if client.is_about_rights(error):
            return self._refusal(error)
        return ConnectionError(f"the broker {self._broker} is unavailable: {self._text_of(error)}")

    def _text_of(self, error: BaseException) -> str:
        text = str(error) or ("no response" if isinstance(error, TimeoutError) else type(error).__name__)
        # Redis quotes the arguments of an unknown command, such as AUTH.
        text = text.partition(", with args")[0]
        return text.replace(self._login.password, "***") if self._login.password else text

    def _warn(self, error: OSError) -> None:
        if self._throttle.admit() is not None:
            self._last_warning = str(error)
            logger.warning("%s", self._last_warning)
