"""v1.2's `services.websocket_transport`: a WebSocket client and server that exchange JSON messages.

The package websockets is not needed. A client gives its name in its first message, and the server does not verify that
name.
"""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from datetime import UTC, datetime
from enum import Enum
from typing import Any

from peercore import _core
from peercore.base import life_cycle
from peercore.base.log_throttle import LogThrottle
from peercore.base.logs import get_logger
from peercore.base.task_group import TaskGroup
from peercore.base.url import url_for_log
from peercore.compat import check_compat
from peercore.wire import websocket_client
from peercore.wire.errors import HandshakeError, WebSocketError
from peercore.wire.origins import names_host, read_origin
from peercore.wire.websocket_connection import GOING_AWAY, POLICY_VIOLATION, WebSocketConnection
from peercore.wire.websocket_listener import Request, WebSocketListener

logger = get_logger("services.websocket_transport")

_SUBPROTOCOL = "ai-collaboration-v1"
_FIRST_MESSAGE_TIMEOUT_S = 10.0
_LOCAL_FILE_ORIGINS = ("null", "file://")  # what browsers and Electron send for a page without a host
_refused_origins = LogThrottle(10, 60.0)
_bad_frames = LogThrottle(10, 60.0)
_handler_errors = LogThrottle(100, 60.0)


class WSConnectionState(Enum):
    """The state of a client's connection.

    ``ERROR`` means that `connect` failed, or that all attempts to reconnect did.
    """

    DISCONNECTED = "disconnected"
    CONNECTING = "connecting"
    CONNECTED = "connected"
    RECONNECTING = "reconnecting"
    ERROR = "error"


@dataclass
class WSConnectionConfig:
    """A client's intervals and timeouts, in seconds."""

    heartbeat_interval: float = 30.0
    reconnect_interval: float = 5.0
    max_reconnect_attempts: int = 10
    connection_timeout: float = 10.0
    ping_timeout: float = 10.0
    close_timeout: float = 5.0


@dataclass
class WSMessage:
    """One message. ``timestamp`` defaults to the current time."""

    message_type: str
    payload: Any
    sender_id: str | None = None
    timestamp: datetime | None = None

    def __post_init__(self) -> None:
        if self.timestamp is None:
            self.timestamp = datetime.now(UTC)

    def to_json(self) -> str:
        """Return the JSON text that is sent for this message.

        Raises
        ------
        TypeError, ValueError
            The payload cannot be encoded as JSON.
        """
        timestamp = self.timestamp and _core.isoformat(self.timestamp)
        fields = {"type": self.message_type, "payload": self.payload, "sender_id": self.sender_id}
        return _core.json_body({**fields, "timestamp": timestamp}).decode()

    @classmethod
    def from_json(cls, data: str | bytes) -> WSMessage:
        """Create a message from its JSON text.

        Raises
        ------
        json.JSONDecodeError
            The text is not JSON.
        KeyError
            The key ``type`` or ``payload`` is missing.
        TypeError, ValueError
            The JSON value is not an object, or its timestamp is invalid.
        """
        fields = _core.read_json(data if isinstance(data, str) else bytes(data))
        message_type = fields["type"]
        payload = fields["payload"]
        timestamp = fields.get("timestamp")
        timestamp = datetime.fromisoformat(timestamp) if timestamp else None
        return cls(message_type, payload, fields.get("sender_id"), timestamp)


class WebSocketClient:
    """A client that connects to a WebSocket server, and reconnects when the connection is lost.

    Parameters
    ----------
    uri
        A ``ws://`` or ``wss://`` URL. If it contains ``user:password@``, the client uses Basic authentication.
    entity_id
        The name by which the server knows this client.
    message_handler
        A sync or async function that is called with each received `WSMessage`, in order. Its exceptions are logged.
    """

    def __init__(
        self,
        uri: str,
        entity_id: str,
        config: WSConnectionConfig | None = None,
        message_handler: Callable[[WSMessage], Any] | None = None,
    ) -> None:
        self.uri = uri
        self.entity_id = entity_id
        self.config = config or WSConnectionConfig()
        self.message_handler = message_handler
        self.state = WSConnectionState.DISCONNECTED
        self._connection: WebSocketConnection | None = None  # the latest, until `disconnect`
        self._opening: asyncio.Task[bool] | None = None
        self._tasks = TaskGroup()

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.entity_id!r} to {url_for_log(self.uri)}: {self.state.value}>"

    @property
    def is_connected(self) -> bool:
        """Whether messages can be sent."""
        return self._connection is not None and not self._connection.closed

    async def connect(self) -> bool:
        """Connect to the server, and return whether that succeeded. If an attempt is in progress, wait for it."""
        if self.is_connected:
            return True
        if self._opening is None or self._opening.done():
            if self.state is not WSConnectionState.RECONNECTING:
                self.state = WSConnectionState.CONNECTING
            self._opening = self._tasks.spawn(self._open())
        opening = self._opening
        await asyncio.wait([opening])
        return not opening.cancelled() and opening.result()

    async def disconnect(self) -> None:
        """Close the connection, and stop any attempts to connect. The message handler may call this method."""
        connection = self._connection
        self._connection = None
        self._opening = None
        self.state = WSConnectionState.DISCONNECTED
        cancelled = self._tasks.cancel()
        if connection is not None:
            await connection.close(timeout=self.config.close_timeout)
        if cancelled:
            await asyncio.wait(cancelled)

    async def send(self, message: WSMessage) -> bool:
        """Send a message, and return whether it was sent.

        The result is False if there is no connection, or if the message cannot be encoded as JSON.
        """
        return await _send(self._connection, message)

    async def _open(self) -> bool:
        """Make one attempt to connect and identify. On success, start the heartbeat and the receiving task."""
        connection = WebSocketConnection()
        try:
            url, headers = websocket_client.split_user(self.uri)
            opened = websocket_client.connect(connection, url, headers=headers, subprotocols=[_SUBPROTOCOL])
            await asyncio.wait_for(opened, self.config.connection_timeout)
            await _send(connection, WSMessage("identify", {"entity_id": self.entity_id, "version": "1.2"}))
        except BaseException as error:
            connection.abort()
            if not isinstance(error, Exception):
                raise
            logger.warning("Cannot connect to %s: %r", url_for_log(self.uri), error)
            if self.state is WSConnectionState.CONNECTING:
                self.state = WSConnectionState.ERROR
            return False
        self._connection = connection
        self.state = WSConnectionState.CONNECTED
        if self.config.heartbeat_interval:
            self._tasks.spawn(connection.keep_alive(self.config.heartbeat_interval, self.config.ping_timeout))
        self._tasks.spawn(self._serve(connection))
        return True

    async def _serve(self, connection: WebSocketConnection) -> None:
        """Handle messages until the connection ends. Then reconnect, unless it was closed on purpose or replaced."""
        try:
            while self._connection is connection and (message := await _receive(connection)):
                if message.message_type == "ping":
                    await _send(connection, WSMessage("pong", message.payload))
                else:
                    await _call(self.message_handler, message)
        except asyncio.CancelledError:
            if self._connection is connection:  # not by `disconnect`: the loop is shutting down
                connection.abort()
            raise
        if self._connection is connection:
            await self._reconnect(connection)

    async def _reconnect(self, lost: WebSocketConnection) -> None:
        logger.info("Lost the connection to %s: %s", url_for_log(self.uri), lost.error)
        self.state = WSConnectionState.RECONNECTING
        for _ in range(self.config.max_reconnect_attempts):
            await asyncio.sleep(self.config.reconnect_interval)
            if self._connection is not lost or await self.connect():
                return
        logger.error("Gave up reconnecting to %s", url_for_log(self.uri))
        self.state = WSConnectionState.ERROR


class WebSocketServer:
    """A WebSocket server that accepts clients at any path.

    Parameters
    ----------
    port
        With 0, the system chooses a free port, and `start` stores it in the attribute ``port``.
    message_handler
        A sync or async function that is called as ``message_handler(entity_id, message)`` for each message of a
        client, in order. The id is None if the client gave none. The handler's exceptions are logged.
    allowed_origins
        The origins of the web pages that may connect, such as ``"https://app.example"``. Any other handshake gets
        status 403 if it has an ``Origin`` header whose host or port differs from its ``Host`` header. In compatibility
        mode, the default is to accept every origin.

    Raises
    ------
    ValueError
        An allowed origin is malformed, or has a path or a wildcard.
    """

    def __init__(
        self,
        host: str = "0.0.0.0",
        port: int = 8765,
        message_handler: Callable[[Any, WSMessage], Any] | None = None,
        *,
        allowed_origins: str | Iterable[str] | None = None,
    ) -> None:
        self._accepts_any_origin = allowed_origins is None and check_compat(None)
        origins = [allowed_origins] if isinstance(allowed_origins, str) else allowed_origins or ()
        self._allowed_origins = {each if each in _LOCAL_FILE_ORIGINS else read_origin(each) for each in origins}
        self.host = host
        self.port = port
        self.message_handler = message_handler
        self._listener: WebSocketListener | None = None
        self._connections: set[WebSocketConnection] = set()
        self._clients: dict[str, WebSocketConnection] = {}  # the latest connection of each identified client
        self._tasks = TaskGroup()

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.host}:{self.port}, {len(self._clients)} clients>"

    async def start(self) -> None:
        """Start to listen. The call does nothing if the server is already listening.

        Raises
        ------
        OSError
            The address cannot be bound.
        """
        if self._listener is None:
            listener = WebSocketListener(self._accept, _SUBPROTOCOL)
            self.port = await listener.start(self.host, self.port)
            self._listener = listener

    async def stop(self) -> None:
        """Stop listening, cancel the running handlers, and close all connections. A handler may call this method."""
        listener, self._listener = self._listener, None
        if listener is not None:
            await listener.stop()
        connections, self._connections = self._connections, set()
        self._clients.clear()
        cancelled = self._tasks.cancel()
        await asyncio.gather(*(each.close(GOING_AWAY) for each in connections))
        if cancelled:
            await asyncio.wait(cancelled)

    __aenter__ = life_cycle.enter
    __aexit__ = life_cycle.leave

    async def send_to(self, entity_id: str, message: WSMessage) -> bool:
        """Send a message to a client, and return whether it was sent.

        The result is False if the client is not connected, or if the message cannot be encoded as JSON.
        """
        return await _send(self._clients.get(entity_id), message)

    async def broadcast(self, message: WSMessage, exclude: set[str] | None = None) -> None:
        """Send a message to all clients that gave an entity id, except the ids in `exclude`.

        A client that reads slowly does not delay the others.
        """
        await asyncio.gather(*(self.send_to(each, message) for each in self._clients if each not in (exclude or ())))

    def get_connected_clients(self) -> set[str]:
        """Return the entity ids of the connected clients."""
        return {entity_id for entity_id, connection in self._clients.items() if not connection.closed}

    def _check_origin(self, request: Request) -> None:
        """Raise HandshakeError for another site's page, which a browser lets connect even to a port on loopback."""
        if not request.has_origin or self._accepts_any_origin:
            return
        origin = request.origin.decode("latin-1")
        if origin in self._allowed_origins or names_host(origin, request.host.decode("latin-1")):
            return
        if _refused_origins.admit() is not None:
            logger.warning("Refused a WebSocket from the origin %.100r: allow it with allowed_origins=", origin)
        raise HandshakeError("this origin is not allowed")

    def _accept(self, request: Request, _address: object) -> WebSocketConnection:
        self._check_origin(request)
        connection = WebSocketConnection(server=True)
        self._connections.add(connection)
        self._tasks.spawn(connection.keep_alive(WSConnectionConfig.heartbeat_interval, WSConnectionConfig.ping_timeout))
        self._tasks.spawn(self._serve(connection))
        return connection

    async def _serve(self, connection: WebSocketConnection) -> None:
        """Handle one client's messages. The client stays anonymous unless its first message is ``identify``."""
        entity_id = None
        try:
            try:
                message = await asyncio.wait_for(_receive(connection), _FIRST_MESSAGE_TIMEOUT_S)
            except TimeoutError:
                await connection.close(POLICY_VIOLATION, "no message in time; identify first")
                return
            if message and message.message_type == "identify":
                entity_id = _entity_id(message.payload)
                if entity_id is not None:
                    self._clients[entity_id] = connection
                    await _send(connection, WSMessage("identified", {"status": "ok", "entity_id": entity_id}))
                message = await _receive(connection)
            while message and connection in self._connections:
                await _call(self.message_handler, entity_id, message)
                message = await _receive(connection)
            await connection.wait_closed()
        finally:
            if entity_id is not None and self._clients.get(entity_id) is connection:
                del self._clients[entity_id]
            if connection in self._connections:  # else `stop` is closing it
                self._connections.remove(connection)
                connection.abort()


def _entity_id(payload: Any) -> Any:
    given = payload.get("entity_id") if isinstance(payload, dict) else None
    return given if given and isinstance(given, (str, int)) else None


async def _receive(connection: WebSocketConnection) -> WSMessage | None:
    """Return the next valid message; None when the connection is over."""
    while True:
        try:
            return WSMessage.from_json(await connection.receive())
        except WebSocketError:
            return None
        except (ValueError, KeyError, TypeError, RecursionError) as error:
            if _bad_frames.admit() is not None:
                logger.warning("Skipped an invalid message: %s: %.200s", type(error).__name__, error)


async def _send(connection: WebSocketConnection | None, message: WSMessage) -> bool:
    if connection is None or connection.closed:
        return False
    try:
        await connection.send(message.to_json())
    except Exception as error:
        logger.warning("Cannot send a message: %s: %s", type(error).__name__, error)
        return False
    return True


async def _call(handler: Callable[..., Any] | None, *arguments: Any) -> None:
    try:
        if handler is not None and inspect.isawaitable(result := handler(*arguments)):
            await result
    except Exception:
        if _handler_errors.admit() is not None:
            logger.exception("The message handler failed")


async def create_websocket_client(
    uri: str, entity_id: str, message_handler: Callable[[WSMessage], Any] | None = None
) -> WebSocketClient:
    """Create a client, try to connect it, and return it. Its ``is_connected`` says whether the attempt succeeded."""
    client = WebSocketClient(uri, entity_id, message_handler=message_handler)
    await client.connect()
    return client


async def create_websocket_server(
    host: str = "0.0.0.0",
    port: int = 8765,
    message_handler: Callable[[Any, WSMessage], Any] | None = None,
    *,
    allowed_origins: str | Iterable[str] | None = None,
) -> WebSocketServer:
    """Create a `WebSocketServer`, start it, and return it. The call raises `OSError` if the address cannot be bound."""
    server = WebSocketServer(host, port, message_handler, allowed_origins=allowed_origins)
    await server.start()
    return server
