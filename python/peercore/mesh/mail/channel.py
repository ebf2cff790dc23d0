"""How a holder's letters travel: in batches, and singly to 0.7.0 (docs/internals/formats/mesh_mail.md)."""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import Awaitable, Callable, Iterable
from typing import TYPE_CHECKING, Any, TypeVar

from peercore.base import clock
from peercore.mailbox.errors import REFUSALS, MailboxError
from peercore.mesh.mail.letter import BATCH_TYPE, MAX_BATCH, MAX_BATCH_BYTES, PROGRESS_TYPE, REQUEST_TYPE
from peercore.mesh.mail.order import EPOCH_BYTES
from peercore.mesh.member_list import BATCHES
from peercore.node.errors import NodeError

if TYPE_CHECKING:
    from peercore.mesh.mail.inbox import Inbox
    from peercore.mesh.member_list import MemberList
    from peercore.node.message import Message
    from peercore.node.protocol import Protocol

_Item = TypeVar("_Item")

_FIRST_BATCH_BYTES = 16 << 10
_ITEM_BYTES = 32
_QUICK_S = 0.5
"""No verdict comes before a whole batch has arrived. So batches grow only while verdicts come within this time."""
_SMALL_BYTES = 4096  # a larger batch yields to other small messages
FAILURES = (NodeError, OSError, asyncio.TimeoutError)

OnVerdicts = Callable[[int, list[Any]], object]
"""Gets the place of a letter in its batch, and the verdicts on it and on the following ones. Each comes once."""


class Channel:
    """Requests have no timeout, which no large letter or slow handler would fit. A route ends a futile wait."""

    def __init__(self, protocol: Protocol, members: MemberList, inbox: Inbox) -> None:
        self._node = protocol.node
        self._members = members
        self._inbox = inbox
        self._numbers = itertools.count()
        self._offers: dict[tuple[str, int], OnVerdicts] = {}  # under way, by receiver and number
        self._grown: dict[str, tuple[int, float]] = {}  # by peer: the bytes of its batches, and until when
        protocol.claim(PROGRESS_TYPE, self._on_progress)

    def takes_batches(self, peer_id: str) -> bool:
        """Return whether a peer takes more than one letter at a time, and letters without a seal."""
        return peer_id == self._node.peer_id or self._members.understands(peer_id, BATCHES)

    def batch_for(self, peer_id: str, letters: Iterable[_Item]) -> list[_Item]:
        """Return as many of the first letters as travel to a peer together."""
        return first_of(letters, MAX_BATCH if self.takes_batches(peer_id) else 1, self._batch_bytes(peer_id))

    async def offer(
        self, receiver: str, skipped_in: bytes | None, sender: str, items: list[list[Any]], on_verdicts: OnVerdicts
    ) -> Any:
        """Offer one sender's letters. Return None, or the response that has ended the batch early. Raises NodeError.

        An item is ``[serial, envelope]`` or ``[serial, type, payload]``. A verdict is True for a handled letter, or
        else ``["skip", epoch]`` or ``["refused", text]``.
        """
        taken, size, begun = 0, _size_of(items), clock.monotonic()

        def take(start: int, verdicts: list[Any]) -> None:
            nonlocal taken
            if not taken:
                self._on_first_verdict(receiver, size, begun)
            new = verdicts[taken - start : len(items) - start] if 0 <= start <= taken else []
            if new := list(itertools.takewhile(_is_verdict, new)):
                taken += len(new)
                on_verdicts(taken - len(new), new)

        if receiver == self._node.peer_id:
            response = await self._inbox.receive(receiver, skipped_in, sender, items, take)
        elif len(items) == 1 and len(items[0]) == 2 and not self.takes_batches(receiver):
            single = await self.request(receiver, "offer", skipped_in, items[0][1])
            verdict = True if word_of(single) == "handled" else single
            response = ["taken", [verdict], None] if _is_verdict(verdict) else single
        else:
            key = receiver, next(self._numbers)
            self._offers[key] = take
            try:
                response = await self._request_batch(receiver, size, "offer", key[1], skipped_in, sender, items)
            finally:
                del self._offers[key]
        match response:
            case ["taken", list(verdicts), ending, *_]:
                take(0, verdicts)
                if taken or ending is not None:
                    return ending
        return response or ["invalid", "the response is empty"]

    async def ask_for_handlers(self, receiver: str, skipped_in: bytes | None) -> Any:
        """Return a receiver's response to an offer without a letter."""
        if receiver == self._node.peer_id:
            return await self._inbox.receive_one(receiver, skipped_in, None)
        return await self.request(receiver, "offer", skipped_in, None)

    async def put(self, hub: str, receiver: str, items: list[list[bytes]]) -> list[Any]:
        """Give a hub letters, each as ``[serial, envelope]``. Return its responses to the first ones, at least one."""
        if not self.takes_batches(hub):
            return [await self.request(hub, "put", receiver, *items[0])]
        size = _size_of(items)
        begun = clock.monotonic()
        match response := await self._request_batch(hub, size, "put", receiver, items):
            case ["taken", [_, *_] as states, *_]:
                self._on_first_verdict(hub, size, begun)
                return list(states[: len(items)])
        return [response]

    async def request(self, peer_id: str, *request: Any) -> Any:
        """Make a request that all releases know."""
        return await self._node.request(peer_id, REQUEST_TYPE, request, timeout=None)

    def _request_batch(self, peer_id: str, size: int, *request: Any) -> Awaitable[Any]:
        if size > _SMALL_BYTES:
            return self._node.request(peer_id, BATCH_TYPE, request, timeout=None, priority="low")
        return self._node.request(peer_id, BATCH_TYPE, request, timeout=None)

    def _batch_bytes(self, peer_id: str) -> int:
        size, until = self._grown.get(peer_id, (0, 0.0))
        return size if clock.monotonic() < until else _FIRST_BATCH_BYTES

    def _on_first_verdict(self, peer_id: str, size: int, begun: float) -> None:
        if 2 * size > _FIRST_BATCH_BYTES:
            now = clock.monotonic()
            self._grown = {key: each for key, each in self._grown.items() if each[1] > now and key != peer_id}
            if now < begun + _QUICK_S:
                self._grown[peer_id] = min(2 * size, MAX_BATCH_BYTES), now + 2 * _QUICK_S

    def _on_progress(self, message: Message) -> None:
        match message.payload:
            case [int(number), int(start), list(verdicts), *_] if take := self._offers.get((message.sender, number)):
                take(start, verdicts)


def first_of(letters: Iterable[_Item], count: int, size: int) -> list[_Item]:
    """Return up to `count` of the first letters, of `size` bytes in all, and at least one if there is any."""
    batch: list[Any] = []
    for letter in itertools.islice(letters, count):
        batch.append(letter)
        size -= batch[-1].size + _ITEM_BYTES
        if size < 0:
            return batch[:-1] or batch
    return batch


def _size_of(items: list[list[Any]]) -> int:
    return sum(len(item[-1]) + _ITEM_BYTES for item in items)


def word_of(response: Any) -> Any:
    """Return the first field of a response."""
    return response[0] if type(response) is list and response else None


def refusal_in(response: Any) -> NodeError:
    """Return the error that a response stands for."""
    match response:
        case [str(reason), str(text), *_] if reason in REFUSALS:
            return REFUSALS[reason](text[:1000])
    return MailboxError("the member's response is not one of the mail protocol")


def _is_verdict(verdict: Any) -> bool:
    match verdict:
        case True | ["refused", str(), *_]:
            return True
        case ["skip", bytes(epoch), *_]:
            return len(epoch) == EPOCH_BYTES
    return False
