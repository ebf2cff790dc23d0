"""The transport for spaces: one-way notices, requests and responses (docs/internals/formats/spaces.md).

News is only useful in order, and a request must not overtake the news before it. All messages therefore share an
`OrderedStream`, which keeps one order for each space. `Channel` adds request numbers, failure detection and flow
control: a slow peer gets only a window of unconfirmed news, and has to pull the rest.

`Exchange` and `Partners` send through it, and `Replicas` receives.
"""

from __future__ import annotations

import asyncio
import itertools
from collections import Counter, defaultdict
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from peercore.base import randomness
from peercore.base.logs import printable
from peercore.mesh.spaces.part import MAX_MESSAGE_BYTES
from peercore.node.errors import NodeError
from peercore.node.ordered import OrderedStream
from peercore.node.protocol import Protocol
from peercore.signed import FromLaterRelease

MESSAGE_TYPE = "peercore.spaces.1"
WINDOW_BYTES = 8 << 20  # the limit of unconfirmed news for one peer
_MAX_ENVELOPE_BYTES = 128 << 10  # for the fields around a part's message
_MAX_REQUESTS = 16_384  # the limit of one peer's requests that are served concurrently
_TIMEOUT_S = 120.0
_RECONNECT_GRACE_S = 2.0  # how long requests wait for a lost link to come back


class Gone(ConnectionError):
    """The peer cannot be reached, or no longer has the space."""


@dataclass
class _Peer:
    requests: dict[int, asyncio.Future[Any]] = field(default_factory=dict)  # awaited responses, by number
    unconfirmed_bytes: int = 0
    is_confirming: bool = False  # `Channel._confirm` is running
    is_reconnecting: bool = False  # the link was lost less than `_RECONNECT_GRACE_S` ago
    # Limits how many large responses are built at once.
    responding: asyncio.Semaphore = field(default_factory=lambda: asyncio.Semaphore(4))


class Channel:
    """Sends and receives the messages of all of a member's spaces.

    Each callback gets the sender's peer id first. `on_notice` and `on_request` raise ValueError for bad input, which is
    passed to `on_invalid`. `is_suspended` is set while this member is removed, and makes all requests fail at once.
    """

    def __init__(
        self,
        protocol: Protocol,
        on_notice: Callable[[str, list[Any]], None],
        on_request: Callable[[str, list[Any]], Awaitable[Any]],
        on_invalid: Callable[[str, ValueError], None],
    ) -> None:
        self._protocol = protocol
        self._on_notice = on_notice
        self._on_request = on_request
        self.on_invalid = on_invalid
        self.is_suspended = False
        limit = MAX_MESSAGE_BYTES + _MAX_ENVELOPE_BYTES
        self._stream = OrderedStream(protocol, MESSAGE_TYPE, self._on_message, max_bytes=limit, on_invalid=on_invalid)
        self._peers: defaultdict[str, _Peer] = defaultdict(_Peer)
        self._serving: Counter[str] = Counter()  # the number of requests being served, by peer
        # The first number is random, so that a late response to an earlier run matches no request of this one.
        self._numbers = itertools.count(randomness.source.getrandbits(31))

    def tell(self, peer_id: str, *message: object) -> None:
        """Send a notice, which may be lost."""
        with suppress(NodeError):
            self._stream.post(peer_id, message, _tag_in(message))

    def reserve(self, peer_id: str, tag: bytes, size: int) -> bool:
        """Return whether the peer's window has room for news of this size, and count it if so."""
        peer = self._peers[peer_id]
        if has_room := peer.unconfirmed_bytes < WINDOW_BYTES and not self._stream.is_congested(peer_id):
            peer.unconfirmed_bytes += size
        # Confirmation starts early, so that a peer that keeps up never fills its window.
        if peer.unconfirmed_bytes > WINDOW_BYTES // 8 and not peer.is_confirming:
            peer.is_confirming = True
            self._protocol.spawn(self._confirm(peer_id, peer, tag))
        return has_room

    async def request(self, peer_id: str, *request: object, no_timeout: bool = False, tag: bytes | None = None) -> Any:
        """Dial if necessary, and return the response. Raises Gone, or ConnectionError if the peer reports a failure.

        `no_timeout` disables the timeout. `tag` orders the request after a space's earlier messages, and is needed only
        if the request does not begin with that tag.
        """
        if self.is_suspended:
            raise Gone("this member cannot send requests, because it was removed")
        requests = self._peers[peer_id].requests
        number = next(self._numbers)
        response = requests[number] = asyncio.get_running_loop().create_future()
        try:
            self._stream.post(peer_id, ["request", number, request], tag or _tag_in(request))
            self._check_link(peer_id)
            await asyncio.wait([response], timeout=None if no_timeout else _TIMEOUT_S)
        except NodeError as error:
            raise Gone(str(error)) from error
        finally:
            del requests[number]

        match response.done() and response.result():
            case ["result", result, *_]:
                return result
            case ["failure", str(cause), *_]:
                raise ConnectionError(f"the peer {peer_id} reports: {printable(cause[:500])}")
        raise Gone(f"the peer {peer_id} did not respond, or no longer has the space")

    async def when_ready(self, peer_id: str, respond: Callable[[], Awaitable[Any]]) -> Any:
        """Call `respond` once the stream to the peer has drained, so that large responses do not pile up in memory."""
        async with self._peers[peer_id].responding:
            await self._stream.drain(peer_id)
            return await respond()

    def on_link_lost(self, peer_id: str) -> None:
        """Delay failing a peer's requests, since the stream loses nothing if the link comes back.

        An immediate check would fail them, because the node reports the peer as unreachable until it has redialled.
        """

        def check() -> None:
            peer.is_reconnecting = False
            self._check_link(peer_id)

        if self._protocol.running and not (peer := self._peers[peer_id]).is_reconnecting:
            peer.is_reconnecting = True
            self._protocol.call_later(_RECONNECT_GRACE_S, check)

    def has_just_lost_link(self, peer_id: str) -> bool:
        """Return whether a request would wait for the link to come back, instead of failing with the first dial."""
        return peer_id in self._peers and self._peers[peer_id].is_reconnecting

    def _check_link(self, peer_id: str) -> None:
        """Fail the requests to a peer if it has no link and a dial fails."""
        if (peer := self._peers.get(peer_id)) and peer.requests and not peer.is_reconnecting:
            try:
                self._protocol.if_unreachable(peer_id, partial(self.forget, peer_id))
            except NodeError:
                self.forget(peer_id)

    def forget(self, peer_id: str) -> None:
        """Fail the requests to a peer that has gone."""
        if peer := self._peers.pop(peer_id, None):
            for response in peer.requests.values():
                if not response.done():
                    response.set_result(["gone"])

    def close(self) -> None:
        """Fail all requests."""
        for peer_id in list(self._peers):
            self.forget(peer_id)

    async def _confirm(self, peer_id: str, peer: _Peer, tag: bytes) -> None:
        """Free the window with an empty request, whose response shows that the peer has handled the earlier news.

        The news of other spaces counts as confirmed too. The stream's own limit bounds what is left of it.
        """
        size = peer.unconfirmed_bytes
        with suppress(ConnectionError):
            await self.request(peer_id, tag=tag)
            peer.unconfirmed_bytes -= size
            assert peer.unconfirmed_bytes >= 0, "news is confirmed once, or the window would grow"
        peer.is_confirming = False

    def _on_message(self, peer_id: str, message: Any) -> None:
        match message:
            case ["request", int(number), list(), *_] if self._serving[peer_id] >= _MAX_REQUESTS:
                self.tell(peer_id, "response", number, "failure", f"{_MAX_REQUESTS} requests are running already")
            case ["request", int(number), list(request), *_]:
                self._serving[peer_id] += 1
                self._protocol.spawn(self._respond(peer_id, number, request))
            case ["response", int(number), *outcome]:
                peer = self._peers.get(peer_id)
                if peer and (response := peer.requests.get(number)) and not response.done():
                    response.set_result(outcome)
            case [str(kind), *_] if kind not in ("request", "response"):
                pass  # a kind of message from a later release
            case _:
                self._on_notice(peer_id, message)

    async def _respond(self, peer_id: str, number: int, request: list[Any]) -> None:
        """Serve a request, and respond even if that fails. An empty request comes from the peer's `_confirm`."""
        try:
            result = await self._on_request(peer_id, request) if request else None
            self._stream.post(peer_id, ["response", number, "result", result], _tag_in(request))
        except Gone, NodeError:
            self.tell(peer_id, "response", number, "gone")
        except Exception as error:
            self.tell(peer_id, "response", number, "failure", str(error))
            if not isinstance(error, ValueError | OSError):
                raise
            if isinstance(error, ValueError) and not isinstance(error, FromLaterRelease):
                self.on_invalid(peer_id, error)
        finally:
            self._serving -= Counter([peer_id])  # unlike `-= 1`, this deletes the entry at zero


def _tag_in(message: Sequence[object]) -> bytes | None:
    """Return the tag of the space that a notice or a request is about, if it begins with one."""
    return message[0] if message and isinstance(message[0], bytes) else None
