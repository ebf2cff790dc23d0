"""`HttpDeliveryWorker`, which delivers a queue's messages as webhooks.

It is a `DeliveryWorker` with a send function of its own. That function turns each outcome of a request into one of
three things: a delivery, a `PeerUnavailable` that `postponement` recognizes, or a failed attempt. `_health` also tells
the outbox which recipients to pause, and which are stalled.

The queue does not import the connection pool, which is in the same layer and slow to load. `Pool` is what it needs.
"""

from __future__ import annotations

import asyncio
import dataclasses
import inspect
from collections.abc import Awaitable, Callable, Mapping
from typing import TYPE_CHECKING, Any, Protocol

from peercore.base.options import check_text
from peercore.base.url import url_for_log
from peercore.outbox.holds import Health
from peercore.outbox.store import SendResult
from peercore.queue import codec
from peercore.queue.delivery import DeliveryWorker
from peercore.queue.messages import QueuedMessage
from peercore.queue.postponement import PeerUnavailable, is_instance, retry_after_delay, was_rejected_by_pool

if TYPE_CHECKING:
    from peercore.queue.offline_queue import PersistentOfflineQueue

_UNAVAILABLE = frozenset({429, 502, 503, 504})

HeadersFunction = Callable[[QueuedMessage, bytes], Mapping[str, str] | Awaitable[Mapping[str, str]]]


class Pool(Protocol):
    """The part of `PooledConnectionManager` that the worker uses."""

    async def _post_once(self, peer_id: str, body: bytes, headers: Mapping[str, str], *, path: str) -> Any: ...


class UnexpectedStatus(Exception):
    """The peer responded with a status that is no delivery, and that does not announce an outage."""


class HttpDeliveryWorker(DeliveryWorker):
    """A `DeliveryWorker` that POSTs each payload as JSON to the pool's peer that ``recipient_id`` names.

    The message's id is sent as ``Idempotency-Key``. It is percent-encoded unless it is printable ASCII without a space
    at either end. An attempt is one request, whatever the pool's settings for retries and redirects are.

    - A 2xx response is a delivery, whatever its body.
    - 429, 502, 503, 504 and a failure to connect postpone the message, under `DeliveryWorker`'s rule for an open
      circuit breaker. A ``Retry-After`` in such a response pauses this worker's sends to the whole recipient, for 1 to
      300 s. ``queue.mark_peer_online`` ends the pause.
    - Everything else is a failed attempt. That includes an unregistered recipient, and a redirect. The error names the
      redirect's ``Location`` without its query.

    The recipients whose last request timed out share at most half of `concurrency`.

    Parameters
    ----------
    queue
        The `PersistentOfflineQueue` to deliver from.
    pool
        The `PooledConnectionManager` with which the recipients are registered. Their timeouts, default headers and
        circuit breakers apply. The worker does not close the pool.
    path
        A path to append to each peer's URL. By default, requests go to exactly the registered URL, with its trailing
        slash and its query.
    headers
        A sync or async function ``headers(message, body)`` that returns further headers, such as a signature. It is
        called on the event loop for each attempt, with the exact bytes of the request's body. Its headers override the
        worker's, and its exceptions are treated like those of a ``send`` function. It may call ``pool.register_peer``
        as its last step, and the attempt then goes to that URL.
    concurrency, per_recipient, dead_letter_expired
        As for `DeliveryWorker`, with other defaults.
    **options
        The other keyword arguments of `DeliveryWorker`.

    Raises
    ------
    TypeError, ValueError
        An argument has the wrong type, or is out of range.
    """

    def __init__(
        self,
        queue: PersistentOfflineQueue,
        pool: Pool,
        *,
        path: str = "",
        headers: HeadersFunction | None = None,
        concurrency: int = 256,
        per_recipient: int = 8,  # without order, this many requests still fit into a peer's 10 connections
        dead_letter_expired: bool = True,
        **options: Any,
    ) -> None:
        if not hasattr(pool, "_post_once"):
            raise TypeError(f"pool must be a PooledConnectionManager, not {type(pool).__name__}")
        if headers is not None and not callable(headers):
            raise TypeError(
                f"headers must be a function of the message and the body, not {type(headers).__name__}; "
                "pass fixed headers to register_peer"
            )
        check_text(path=path)
        self._pool = pool
        self._path = path
        self._headers = headers
        super().__init__(
            queue,
            self._post,
            concurrency=concurrency,
            per_recipient=per_recipient,
            dead_letter_expired=dead_letter_expired,
            **options,
        )
        self._settings = dataclasses.replace(self._settings, health=_health)

    async def _post(self, message: QueuedMessage) -> bool:
        body = codec.payload_text(message.payload).encode()
        headers = await self._headers_for(message, body)
        try:
            response = await self._pool._post_once(message.recipient_id, body, headers, path=self._path)
        except Exception as error:
            if is_instance(error, "peercore.pool.single_post", "ConnectFailedError"):
                raise PeerUnavailable(str(error)) from error
            raise
        if 200 <= response.status < 300:
            return True
        text = f"{response.status} {response.reason}".rstrip()
        if response.status in _UNAVAILABLE:
            raise PeerUnavailable(text, response.headers.get("Retry-After"))
        if 300 <= response.status < 400 and (location := response.headers.get("Location")):
            # A redirect often repeats the registered URL's query, which may hold a token.
            text += f"; the redirect to {url_for_log(location)} was not followed"
        raise UnexpectedStatus(text)

    async def _headers_for(self, message: QueuedMessage, body: bytes) -> dict[str, str]:
        own = {"Idempotency-Key": _idempotency_key(message.message_id)}
        if self._headers is None:
            return own
        added: Any = self._headers(message, body)
        if inspect.isawaitable(added):
            added = await added
        if not isinstance(added, Mapping):
            raise TypeError(f"the headers function must return a dict, not {type(added).__name__}")
        for name, value in added.items():
            if not (isinstance(name, str) and isinstance(value, str)):
                found = f"{name!r} with a value of type {type(value).__name__}"
                raise TypeError(f"the headers function must return names and values of type str, not {found}")
        overridden = {name.lower() for name in added}
        return {name: value for name, value in own.items() if name.lower() not in overridden} | dict(added)


def _idempotency_key(message_id: str) -> str:
    """Return the id as a header value that reaches any server unchanged.

    A header cannot hold control characters, and many servers reject non-ASCII bytes. All of them strip outer spaces,
    so that two ids would look like duplicates.
    """
    if message_id.isascii() and message_id.isprintable() and message_id == message_id.strip():
        return message_id
    from urllib.parse import quote  # slow to import

    return quote(message_id, safe="")


def _health(result: SendResult, now: float) -> Health:
    """Return what an attempt has shown about its recipient."""
    error = result.exception
    if error is not None and was_rejected_by_pool(error):  # no request was made
        return Health()
    if isinstance(error, PeerUnavailable):
        pause_s = 0.0 if error.retry_after is None else retry_after_delay(error.retry_after, now)
        return Health(pause_s, is_stalled=getattr(error.__cause__, "timed_out", False))
    return Health(is_stalled=result.timed_out or isinstance(error, asyncio.TimeoutError))
