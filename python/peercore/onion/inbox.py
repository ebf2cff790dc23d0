"""What a node does with the messages that come to it over relays: each once, however often it is sent."""

from __future__ import annotations

import asyncio
import functools
import inspect
from collections import Counter, OrderedDict, deque
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from peercore import _core
from peercore.cbor import decode, encode
from peercore.node.errors import RequestFailed
from peercore.node.handlers import PLAIN, Handlers, failure_text
from peercore.onion.contents import BLOCK_BYTES, PIECE_ROOM, Assembly, cut
from peercore.onion.message import AnonymousMessage

Answer = Callable[[bytes], None]
"""Sends what a message is answered with."""

RECEIPT, ANSWER = "receipt", "answer"
"""Under one of them a message has the reply blocks for what it wants back."""
_MOST_REMEMBERED = 50_000
_MOST_ANSWER_BYTES = 16 << 20
_SMALL_ANSWER = 64
_MOST_ASKED = 16
"""Ways back that are kept for a message while it is handled, the newest: anybody may send one time and again."""
_FORGOTTEN = encode({"failure": "the answer has been sent and is not kept any more"})


def read_answer(body: bytes) -> Any:
    """Return the payload of an answer. Raises RequestFailed for a failure, and for what is no answer."""
    try:
        said = decode(body)
    except ValueError as error:
        raise RequestFailed(f"the answer does not decode: {error}") from None
    if not isinstance(said, dict) or "failure" in said:
        raise RequestFailed(str(said["failure"]) if isinstance(said, dict) else "the peer's answer is not a map")
    return said.get("payload")


def _are_blocks(value: Any) -> bool:
    return isinstance(value, list) and all(type(block) is bytes and len(block) == BLOCK_BYTES for block in value)


class _Said(NamedTuple):
    """What a message says."""

    type: str
    payload: Any
    blocks: list[bytes]
    is_request: bool

    @classmethod
    def read(cls, body: bytes) -> _Said:
        """Raises ValueError for what is no message."""
        said = decode(body)
        if not isinstance(said, dict) or not isinstance(said.get("type"), str):
            raise ValueError("a message is a map with a type")
        blocks: Any = said.get(ANSWER, said.get(RECEIPT, []))
        if blocks != [] and not _are_blocks(blocks):
            raise ValueError("these are no reply blocks")
        return cls(said["type"], said.get("payload"), blocks, ANSWER in said)


@dataclass
class _Handled:
    """A message that was given to a handler. answer: None until there is one; meanwhile `asked` collects what sends it,
    for each of the last times that the message came.
    """

    asked: list[Answer] = field(default_factory=list)
    answer: bytes | None = None


class Inbox:
    """Gives messages to the node's handlers and answers them.

    forward: sends a packet to a peer. of_links: types of messages that only links may bring: a packet in a packet
    would go over more relays than there may be.
    """

    def __init__(
        self,
        codec: _core.OnionCodec,
        handlers: Handlers,
        forward: Callable[[str, bytes], None],
        of_links: frozenset[str],
    ) -> None:
        self._codec = codec
        self._handlers = handlers
        self._forward = forward
        self._of_links = of_links
        self._pieces = Assembly()
        self._handled: OrderedDict[bytes, _Handled] = OrderedDict()
        self._kept: deque[_Handled] = deque()  # with an answer that is not small, the oldest first
        self._answer_bytes = 0
        self.counts = Counter(delivered=0, repeated=0, unreadable=0)

    def take(self, content: bytes) -> None:
        """Take what a packet brought."""
        try:
            whole = self._pieces.add(content)
            if whole is None:
                return
            message_id, said = whole[0], _Said.read(whole[1])
        except ValueError:
            self.counts["unreadable"] += 1
            return
        answer = functools.partial(self._send, message_id, said.blocks)
        if message_id in self._handled:
            self._repeat(message_id, answer)
        else:
            self._handlers.context.copy().run(self._deliver, message_id, said, answer)

    def take_message(self, message_id: bytes, body: bytes, answer: Answer) -> None:
        """Take a message that came over a circuit."""
        if message_id in self._handled:
            self._repeat(message_id, answer)
            return
        try:
            said = _Said.read(body)
        except ValueError:
            self.counts["unreadable"] += 1
        else:
            self._handlers.context.copy().run(self._deliver, message_id, said, answer)

    def _repeat(self, message_id: bytes, answer: Answer) -> None:
        """Answer once more: what was sent back has not come through."""
        self.counts["repeated"] += 1
        handled = self._handled[message_id]
        if handled.answer is None:
            handled.asked = [*handled.asked[1 - _MOST_ASKED :], answer]
        else:
            answer(handled.answer)

    def _deliver(self, message_id: bytes, said: _Said, answer: Answer) -> None:
        if said.type in self._of_links:
            self.counts["unreadable"] += 1
            return
        if len(self._handled) >= _MOST_REMEMBERED:
            self._forget_oldest()
        handled = self._handled[message_id] = _Handled([answer])
        self.counts["delivered"] += 1

        def reply(payload: Any) -> bool:
            return said.is_request and self._finish(message_id, handled, {"payload": payload})

        message = AnonymousMessage(said.type, said.payload, message_id.hex(), reply)
        try:
            result = self._handlers.begin(message)
            if not said.is_request:  # only now: what the process dies of was not delivered
                self._finish(message_id, handled, {})
            if type(result) not in PLAIN and inspect.isawaitable(result):
                self._handlers.start(self._wait(message_id, handled, message, result))
            elif said.is_request:
                self._finish(message_id, handled, {"payload": result})
        except Exception as error:  # of the handler, and logged, or because its result has no CBOR form
            self._fail(message_id, handled, error)

    def _forget_oldest(self) -> None:
        """Forget a message that is answered: the others are being handled, and must not be once more."""
        for _ in range(len(self._handled)):
            message_id, handled = self._handled.popitem(last=False)
            if handled.answer is not None:
                return
            self._handled[message_id] = handled

    async def _wait(
        self, message_id: bytes, handled: _Handled, message: AnonymousMessage, work: Awaitable[Any]
    ) -> None:
        try:
            message.reply(await self._handlers.finish(message, work))
        except Exception as error:
            self._fail(message_id, handled, error)
        except asyncio.CancelledError:
            self._finish(message_id, handled, {"failure": "the handler was cancelled"})
            raise

    def _fail(self, message_id: bytes, handled: _Handled, error: Exception) -> None:
        self._finish(message_id, handled, {"failure": failure_text(error)})

    def _finish(self, message_id: bytes, handled: _Handled, answer: dict[str, Any]) -> bool:
        """Answer a message; False if that has happened already. Raises TypeError and ValueError as `cbor.encode`."""
        if handled.answer is not None:
            return False
        handled.answer = encode(answer)
        for send in handled.asked:
            send(handled.answer)
        handled.asked.clear()
        if len(handled.answer) > _SMALL_ANSWER:
            self._keep(handled, len(handled.answer))
        return True

    def _keep(self, handled: _Handled, size: int) -> None:
        self._kept.append(handled)
        self._answer_bytes += size
        while self._answer_bytes > _MOST_ANSWER_BYTES:
            oldest = self._kept.popleft()
            self._answer_bytes -= len(oldest.answer or b"")
            oldest.answer = _FORGOTTEN

    def _send(self, message_id: bytes, blocks: list[bytes], answer: bytes) -> None:
        if len(answer) > len(blocks) * PIECE_ROOM:
            answer = encode({"failure": f"the answer has {len(answer)} bytes, more than `max_answer`"})
        for block, piece in zip(blocks, cut(message_id, answer), strict=False):
            first, packet = self._codec.write_answer(block, piece)
            self._forward(first.hex(), packet)
