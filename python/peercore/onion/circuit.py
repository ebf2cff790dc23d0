"""The two ends of a circuit, which carries many messages to one peer without a key agreement for each.

Key agreements are most of an onion packet's cost. On a circuit, the relays keep the keys from the opening packet.
`Circuit` is the sender's end. It keeps each message until the response arrives, pings a silent path (a *line*), and
resends on a new line if that one breaks. `InboundCircuit` is the destination's end.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import itertools
import math
import os
from collections.abc import Callable
from typing import Any, NamedTuple

from peercore import _core
from peercore.base.backoff import backoff_delay
from peercore.base.loop_io import io_of
from peercore.base.options import read_timeout
from peercore.base.wait_queue import Waiter, WaitQueue
from peercore.cbor import encode
from peercore.node.errors import MessageTooLarge, NodeClosed, NodeError, Unconfirmed
from peercore.onion.contents import MAX_MESSAGE_BYTES
from peercore.onion.inbox import ANSWER, RECEIPT, read_response

CELL: str = _core.CELL_TYPE
"""Type of the messages between nodes that carry a cell, or the id of a circuit that has ended."""
SESSION_BYTES = 8
_PING = 0
"""The frame number reserved for pings, which the peer echoes."""
_MAX_PENDING_BYTES = 8 << 20
"""Bytes of messages that await their response. Further senders wait."""
_OVERHEAD_BYTES = 8 << 10
"""Added to the size of each message, so that at most about 1000 await responses."""
_PING_AFTER_S = 1.0
_LOST_AFTER_S = 3.0
"""The silence after which a line is replaced. It doubles each time, since a large message may just take that long."""
_MAX_LOST_AFTER_S = 60.0
_REOPEN_AFTER_S = 0.1
"""The pause after a line has broken."""
_FIND_RELAYS_AFTER_S = 1.0
"""The pause after no line could be opened."""


class _Request(NamedTuple):
    """A message that awaits its response. `expires` is on the loop's clock.

    The C++ line resolves `response` when a frame with the message's number returns. `_expire` and `close` fail it.
    """

    body: bytes
    response: _core.LoopFuture
    expires: float
    timeout: float


class Circuit:
    """Carries messages to one peer over a fixed path of relays. `OnionRouter.open_circuit` returns it.

    Use it with ``async with``, or call `close`. It belongs to the node's event loop.

    When the path breaks, the circuit opens a new path and sends the unconfirmed messages again. It draws new relays for
    that, unless it was opened with ``path=``. The peer still handles each message once.
    """

    def __init__(
        self,
        destination: str,
        open_line: Callable[[Circuit, bytes], _core.CircuitLine],
        close_line: Callable[[_core.CircuitLine], None],
    ) -> None:
        self.destination = destination
        self._loop = asyncio.get_running_loop()
        self._driver = io_of(self._loop)
        self._open_line = open_line
        self._close_line = close_line
        self._session = os.urandom(SESSION_BYTES)  # the same on every line, so the peer can recognize resent messages
        self._numbers = itertools.count(_PING + 1)
        self._pending: dict[int, _Request] = {}
        self._pending_bytes = 0
        self._waiters = WaitQueue()  # the senders that wait for room, in the order of their calls
        self._room = asyncio.Event()  # only the first of them waits on this; the others wait for their turn
        self._expires = math.inf  # when the `_expiry` timer fires
        self._expiry: asyncio.TimerHandle | None = None
        # At most one of these two timers is set, and one is while messages are pending.
        self._ping_timer: asyncio.TimerHandle | None = None  # calls `_check_alive`; set only while there is a line
        self._reopen_timer: asyncio.TimerHandle | None = None  # calls `_reopen`; set only while there is none
        self._busy_since = 0.0  # when `_pending` last stopped being empty; silence before that does not count
        self._silent_lines = 0  # consecutive lines on which nothing arrived
        self._closed = False
        self._line: _core.CircuitLine | None = open_line(self, self._session)
        self._opened = self._line.heard  # `heard` starts as the line's creation time, and advances on receipt

    async def send(self, message_type: str, payload: Any = None, *, timeout: float = 30.0) -> bool:
        """Send a message, and return True once the peer has it. Messages arrive in the order of the calls.

        Raises
        ------
        Unconfirmed
            No confirmation has arrived within `timeout` seconds. If the message has left this node, it may still
            arrive.
        MessageTooLarge
            The message is larger than 2 MB.
        TypeError, ValueError
            The payload cannot be encoded.
        NodeClosed
            The circuit is closed.
        """
        await self._exchange({"type": message_type, "payload": payload, RECEIPT: []}, timeout)
        return True

    async def request(self, message_type: str, payload: Any = None, *, timeout: float = 30.0) -> Any:
        """Send a request, and return what the peer's handler returns.

        The method raises `RequestFailed` if the handler is missing or has raised an exception. The other errors are
        those of `send`.
        """
        return read_response(await self._exchange({"type": message_type, "payload": payload, ANSWER: []}, timeout))

    def close(self) -> None:
        """Close the circuit for good. Pending and later calls raise `NodeClosed`."""
        if self._closed:
            return
        self._closed = True
        # Only a timer or a new message reopens a line. Once the line is dropped, nothing calls `ended`, so no timer is
        # set again.
        for timer in (self._reopen_timer, self._expiry):
            if timer is not None:
                timer.cancel()
        self._drop_line()
        for request in self._pending.values():
            if not request.response.done():
                request.response.set_exception(NodeClosed("the circuit was closed"))
        self._wake()

    async def __aenter__(self) -> Circuit:
        return self

    async def __aexit__(self, kind: object, error: object, trace: object) -> None:
        self.close()

    # -- sending

    async def _exchange(self, message: dict[str, Any], timeout: float) -> bytes:
        """Send a message and return the encoded response. While it is in `_pending`, `_renew` can resend it."""
        body = encode(message)
        timeout = read_timeout(timeout)
        if len(body) > MAX_MESSAGE_BYTES:
            raise MessageTooLarge(f"an onion message may have at most {MAX_MESSAGE_BYTES} bytes, got {len(body)}")
        now = self._loop.time()
        if self._waiters or self._pending_bytes >= _MAX_PENDING_BYTES:
            await self._wait_for_room(timeout)
        if self._closed:
            raise NodeClosed("the circuit is closed")
        number = next(self._numbers)
        response = self._driver.new_future(direct=True)
        if not self._pending:
            self._busy_since = now
        self._pending[number] = _Request(body, response, now + timeout, timeout)
        self._pending_bytes += len(body) + _OVERHEAD_BYTES
        try:
            if now + timeout < self._expires:
                self._expire_at(now + timeout)
            if self._line is not None:
                try:
                    self._line.request(number, body, response)
                except NodeError:
                    self.ended()
                else:
                    self._watch_line()
            elif self._reopen_timer is None:  # otherwise `_reopen` sends this after the pause
                self._renew()
            result: bytes = await response
            return result
        except BaseException:
            # The call has timed out or was cancelled. `forget` stops waiting for the response, and returns False if
            # the message is still queued on this node. Only closing the line withdraws it then.
            if self._line is not None and not self._line.forget(number):
                self.ended()  # a line cannot skip a cell, so the other messages move to a new one
            raise
        finally:
            del self._pending[number]
            self._pending_bytes -= len(body) + _OVERHEAD_BYTES
            self._wake()

    async def _wait_for_room(self, timeout: float) -> None:
        async def wait(waiter: Waiter) -> None:
            await waiter.wait()
            while self._pending_bytes >= _MAX_PENDING_BYTES and not self._closed:
                self._room.clear()
                await self._room.wait()

        waiter = self._waiters.add()
        try:
            await asyncio.wait_for(wait(waiter), timeout)
        except TimeoutError:
            raise Unconfirmed(
                f"no room on the circuit within {timeout} seconds: too many responses are outstanding"
            ) from None
        finally:
            if not self._loop.is_closed():
                self._waiters.remove(waiter)

    def _wake(self) -> None:
        if not self._room.is_set() and not self._loop.is_closed():
            self._room.set()

    def _expire_at(self, when: float) -> None:
        """Set the timeout timer. One timer serves all messages, since nearly every response comes in time."""
        if self._expiry is not None:
            self._expiry.cancel()
        self._expiry = self._loop.call_at(when, self._expire)
        self._expires = when

    def _expire(self) -> None:
        now = self._loop.time()
        self._expires = math.inf
        self._expiry = None
        waiting = [request for request in self._pending.values() if not request.response.done()]
        for request in waiting:
            if request.expires <= now:
                why = f"nothing came back from {self.destination} within {request.timeout} seconds"
                request.response.set_exception(Unconfirmed(why))
        later = [request.expires for request in waiting if request.expires > now]
        if later:
            self._expire_at(min(later))

    # -- detecting and replacing a broken line

    def _watch_line(self) -> None:
        if self._ping_timer is None:
            self._ping_timer = self._loop.call_later(_PING_AFTER_S, self._check_alive)

    def _check_alive(self) -> None:
        """Check that the line is alive while messages are pending."""
        assert self._line is not None
        self._ping_timer = None
        if not self._pending:
            return
        heard = self._line.heard
        silent = self._loop.time() - max(self._busy_since, heard)
        if heard > self._opened:  # something has come over this line
            self._silent_lines = 0
        if silent > backoff_delay(self._silent_lines, _LOST_AFTER_S, _MAX_LOST_AFTER_S):
            self._silent_lines += 1
            self._renew()
            return
        if silent > _PING_AFTER_S / 2:
            with contextlib.suppress(NodeError):  # the queue is full, and what is in it serves as a ping
                self._line.write(_PING, b"")
        self._watch_line()

    def _reopen_after(self, pause: float) -> None:
        if self._reopen_timer is not None:
            self._reopen_timer.cancel()
        self._reopen_timer = self._loop.call_later(pause, self._reopen)

    def _reopen(self) -> None:
        """End the pause. If no message is pending, the next one opens the line."""
        self._reopen_timer = None
        if self._pending:
            self._renew()

    def _renew(self) -> None:
        """Open a new line and resend the pending messages. If that fails, `_reopen` tries again."""
        self._drop_line()
        try:
            self._line = self._open_line(self, self._session)
            self._opened = self._line.heard
        except NodeError:
            self._reopen_after(_FIND_RELAYS_AFTER_S)  # too few relays at the moment
            return
        self._watch_line()
        try:
            for number, request in self._pending.items():
                if not request.response.done():
                    self._line.request(number, request.body, request.response)
        except NodeError:
            self.ended()

    def _drop_line(self) -> None:
        if self._ping_timer is not None:
            self._ping_timer.cancel()
            self._ping_timer = None
        if self._line is not None:
            line = self._line
            self._line = None
            line.close()
            self._close_line(line)

    def ended(self) -> None:
        """Note that the current path has broken. Only the router and the circuit itself call this method.

        The circuit opens the next path when it needs one. It pauses first, because that path may fail as well.

        :meta private:
        """
        self._drop_line()
        self._reopen_after(_REOPEN_AFTER_S)


class InboundCircuit:
    """This node's end of a circuit that a peer has opened. Only the router creates and uses it.

    The function ``take_message`` receives each message's id, its body, and a function that sends the response.
    """

    def __init__(
        self,
        line: _core.CircuitLine,
        session: bytes,
        take_message: Callable[[bytes, bytes, Callable[[bytes], None]], None],
    ) -> None:
        self.line = line
        self._session = session
        self._take_message = take_message

    def take(self, number: int, body: bytes) -> None:
        """Handle one frame from the peer. A ping is echoed, and any other frame goes to ``take_message``."""
        if number == _PING:
            self._respond(number, b"")
        else:
            message_id = self._session + number.to_bytes(8, "big")
            self._take_message(message_id, body, functools.partial(self._respond, number))

    def _respond(self, number: int, body: bytes) -> None:
        if len(body) > MAX_MESSAGE_BYTES:
            body = encode({"failure": f"the response has {len(body)} bytes, more than {MAX_MESSAGE_BYTES}"})
        try:
            self.line.write(number, body)
        except NodeError:
            self.line.close()
