"""Circuits: relays that keep their keys for one sender, so that a message costs some ciphers and no key agreement."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import itertools
import math
import os
from collections import deque
from collections.abc import Callable
from types import TracebackType
from typing import Any, NamedTuple

from peercore import _core
from peercore.base.loop_io import io_of
from peercore.base.waiting import wait_for
from peercore.cbor import encode
from peercore.node.arguments import read_timeout
from peercore.node.errors import MessageTooLarge, NodeClosed, NodeError, Unconfirmed
from peercore.onion.contents import LONGEST_MESSAGE
from peercore.onion.inbox import ANSWER, RECEIPT, read_answer

CELL: str = _core.CELL_TYPE
"""Type of the messages between nodes that carry a cell, or the id of a circuit that has ended."""
SESSION_BYTES = 8
_SIGN_OF_LIFE = 0
"""Number of a frame that wants the same one back."""
_MOST_PENDING = 8 << 20
"""Bytes of what waits for its answer. Beyond that others wait for their turn."""
_QUESTION_BYTES = 8 << 10
"""Added to the size of each message, so that at most about 1000 wait for answers."""
_PING_AFTER_S = 1.0
_LOST_AFTER_S = 3.0
"""Without a sign. Twice as long after each time that was in vain: what is large may just take that long."""
_LONGEST_PATIENCE_S = 60.0
_AGAIN_S = 0.1


class _Question(NamedTuple):
    """What waits for its answer. expires: on the loop's clock."""

    body: bytes
    answer: _core.LoopFuture
    expires: float
    timeout: float


class Circuit:
    """Messages to one peer over relays that know the way already. Made by `OnionRouter.open_circuit`.

    When it breaks, another one takes its place, over other relays, and what was not answered is sent again. The peer
    handles it once all the same. Belongs to the node's event loop.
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
        self._session = os.urandom(SESSION_BYTES)
        self._numbers = itertools.count(_SIGN_OF_LIFE + 1)
        self._pending: dict[int, _Question] = {}
        self._pending_bytes = 0
        self._turns: deque[asyncio.Future[None]] = deque()  # of those for whom there is no room
        self._expires = math.inf
        self._expiry: asyncio.TimerHandle | None = None
        self._watch: asyncio.TimerHandle | None = None
        self._asked = 0.0  # when the first of those that wait did
        self._patience = _LOST_AFTER_S
        self._closed = False
        self._line: _core.CircuitLine | None = open_line(self, self._session)
        self._opened = self._line.heard

    # -- what callers use

    async def send(self, message_type: str, payload: Any = None, *, timeout: float = 30.0) -> bool:
        """Send a message; True when the peer has it. Messages arrive in the order of the calls.

        Raises Unconfirmed after `timeout` seconds, when it may still arrive if it has left this node; MessageTooLarge,
        NodeClosed, and TypeError or ValueError for a payload that cannot be encoded.
        """
        await self._ask({"type": message_type, "payload": payload, RECEIPT: []}, timeout)
        return True

    async def request(self, message_type: str, payload: Any = None, *, timeout: float = 30.0) -> Any:
        """Ask the peer; return what its handler returns. Raises what `send` raises, and RequestFailed."""
        return read_answer(await self._ask({"type": message_type, "payload": payload, ANSWER: []}, timeout))

    def close(self) -> None:
        """End the circuit. What waits for an answer fails with NodeClosed."""
        if self._closed:
            return
        self._closed = True
        for timer in (self._watch, self._expiry):
            if timer is not None:
                timer.cancel()
        self._drop_line()
        for question in self._pending.values():
            if not question.answer.done():
                question.answer.set_exception(NodeClosed("the circuit was closed"))
        self._admit()  # to be told the same

    async def __aenter__(self) -> Circuit:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    # -- sending

    async def _ask(self, message: dict[str, Any], timeout: float) -> bytes:
        body, timeout = encode(message), read_timeout(timeout)
        if len(body) > LONGEST_MESSAGE:
            raise MessageTooLarge(f"at most {LONGEST_MESSAGE} bytes go this way at once, got {len(body)}")
        now = self._loop.time()
        if self._turns or self._pending_bytes >= _MOST_PENDING:
            await self._take_turn(timeout)
        if self._closed:
            self._admit()
            raise NodeClosed("the circuit is closed")
        number = next(self._numbers)
        answer = self._driver.new_future(direct=True)
        if not self._pending:
            self._asked = now
        self._pending[number] = _Question(body, answer, now + timeout, timeout)
        self._pending_bytes += len(body) + _QUESTION_BYTES
        try:
            if self._turns:
                self._admit()  # there may be room for the next one, too
            if now + timeout < self._expires:
                self._expire_at(now + timeout)
            if self._line is not None:
                try:
                    self._line.ask(number, body, answer)
                except NodeError:
                    self.ended()
            elif self._watch is None:
                self._renew()
            if self._watch is None:
                self._watch = self._loop.call_later(_PING_AFTER_S, self._look)
            said: bytes = await answer
            return said
        except BaseException:
            if self._line is not None and not self._line.forget(number):
                self.ended()  # no cell can be left out of a line, so the others' questions take the next one
            raise
        finally:
            del self._pending[number]
            self._pending_bytes -= len(body) + _QUESTION_BYTES
            if self._turns:
                self._admit()

    # -- waiting: for room, in the order of the calls, and for answers

    async def _take_turn(self, timeout: float) -> None:
        turn = self._loop.create_future()
        self._turns.append(turn)
        try:
            await wait_for(turn, timeout)
        except BaseException as error:
            self._turns.remove(turn)
            self._admit()  # it may have been this one's turn
            if isinstance(error, asyncio.TimeoutError):
                raise Unconfirmed(
                    f"no room on the circuit within {timeout} seconds: too much waits for answers"
                ) from None
            raise
        self._turns.remove(turn)

    def _admit(self) -> None:
        turn = next((turn for turn in self._turns if not turn.done()), None)
        has_room = self._closed or self._pending_bytes < _MOST_PENDING
        if turn is not None and has_room and not self._loop.is_closed():
            turn.set_result(None)

    def _expire_at(self, when: float) -> None:
        """Have one timer for all answers: nearly every one comes in time."""
        if self._expiry is not None:
            self._expiry.cancel()
        self._expires, self._expiry = when, self._loop.call_at(when, self._expire)

    def _expire(self) -> None:
        now = self._loop.time()
        self._expires, self._expiry = math.inf, None
        waiting = [question for question in self._pending.values() if not question.answer.done()]
        for question in waiting:
            if question.expires <= now:
                why = f"nothing came back from {self.destination} within {question.timeout} seconds"
                question.answer.set_exception(Unconfirmed(why))
        later = [question.expires for question in waiting if question.expires > now]
        if later:
            self._expire_at(min(later))

    # -- finding out that it is broken, and mending it

    def _look(self) -> None:
        """While something waits for an answer, see that the circuit is there."""
        self._watch = None
        if not self._pending:
            return
        heard = self._line.heard if self._line is not None else 0.0
        silent = self._loop.time() - max(self._asked, heard)
        if heard > self._opened:  # something has come over this line
            self._patience = _LOST_AFTER_S
        if self._line is None:
            self._renew()
        elif silent > self._patience:
            self._patience = min(2 * self._patience, _LONGEST_PATIENCE_S)
            self._renew()
        elif silent > _PING_AFTER_S / 2:
            with contextlib.suppress(NodeError):  # much waits already: that is a question, too
                self._line.write(_SIGN_OF_LIFE, b"")
        if self._watch is None:
            self._watch = self._loop.call_later(_PING_AFTER_S, self._look)

    def _renew(self) -> None:
        self._drop_line()
        try:
            self._line = self._open_line(self, self._session)
            self._opened = self._line.heard
        except NodeError:
            return  # too few relays are there, for the moment
        try:
            for number, question in self._pending.items():
                if not question.answer.done():
                    self._line.ask(number, question.body, question.answer)
        except NodeError:
            self.ended()

    def _drop_line(self) -> None:
        if self._line is not None:
            line, self._line = self._line, None
            line.close()
            self._close_line(line)

    def ended(self) -> None:
        """Note that the circuit is over. The next one begins when it is needed, and not at once: it may end as well."""
        self._drop_line()
        if self._watch is not None:
            self._watch.cancel()
        self._watch = self._loop.call_later(_AGAIN_S, self._look)


class Guest:
    """The other end of somebody's circuit. take_message: given an id, a body, and what sends the answer.

    line: its way back.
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
        """Take a frame."""
        if number == _SIGN_OF_LIFE:
            self._answer(number, b"")
        else:
            message_id = self._session + number.to_bytes(8, "big")
            self._take_message(message_id, body, functools.partial(self._answer, number))

    def _answer(self, number: int, body: bytes) -> None:
        if len(body) > LONGEST_MESSAGE:
            body = encode({"failure": f"the answer has {len(body)} bytes, more than {LONGEST_MESSAGE}"})
        try:
            self.line.write(number, body)
        except NodeError:
            self.line.close()
