"""Delivers incoming onion messages to the node's handlers, once each, and sends the responses.

A sender that gets no response resends its message with the same id over another path. The inbox remembers recent ids
and caches their responses, so a duplicate is answered without running the handler again. `OnionRouter` calls `take` for
packets, and circuits call `take_message`.
"""

from __future__ import annotations

import functools
from collections import Counter, OrderedDict, deque
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from peercore import _core
from peercore.cbor import decode, encode
from peercore.node.base_protocol import BaseProtocol
from peercore.node.errors import RequestFailed
from peercore.onion.contents import BLOCK_BYTES, PIECE_ROOM, Assembly, cut
from peercore.onion.message import AnonymousMessage

Respond = Callable[[bytes], None]
"""Sends the response to a message."""

RECEIPT = "receipt"
"""The key of a one-way message's reply blocks."""
ANSWER = "answer"
"""The key of a request's reply blocks."""
_MAX_REMEMBERED = 50_000
_MAX_RESPONSE_BYTES = 16 << 20  # the total size of cached responses
_SMALL_RESPONSE_BYTES = 64  # responses up to this size do not count towards that total
_MAX_RETURN_PATHS = 16
"""The newest return paths that are kept for a message while it is handled: a peer may repeat it without end."""
_FORGOTTEN = encode({"failure": "the response has been sent and is not kept any more"})


def read_response(body: bytes) -> Any:
    """Return the payload of a response. Raises RequestFailed for a failure or a malformed response."""
    try:
        decoded = decode(body)
    except ValueError as error:
        raise RequestFailed(f"the response does not decode: {error}") from None
    if not isinstance(decoded, dict) or "failure" in decoded:
        raise RequestFailed(
            str(decoded["failure"]) if isinstance(decoded, dict) else "the peer's response is not a map"
        )
    return decoded.get("payload")


def _are_blocks(value: Any) -> bool:
    return isinstance(value, list) and all(type(block) is bytes and len(block) == BLOCK_BYTES for block in value)


class _Message(NamedTuple):
    """A decoded message."""

    type: str
    payload: Any
    blocks: list[bytes]
    is_request: bool

    @classmethod
    def read(cls, body: bytes) -> _Message:
        """Raises ValueError if it is malformed."""
        decoded = decode(body)
        if not isinstance(decoded, dict) or not isinstance(decoded.get("type"), str):
            raise ValueError("an onion message must be a map with a type")
        blocks: Any = decoded.get(ANSWER, decoded.get(RECEIPT, []))
        if blocks != [] and not _are_blocks(blocks):
            raise ValueError("the reply blocks are malformed")
        return cls(decoded["type"], decoded.get("payload"), blocks, ANSWER in decoded)


@dataclass
class _Handled:
    """A message that was given to a handler. Until it has a response, `return_paths` collects the return paths."""

    return_paths: list[Respond] = field(default_factory=list)
    response: bytes | None = None


class Inbox:
    """Gives messages to the node's handlers and sends the responses.

    `forward` sends a packet to a peer. `link_only` lists the message types that are rejected inside an onion message,
    because nesting packets would bypass the limit on a path's length.
    """

    def __init__(
        self,
        codec: _core.OnionCodec,
        protocol: BaseProtocol,
        forward: Callable[[str, bytes], None],
        link_only: frozenset[str],
    ) -> None:
        self._codec = codec
        self._protocol = protocol
        self._forward = forward
        self._link_only = link_only
        self._pieces = Assembly()
        self._handled: OrderedDict[bytes, _Handled] = OrderedDict()
        self._kept: deque[_Handled] = deque()  # with a response that is not small, the oldest first
        self._response_bytes = 0
        self.counts = Counter(delivered=0, repeated=0, unreadable=0)

    def take(self, content: bytes) -> None:
        """Add a packet's decrypted content, and deliver the message if it is complete."""
        try:
            whole = self._pieces.add(content)
            if whole is None:
                return
            message_id = whole[0]
            decoded = _Message.read(whole[1])
        except ValueError:
            self.counts["unreadable"] += 1
            return
        respond = functools.partial(self._send, message_id, decoded.blocks)
        if message_id in self._handled:
            self._repeat(message_id, respond)
        else:
            self._deliver(message_id, decoded, respond)

    def take_message(self, message_id: bytes, body: bytes, respond: Respond) -> None:
        """Take a message that came over a circuit."""
        if message_id in self._handled:
            self._repeat(message_id, respond)
            return
        try:
            decoded = _Message.read(body)
        except ValueError:
            self.counts["unreadable"] += 1
        else:
            self._deliver(message_id, decoded, respond)

    def _repeat(self, message_id: bytes, respond: Respond) -> None:
        """Answer a duplicate from the cache, or remember its return path if the handler is still running."""
        self.counts["repeated"] += 1
        handled = self._handled[message_id]
        if handled.response is None:
            handled.return_paths = [*handled.return_paths[1 - _MAX_RETURN_PATHS :], respond]
        else:
            respond(handled.response)

    def _deliver(self, message_id: bytes, decoded: _Message, respond: Respond) -> None:
        if decoded.type in self._link_only:
            self.counts["unreadable"] += 1
            return
        if len(self._handled) >= _MAX_REMEMBERED:
            self._forget_oldest()
        handled = self._handled[message_id] = _Handled([respond])
        self.counts["delivered"] += 1

        def reply(payload: Any) -> bool:
            return decoded.is_request and self._finish(message_id, handled, {"payload": payload})

        def fail(text: str) -> None:
            self._finish(message_id, handled, {"failure": text})

        self._protocol.deliver(AnonymousMessage(decoded.type, decoded.payload, message_id.hex(), reply), reply, fail)
        if not decoded.is_request:  # only now: a message that kills the process must not be confirmed
            self._finish(message_id, handled, {})

    def _forget_oldest(self) -> None:
        """Forget a message that has its response: the others are being handled, and must not run twice."""
        for _ in range(len(self._handled)):
            message_id, handled = self._handled.popitem(last=False)
            if handled.response is not None:
                return
            self._handled[message_id] = handled

    def _finish(self, message_id: bytes, handled: _Handled, response: dict[str, Any]) -> bool:
        """Respond to a message; False if that has happened already. Raises what `cbor.encode` raises."""
        if handled.response is not None:
            return False
        handled.response = encode(response)
        for send in handled.return_paths:
            send(handled.response)
        handled.return_paths.clear()
        if len(handled.response) > _SMALL_RESPONSE_BYTES:
            self._keep(handled, len(handled.response))
        return True

    def _keep(self, handled: _Handled, size: int) -> None:
        """Account for a cached response. Over the limit, the oldest are replaced by an error, but their ids stay."""
        self._kept.append(handled)
        self._response_bytes += size
        while self._response_bytes > _MAX_RESPONSE_BYTES:
            oldest = self._kept.popleft()
            self._response_bytes -= len(oldest.response or b"")
            oldest.response = _FORGOTTEN

    def _send(self, message_id: bytes, blocks: list[bytes], response: bytes) -> None:
        """Send a response with one piece per reply block, or an error if the blocks are too few."""
        if len(response) > len(blocks) * PIECE_ROOM:
            response = encode({"failure": f"the response has {len(response)} bytes, more than `max_answer`"})
        for block, piece in zip(blocks, cut(message_id, response), strict=False):
            first, packet = self._codec.write_answer(block, piece)
            self._forward(first.hex(), packet)
