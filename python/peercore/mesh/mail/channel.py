"""The client side of the mail protocol (docs/internals/formats/mesh_mail.md).

`Route` and `Outgoing` should not need to know what kind of peer they talk to. `Channel` sends batches to other
members, and calls the local `Inbox` for letters to this member itself.

It also adapts the batch size to the link. No verdict comes before a whole batch has arrived, so a large batch on a slow
link would look like an unresponsive receiver. Batches start small, and double only while verdicts come quickly.
"""

from __future__ import annotations

import itertools
from collections.abc import Awaitable, Callable, Iterable
from typing import TYPE_CHECKING, Any

from peercore.base import clock
from peercore.mailbox.errors import REFUSALS, MailboxError
from peercore.mesh.mail.letter import BATCH_TYPE, MAX_BATCH, MAX_BATCH_BYTES, PROGRESS_TYPE, REQUEST_TYPE
from peercore.mesh.mail.order import EPOCH_BYTES
from peercore.node.errors import NodeError

if TYPE_CHECKING:
    from peercore.mesh.mail.inbox import Inbox
    from peercore.node.message import Message
    from peercore.node.protocol import Protocol


_FIRST_BATCH_BYTES = 16 << 10
_ITEM_OVERHEAD_BYTES = 32  # the estimated size of a letter's serial and framing
_FAST_RESPONSE_S = 0.5  # batches grow only while the first verdict comes within this time
_SMALL_BYTES = 4096  # a larger batch is sent with low priority, so that it does not delay small messages
FAILURES = (NodeError, OSError)  # the errors after which a request is worth retrying

OnVerdicts = Callable[[int, list[Any]], object]
"""Receives an index into the batch, and the verdicts from that index on. Each verdict is reported once."""


class Channel:
    """Sends a member's mail requests.

    Requests have no timeout, since none would suit both large letters and slow handlers. The route cancels them
    instead.
    """

    def __init__(self, protocol: Protocol, inbox: Inbox) -> None:
        self._node = protocol.node
        self._inbox = inbox
        self._numbers = itertools.count()
        self._offers: dict[tuple[str, int], OnVerdicts] = {}  # the offers in progress, by receiver and offer number
        # By peer: its raised batch size in bytes, and when that expires.
        self._batch_limits: dict[str, tuple[int, float]] = {}
        protocol.claim(PROGRESS_TYPE, self._on_progress)

    def batch_for[Item](self, peer_id: str, letters: Iterable[Item]) -> list[Item]:
        """Return as many of the first letters as fit into one request to a peer."""
        return first_batch(letters, MAX_BATCH, self._batch_bytes(peer_id))

    async def offer(
        self, receiver: str, skipped_in: bytes | None, sender: str, items: list[list[Any]], on_verdicts: OnVerdicts
    ) -> Any:
        """Offer one sender's letters. Return None, or the response that has ended the batch early. Raises NodeError.

        An item is ``[serial, envelope]`` or ``[serial, type, payload]``. A verdict is True for a handled letter, or
        else ``["skip", epoch]`` or ``["refused", text]``.
        """
        reported = 0
        size = _size_of(items)
        sent_at = clock.monotonic()

        def report(start: int, verdicts: list[Any]) -> None:
            """Pass on the verdicts that are new. The final response repeats those of the progress messages."""
            nonlocal reported
            if not reported:
                self._adapt_batch_size(receiver, size, sent_at)
            new = verdicts[reported - start : len(items) - start] if 0 <= start <= reported else []
            if new := list(itertools.takewhile(_is_verdict, new)):
                reported += len(new)
                on_verdicts(reported - len(new), new)

        if receiver == self._node.peer_id:
            response = await self._inbox.receive(receiver, skipped_in, sender, items, report)
        else:
            key = receiver, next(self._numbers)
            self._offers[key] = report
            try:
                response = await self._request_batch(receiver, size, "offer", key[1], skipped_in, sender, items)
            finally:
                del self._offers[key]

        match response:
            case ["taken", list(verdicts), ending, *_]:
                report(0, verdicts)
                if reported or ending is not None:
                    return ending
        return response or ["invalid", "the response is empty"]

    async def ask_for_handlers(self, receiver: str, skipped_in: bytes | None) -> Any:
        """Make an empty offer. The response is "rewind" if the receiver's epoch has changed, and "skip" if not."""
        if receiver == self._node.peer_id:
            return self._inbox.on_empty_offer(skipped_in)
        return await self.request(receiver, "offer", skipped_in, None)

    async def put(self, hub: str, receiver: str, items: list[list[bytes]]) -> list[Any]:
        """Give a hub letters, each as ``[serial, envelope]``. Return its responses to the first ones, at least one."""
        size = _size_of(items)
        sent_at = clock.monotonic()
        match response := await self._request_batch(hub, size, "put", receiver, items):
            case ["taken", [_, *_] as states, *_]:
                self._adapt_batch_size(hub, size, sent_at)
                return list(states[: len(items)])
        return [response]

    async def request(self, peer_id: str, *request: Any) -> Any:
        """Make a request that is not a batch."""
        return await self._node.request(peer_id, REQUEST_TYPE, request, timeout=None)

    def _request_batch(self, peer_id: str, size: int, *request: Any) -> Awaitable[Any]:
        if size > _SMALL_BYTES:
            return self._node.request(peer_id, BATCH_TYPE, request, timeout=None, priority="low")
        return self._node.request(peer_id, BATCH_TYPE, request, timeout=None)

    def _batch_bytes(self, peer_id: str) -> int:
        size, until = self._batch_limits.get(peer_id, (0, 0.0))
        return size if clock.monotonic() < until else _FIRST_BATCH_BYTES

    def _adapt_batch_size(self, peer_id: str, size: int, sent_at: float) -> None:
        """Double a peer's batch size after a quick response, and reset it after a slow one."""
        if 2 * size > _FIRST_BATCH_BYTES:  # a small batch says nothing about the bandwidth
            now = clock.monotonic()
            self._batch_limits = {
                other_id: (limit, expires_at)
                for other_id, (limit, expires_at) in self._batch_limits.items()
                if expires_at > now and other_id != peer_id
            }
            if now < sent_at + _FAST_RESPONSE_S:
                self._batch_limits[peer_id] = min(2 * size, MAX_BATCH_BYTES), now + 2 * _FAST_RESPONSE_S

    def _on_progress(self, message: Message) -> None:
        """Receive verdicts that the receiver sends ahead of its response, for example before a slow handler."""
        match message.payload:
            case [int(number), int(start), list(verdicts), *_] if report := self._offers.get((message.sender, number)):
                report(start, verdicts)


def first_batch[Item](letters: Iterable[Item], count: int, size: int) -> list[Item]:
    """Return up to `count` of the first letters, of `size` bytes in all, and at least one if there is any."""
    batch: list[Any] = []
    for letter in itertools.islice(letters, count):
        batch.append(letter)
        size -= batch[-1].size + _ITEM_OVERHEAD_BYTES
        if size < 0:
            return batch[:-1] or batch
    return batch


def _size_of(items: list[list[Any]]) -> int:
    return sum(len(item[-1]) + _ITEM_OVERHEAD_BYTES for item in items)


def status_of(response: Any) -> Any:
    """Return a response's status, such as "stored" or "skip", or None if the response is malformed."""
    return response[0] if type(response) is list and response else None


def error_from(response: Any) -> NodeError:
    """Return the exception to raise for an error response, or for a malformed one."""
    match response:
        case [str(reason), str(text), *_] if reason in REFUSALS:
            return REFUSALS[reason](text[:1000])
    return MailboxError("the member's response does not follow the mail protocol")


def _is_verdict(verdict: Any) -> bool:
    match verdict:
        case True | ["refused", str(), *_]:
            return True
        case ["skip", bytes(epoch), *_]:
            return len(epoch) == EPOCH_BYTES
    return False
