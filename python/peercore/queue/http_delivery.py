"""`HttpDeliveryWorker`, which delivers a queue's messages as webhooks.

It is a `DeliveryWorker` with a send function of its own. That function turns each outcome of a request into one of
three things: a delivery, a `PeerUnavailable` that `postponement` recognizes, or a failed attempt. It pauses a recipient
that has sent a Retry-After. `_health` tells the outbox which other recipients to pause, and which are stalled.

The queue does not import the connection pool, which is in the same layer and slow to load. `Pool` is what it needs.
"""

from __future__ import annotations

import dataclasses
import inspect
from collections.abc import Awaitable, Callable, Mapping
from typing import TYPE_CHECKING, Any, Protocol
lazy from urllib.parse import quote

from peercore import _core
from peercore.base.failures import unsent
from peercore.base.failures.unsent import Unsent
from peercore.base.options import check_text, read_flag
from peercore.outbox.errors import DoNotRetry, RetryLater, ungrouped
from peercore.outbox.sender import call_hook, is_async
from peercore.outbox.settings import Health, HttpRoute
from peercore.outbox.store import SendResult
from peercore.queue.delivery import DeliveryWorker
from peercore.queue.messages import QueuedMessage
from peercore.queue.postponement import PeerUnavailable, retry_after_delay, was_rejected_by_pool
from peercore.queue.stored_payload import parsed, stored_text

if TYPE_CHECKING:
    from peercore.queue.offline_queue import PersistentOfflineQueue

_UNAVAILABLE = frozenset({429, 502, 503, 504, 520, 521, 522, 523, 524, 530})
"""Cloudflare reports with the last six that the server or the tunnel behind it is down."""
_TOO_MANY_REQUESTS = 429
_PAUSE_S = 1.0
"""The pause without a Retry-After. If it grew with the message's delay, a few old messages that always fail would keep
their recipient paused, and an old backlog would drain at a fraction of the recipient's rate limit."""

HeadersFunction = Callable[[QueuedMessage, bytes], Mapping[str, str] | Awaitable[Mapping[str, str]]]


class Response(Protocol):
    """What `on_response` sees of a response."""

    @property
    def status(self) -> int:
        """The status code."""

    @property
    def reason(self) -> str:
        """The reason phrase, which may be empty."""

    @property
    def headers(self) -> Mapping[str, str]:
        """The header fields. The case of their names is ignored."""

    @property
    def body(self) -> bytes:
        """The decompressed body: at most its first 64 KiB, as far as they arrive within 1 s. Empty if unreadable."""


class _PoolResponse(Response, Protocol):
    @property
    def redirect_origin(self) -> str:
        """The origin that the ``Location`` header leads to, or an empty string."""


_Request = Awaitable[_PoolResponse | None]


class Pool(Protocol):
    """The part of `PooledConnectionManager` that the worker uses."""

    def _post_once(
        self, peer_id: str, body: bytes, headers: Mapping[str, str], *, path: str, reuse_idle: bool
    ) -> _Request: ...


class UnexpectedStatus(Exception):
    """The peer responded with a status that is no delivery, and that does not announce an outage."""


class HttpDeliveryWorker(DeliveryWorker):
    """A `DeliveryWorker` that POSTs each payload as JSON to the pool's peer that ``recipient_id`` names.

    The body is the payload's stored text, in UTF-8. A payload with v1.2's NaN or Infinity becomes a dead letter.

    The message's id is sent as ``Idempotency-Key``. It is percent-encoded unless it is printable ASCII without a space
    at either end. An attempt is one request, whatever the pool's settings for retries and redirects are. The exception
    is a connection that has been idle for some seconds, which only a message with a further attempt left uses. If it
    closes before any response, the request is sent once more within the attempt.

    - A 2xx response is a delivery, whatever its body.
    - 429, 502 to 504, 520 to 524, 530 and a failure to connect postpone the message, under `DeliveryWorker`'s rule for
      an open circuit breaker. A ``Retry-After`` in such a response pauses this worker's sends to the whole recipient,
      for 1 to 300 s. With ``order="none"``, a postponement after a failure to connect or an open circuit breaker also
      pauses the recipient, for 1 s, except during `idle`. A delivery ends a pause that a failure to connect has
      caused, and ``queue.mark_peer_online`` ends any.
    - Everything else is a failed attempt. That includes an unregistered recipient, and a redirect.

    Errors name only the origin of a recipient's URL or of a redirect, because any other part may hold a token.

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
        as its last step, and the attempt then goes to that URL. A sync function is cheaper, since its attempt needs no
        task. It may return an awaitable when it has to wait, as after a cache miss. ``message.payload`` is parsed only
        if the function reads it.
    on_response
        A sync or async function ``on_response(message, response)``. It is called on the event loop for each response
        that is not 2xx, before the rules above apply. The response has ``status``, ``reason``, ``headers`` and
        ``body``, which is the first 64 KiB after decompression, and is not stored. Raise `peercore.errors.DoNotRetry`
        or `peercore.errors.RetryLater` to decide about this message. A ``Retry-After`` still pauses the recipient. Any
        other exception is logged, and changes nothing. The call counts toward ``send_timeout``.
    pause_after_429
        With ``order="none"``, whether a 429 without ``Retry-After`` causes that pause of 1 s too. That spares a
        throttled endpoint its whole backlog. But if it throttles only some messages, they then delay its others.
    concurrency, per_recipient
        As for `DeliveryWorker`, with other defaults.
    dead_letter_expired
        As for `DeliveryWorker`.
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
        on_response: Callable[[QueuedMessage, Response], Any] | None = None,
        pause_after_429: bool = False,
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
        if on_response is not None and not callable(on_response):
            raise TypeError(f"on_response must be callable, not {type(on_response).__name__}")
        check_text(path=path)
        self._pause_after_429 = read_flag("pause_after_429", pause_after_429)
        self._pool = pool
        self._path = path
        self._headers = headers
        self._on_response = on_response
        super().__init__(
            queue,
            self._post,
            concurrency=concurrency,
            per_recipient=per_recipient,
            dead_letter_expired=dead_letter_expired,
            **options,
        )
        route = HttpRoute(self._begin, self._finish, pool if headers is None else None, path)
        needs_task = headers is not None and is_async(headers)
        self._settings = dataclasses.replace(
            self._settings, health=self._health, http_route=None if needs_task else route
        )

    @staticmethod
    def _send_arguments(message: QueuedMessage) -> tuple[QueuedMessage]:
        return (message,)  # unparsed

    async def _post(self, message: QueuedMessage) -> bool:
        return await self._finish(self._begin(message), message)

    def _begin(self, message: QueuedMessage) -> _Request:
        """Return the request for a message. Without `headers`, the native sender builds the same one by itself."""
        body = stored_text(message)
        if _core.has_non_finite(body):
            raise DoNotRetry("the payload contains NaN or Infinity, which JSON does not allow")
        added: Any = {} if self._headers is None else self._headers(message, body)
        if type(added) is not dict and inspect.isawaitable(added):
            return self._request_later(message, body, added)
        return self._request(message, body, added)

    async def _request_later(self, message: QueuedMessage, body: bytes, added: Awaitable[Any]) -> _PoolResponse | None:
        return await self._request(message, body, await added)

    def _request(self, message: QueuedMessage, body: bytes, added: Any) -> _Request:
        """Look up the peer. Call this as soon as `headers` has returned, since that may have registered the peer."""
        headers = {"Idempotency-Key": _idempotency_key(message.message_id)}
        _add_headers(headers, added)
        return self._pool._post_once(
            message.recipient_id, body, headers, path=self._path, reuse_idle=_has_attempt_left(message)
        )

    async def _finish(self, request: _Request | BaseException, message: QueuedMessage) -> bool:
        """Await what `_begin` has returned, or raise what it has raised. Returns only after a delivery."""
        if isinstance(request, BaseException):
            raise request
        try:
            response = await request
        except Exception as error:
            if unsent.reason_of(error) in (Unsent.UNREACHABLE, Unsent.SILENT):
                raise PeerUnavailable(str(error)) from error
            raise
        if response is None:
            return True
        raise await self._failure(message, response)

    async def _failure(self, message: QueuedMessage, response: _PoolResponse) -> Exception:
        """Return the exception that decides about a message after a response that is not 2xx."""
        retry_after = response.headers.get("Retry-After") if response.status in _UNAVAILABLE else None
        if retry_after is not None and self._outbox is not None:
            pause_s = retry_after_delay(retry_after, self._store.now())
            self._outbox.note_health(message.recipient_id, Health(pause_s))
        hook = self._on_response
        if hook is not None and (error := await call_hook(hook, parsed(message), response)) is not None:
            if isinstance(decision := ungrouped(error), DoNotRetry | RetryLater):
                return decision
            self._log_hook_error(message, error)
        text = f"{response.status} {response.reason}".rstrip()
        if response.status in _UNAVAILABLE:
            return PeerUnavailable(text, retry_after, response.status)
        if 300 <= response.status < 400 and response.redirect_origin:
            text += f"; the redirect to {response.redirect_origin} was not followed"
        return UnexpectedStatus(text)

    def _health(self, result: SendResult) -> Health:
        """Return what a failed attempt has shown about its recipient."""
        error = result.exception
        # Where order is kept, the postponed message itself holds back the recipient's others.
        pauses = not self._settings.in_order and self._concerns_all_messages(error)
        pause_s = _PAUSE_S if pauses and result.postpone_s else 0.0
        if error is not None and was_rejected_by_pool(error):  # no request was made
            return Health(pause_s, is_pause_optional=True)
        if isinstance(error, PeerUnavailable):
            is_stalled = unsent.reason_of(error.__cause__) is Unsent.SILENT
            # A delivery shows that connections can be made. It does not show that a rate limit has room.
            return Health(pause_s, is_stalled, is_pause_optional=True, ends_with_delivery=error.status is None)
        return Health(is_stalled=result.timed_out or isinstance(error, TimeoutError))

    def _concerns_all_messages(self, error: BaseException | None) -> bool:
        """Return whether a recipient's other messages would fail in the same way. One payload may cause a 5xx."""
        if isinstance(error, PeerUnavailable):
            is_throttled = self._pause_after_429 and error.status == _TOO_MANY_REQUESTS
            # A Retry-After has paused the recipient already.
            return (error.status is None or is_throttled) and error.retry_after is None
        return unsent.reason_of(error) is Unsent.BREAKER_OPEN


def _has_attempt_left(message: QueuedMessage) -> bool:
    """Return whether a failure of this attempt would be retried.

    Only then is a long-idle connection worth its risks. A resend must not repeat a message that is meant to be sent
    once, and a connection that a firewall has silently dropped must not make a dead letter.
    """
    limit = message.max_retries  # another program's row may hold anything
    return isinstance(limit, int | float) and not _core.is_last_attempt(message.retry_count, limit)


def _add_headers(headers: dict[str, str], added: Any) -> None:
    """Add the result of the application's function to the worker's own header, which it may override."""
    if type(added) is not dict and not isinstance(added, Mapping):
        raise TypeError(f"the headers function must return a dict, not {type(added).__name__}")
    for name, value in added.items():
        if not (isinstance(name, str) and isinstance(value, str)):
            found = f"{name!r} with a value of type {type(value).__name__}"
            raise TypeError(f"the headers function must return names and values of type str, not {found}")
        if name.lower() == "idempotency-key":
            headers.pop("Idempotency-Key", None)
    headers.update(added)


def _idempotency_key(message_id: str) -> str:
    """Return the id as a header value that reaches any server unchanged.

    A header cannot hold control characters, and many servers reject non-ASCII bytes. All of them strip outer spaces,
    so that two ids would look like duplicates.
    """
    if message_id.isascii() and message_id.isprintable() and message_id == message_id.strip():
        return message_id
    return quote(message_id, safe="")
