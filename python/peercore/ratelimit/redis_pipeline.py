"""Pipelines the commands of `RedisClient` to a Redis server, from any event loop.

`Connections` is the thread-safe connection pool. A `Pipeline` sends the commands of one event loop to one server.

redis-py reads the URL and makes the connections (TLS, AUTH, SELECT), in a thread. A loop borrows the socket of one only
while it waits for responses. So no task or transport ties a connection to a loop: loops may come and go, and a timeout
can look at the socket before it blames the server for a loop that was busy.
"""

from __future__ import annotations

import asyncio
import math
import ssl
import threading
import time
import weakref
from collections import defaultdict, deque
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from peercore.base import redis_url
from peercore.base.options import check_seconds
from peercore.base.redis_url import Address, RedisUrl, ResponseError

OnResponse = Callable[[Any], None]
"""Takes bytes, an int, None or a list; or an exception: ErrorResponse, or what ended the connection."""

_WOULD_BLOCK = (BlockingIOError, ssl.SSLWantReadError, ssl.SSLWantWriteError)
_READ_BYTES = 1 << 16  # more than a TLS record, so that none stays half read where the loop cannot see it
_MAX_RESPONSE_BYTES = 64 << 20
_SETUP_GRACE_S = 1.0
"""Extra time for the steps of connecting that have no timeout: the DNS lookup and loading certificates."""
_POOL_POLL_S = 0.001
"""A waiter for a connection polls, because a loop that closes with a borrowed one tells nobody."""


class ErrorResponse(Exception):
    """The server refused a command. The first word is its code."""


def pack(*words: bytes) -> bytes:
    """Return a command as RESP."""
    return b"*%d\r\n%b" % (len(words), b"".join([b"$%d\r\n%b\r\n" % (len(word), word) for word in words]))


def parse(data: bytes, start: int, depth: int = 0) -> tuple[Any, int]:
    """Return the RESP2 value at `start` and its end. Raises EOFError if it is incomplete, ValueError if it is none."""
    line_end = data.find(b"\r\n", start)
    if line_end < 0:
        raise EOFError
    kind = data[start : start + 1]
    line = data[start + 1 : line_end]
    end = line_end + 2
    if kind == b"+":
        return line, end
    if kind == b"-":
        return ErrorResponse(line.decode(errors="replace")), end
    if kind not in b"$:*" or depth > 2:
        raise ValueError("the response does not follow the Redis protocol")
    number = int(line)
    if kind == b":" or number < 0:
        return number if kind == b":" else None, end
    if kind == b"$":
        if len(data) < end + number + 2:
            raise EOFError
        return data[end : end + number], end + number + 2
    items = []
    for _ in range(number):
        item, end = parse(data, end, depth + 1)
        items.append(item)
    return items, end


class Connections:
    """Makes connections to the server of a URL and to the other nodes of its cluster, and keeps the idle ones.

    Thread-safe. Raises ValueError for a URL that redis-py would refuse or misread.
    """

    def __init__(self, url: str, timeout: float) -> None:
        self._url = RedisUrl(url)
        self.timeout = check_seconds("socket_timeout", self._url.options.setdefault("socket_timeout", timeout))
        dial_timeout = self._url.options.setdefault("socket_connect_timeout", self.timeout)
        check_seconds("socket_connect_timeout", dial_timeout)
        self._retried = redis_url.take_retried_errors(self._url.options)
        self._idle_limit = self._url.health_check_interval or math.inf
        self._pool_timeout = self.timeout + _SETUP_GRACE_S if self._url.pool_timeout is None else self._url.pool_timeout
        self.connect_timeout = max(self.timeout, dial_timeout) + self._url.sentinel_time(self.timeout) + _SETUP_GRACE_S
        """The seconds that `connect` may take."""
        if self._url.health_check_interval:
            self.connect_timeout += self.timeout
        if self._url.max_connections:
            self.connect_timeout += self._pool_timeout
        self.first = self._url.address
        self.nodes: list[Address] = []
        """The cluster's nodes as last seen. The list is empty for a single server."""
        self._location: set[Any] = set()
        self._check_due = 0.0 if self._url.may_move else math.inf
        self.start_afresh()

    def start_afresh(self) -> None:
        """Forget all connections, as the child of a fork must."""
        self.idle: dict[Address, list[Any]] = {}
        self._open: defaultdict[Address, set[Any]] = defaultdict(set)  # kept only under max_connections
        self._reserved: list[Address] = []  # one entry for each connection that is being made or checked
        # Held by the first waiter. The class is looked up late, because gevent may patch it after a fork.
        self._turns: defaultdict[Address, threading.Lock] = defaultdict(lambda: threading.Lock())

    def should_retry(self, error: Any) -> bool:
        """Return whether the URL asks for a second attempt after this response."""
        kind = redis_url.error_class(str(error)) if isinstance(error, ErrorResponse) else type(error)
        return issubclass(kind, self._retried)

    def connect(self, address: Address) -> Any:
        """Return a redis-py connection with a non-blocking socket: an idle one that works, or a new one. Blocks."""
        connection = self._reserve(address)
        try:
            return connection if connection is not None and self._is_healthy(connection) else self._dial(address)
        finally:
            self._reserved.remove(address)

    def _reserve(self, address: Address) -> Any:
        """Return an idle connection, or None as soon as `max_connections` allows another."""
        limit = self._url.max_connections
        give_up = time.monotonic() + self._pool_timeout
        with self._turns[address]:
            while (connection := self._pop_idle(address)) is None and limit and self._count_open(address) >= limit:
                if time.monotonic() >= give_up:
                    raise ConnectionError(f"all connections are in use: ?max_connections= is {limit}")
                time.sleep(_POOL_POLL_S)
            self._reserved.append(address)
        return connection

    def _count_open(self, address: Address) -> int:
        """Count the open and reserved connections, after closing those whose borrowing loop has closed."""
        reserved = self._reserved.count(address)  # first, so that a connection that gets ready meanwhile is not missed
        for connection in list(self._open[address]):
            if (loop := connection.borrower) is not None and loop.is_closed() and connection.borrower is loop:
                connection.disconnect()
            if connection._sock is None:
                self._open[address].remove(connection)
        return reserved + len(self._open[address])

    def _is_healthy(self, connection: Any) -> bool:
        """Send a PING if the connection was idle for `health_check_interval`, and close it if no response comes."""
        if time.monotonic() > connection.next_health_check:
            try:
                connection._sock.settimeout(self.timeout)
                with suppress(ResponseError):  # a refusal also shows that the server is there
                    connection.send_command("PING")
                    connection.read_response()
                connection._sock.setblocking(False)
            except Exception:
                connection.disconnect()
                return False
        return True

    def _dial(self, address: Address) -> Any:
        self.check_location()
        connection = self._url.connection(self._url.find_primary(self.timeout) if address == self.first else address)
        try:
            connection.send_command("CLUSTER", "NODES")
            with suppress(ResponseError):  # a single server
                self.nodes = [node_address(line, address) for line in connection.read_response().decode().splitlines()]
            connection._sock.setblocking(False)
        except BaseException:
            connection.disconnect()
            raise
        # In a cycle the collector may reach the socket before the connection, and warn that it is unclosed.
        weakref.finalize(connection, connection._sock.close).atexit = False
        connection.borrower = None
        connection.next_health_check = math.inf
        if self._url.max_connections:
            self._open[address].add(connection)
        return connection

    def take_idle(self, address: Address) -> Any:
        """Return a connection that can be used at once, or None. It overtakes no thread that waits for one."""
        connection = None if self._turns[address].locked() else self._pop_idle(address)
        if connection is not None and time.monotonic() > connection.next_health_check:
            self.idle.setdefault(address, []).append(connection)  # for `connect`, which checks it
            return None
        return connection

    def give_back(self, address: Address, connection: Any, lender: list[Any]) -> None:
        """Return a connection to `lender`, the idle list that it came from. Close it if that list was retired."""
        connection.borrower = None
        connection.next_health_check = time.monotonic() + self._idle_limit
        if lender is self.idle.get(address):
            lender.append(connection)
        else:
            connection.disconnect()

    def _pop_idle(self, address: Address) -> Any:
        """Return an idle connection that the server has not closed meanwhile, or None."""
        while True:
            try:
                connection = self.idle[address].pop()
            except LookupError:
                return None
            try:
                connection._sock.recv(1)
            except _WOULD_BLOCK:
                return connection
            except OSError:
                pass
            connection.disconnect()

    def retire(self, address: Address) -> None:
        """Use none of the present connections to an address again: a new one may reach another server."""
        connections = self.idle.pop(address, [])  # those in use are closed by `give_back`
        with suppress(IndexError):
            while True:
                connections.pop().disconnect()

    def check_location(self) -> None:
        """Periodically check in a thread whether DNS or the sentinels have moved away from a working server."""
        if time.monotonic() >= self._check_due and not self.nodes:
            self._check_due = time.monotonic() + redis_url.CHECK_INTERVAL_S
            with suppress(RuntimeError):  # the interpreter is ending
                threading.Thread(target=self._locate, name="peercore-redis", daemon=True).start()

    def _locate(self) -> None:
        if location := self._url.locate(self.timeout):
            if self._location and self._location.isdisjoint(location):
                self.retire(self.first)
            self._location = location


def node_address(line: str, asked: Address) -> Address:
    """Return the address in a line of CLUSTER NODES: "ID IP:PORT@BUS[,HOSTNAME] ..."."""
    endpoint, _, rest = line.split()[1].partition("@")
    host, port = split_address(endpoint, asked)
    return f"{rest},".split(",")[1] or host, port


def split_address(text: str, asked: Address) -> Address:
    """Return "HOST:PORT" as an address. Without a host it means that of the node that was asked."""
    host, _, port = text.rpartition(":")
    return host or asked[0], int(port)


class Pipeline:
    """The commands of one event loop to one node. Each gets one call of its `on_response`, in order.

    The timeout bounds the server's silence, so a long burst that it is working through does not fail.
    """

    def __init__(self, connections: Connections, address: Address, loop: asyncio.AbstractEventLoop) -> None:
        self._connections = connections
        self._address = address
        self._loop = loop
        self._added: list[tuple[bytes, OnResponse]] = []  # not flushed, so the server owes no response yet
        self._waiting: deque[OnResponse] = deque()
        self._unsent = bytearray()
        self._received = b""
        self._connection: Any = None
        self._lender: list[Any] = []  # the idle connections that it returns to
        self._attempt: object = None  # identifies the thread that is connecting
        self._timer: asyncio.TimerHandle | None = None
        self._heard_at = 0.0
        self._write_blocked = False

    def add(self, command: bytes, on_response: OnResponse) -> None:
        """Queue a command for the next `flush`."""
        self._added.append((command, on_response))

    def flush(self) -> None:
        """Send what is queued, in one write."""
        for command, on_response in self._added:
            self._unsent += command
            self._waiting.append(on_response)
        self._added.clear()
        if not self._unsent or self._attempt is not None:
            return
        if self._connection is not None:
            self._write()
        elif (connection := self._connections.take_idle(self._address)) is not None:
            self._borrow(connection)
        else:
            self._attempt = object()
            self._set_timer(self._connections.connect_timeout)
            thread = threading.Thread(target=self._connect, args=(self._attempt,), name="peercore-redis", daemon=True)
            try:
                thread.start()
            except RuntimeError as error:
                self._fail(error)

    def _connect(self, attempt: object) -> None:
        try:
            outcome = self._connections.connect(self._address)
        except Exception as error:
            outcome = error
        try:
            self._loop.call_soon_threadsafe(self._on_connected, attempt, outcome)
        except RuntimeError:  # the loop is closed
            self._keep(outcome)

    def _keep(self, outcome: Any) -> None:
        """Leave a late connection for the next command, or a server with a slow name lookup would never be reached."""
        if not isinstance(outcome, Exception):
            self._connections.give_back(self._address, outcome, self._connections.idle.setdefault(self._address, []))

    def _on_connected(self, attempt: object, outcome: Any) -> None:
        if attempt is not self._attempt:
            return self._keep(outcome)
        self._attempt = None
        self._cancel_timer()
        if isinstance(outcome, Exception):
            self._fail(outcome)
        else:
            self._borrow(outcome)

    def _borrow(self, connection: Any) -> None:
        self._connection = connection
        connection.borrower = self._loop
        self._lender = self._connections.idle.setdefault(self._address, [])
        self._write()  # first, so that the server works meanwhile
        if self._connection is connection:
            self._heard_at = time.monotonic()
            self._loop.add_reader(connection._sock.fileno(), self._read)
            if self._timer is None:  # otherwise an earlier command's timer fires first, and sets the next one
                self._set_timer(self._connections.timeout)

    def _write(self) -> None:
        socket = self._connection._sock
        try:
            while self._unsent:
                del self._unsent[: socket.send(self._unsent)]
                if self._write_blocked:  # the server is reading, so it is alive
                    self._heard_at = time.monotonic()
        except _WOULD_BLOCK:
            pass
        except OSError as error:
            return self._fail(error)
        if self._write_blocked != bool(self._unsent):
            self._write_blocked = bool(self._unsent)
            if self._write_blocked:
                self._loop.add_writer(socket.fileno(), self._write)
            else:
                self._loop.remove_writer(socket.fileno())

    def _read(self) -> None:
        responses = []
        try:
            chunk = self._connection._sock.recv(_READ_BYTES)
            if not chunk:
                raise ConnectionError("the server closed the connection")
            data = self._received + chunk
            start = 0
            with suppress(EOFError):
                while start < len(data):
                    response, start = parse(data, start)
                    responses.append(response)
            self._received = data[start:]
            if len(responses) > len(self._waiting) or len(self._received) > _MAX_RESPONSE_BYTES:
                raise ValueError("the server sent more than was asked for")
        except _WOULD_BLOCK:
            return
        except (OSError, ValueError) as error:
            return self._fail(error)
        self._heard_at = time.monotonic()
        callbacks = [self._waiting.popleft() for _ in responses]
        if not self._waiting:
            self._connections.give_back(self._address, self._release(), self._lender)
        for on_response, response in zip(callbacks, responses, strict=True):
            on_response(response)

    def _set_timer(self, delay: float) -> None:
        self._cancel_timer()
        self._timer = self._loop.call_later(delay, self._on_timer)

    def _cancel_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer = None

    def _on_timer(self) -> None:
        self._timer = None
        self._connections.check_location()
        # The time is taken before the read, so that a later stall of this process does not count against the server.
        now = time.monotonic()
        if self._connection is not None:
            self._read()
        if not self._waiting:
            return
        left = self._heard_at + self._connections.timeout - now
        if left > 0:
            self._set_timer(min(left, self._connections.timeout))
        else:
            self._fail(TimeoutError(f"no response within {self._connections.timeout:g} s"))

    def _release(self) -> Any:
        """Detach the connection from the event loop, and return it. The result is None if there was none."""
        connection = self._connection
        self._connection = None
        self._attempt = None
        self._received = b""
        if connection is not None:
            self._loop.remove_reader(connection._sock.fileno())
            if self._write_blocked:
                self._loop.remove_writer(connection._sock.fileno())
        self._write_blocked = False
        return connection

    def _fail(self, error: Exception) -> None:
        # Commands are not retried here, because the server may have executed them.
        self._cancel_timer()
        if (connection := self._release()) is not None:
            connection.disconnect()
        waiting = self._waiting
        self._waiting = deque()
        self._unsent = bytearray()
        for on_response in waiting:
            on_response(error)
