"""Reassembles the large messages that v1.2 services send as several HTTP requests.

The sender encodes the payload as JSON and then as base64, and posts slices of that string as messages of type "chunk".
`asgi.py` passes them here. They may be duplicated or out of order. Senders are not authenticated, so incomplete
messages are limited in size and age.
"""

from __future__ import annotations

import base64
from dataclasses import dataclass, field
from typing import Any

from peercore import _core
from peercore.base import clock
from peercore.node.message import HttpMessage, InvalidMessage

CHUNK = "chunk"

_FIELDS = {"chunk_id": str, "chunk_index": int, "total_chunks": int, "data": str, "original_msg_type": str}
_TIMEOUT_S = 300.0
_OVERHEAD_BYTES = 256
"""Counted for each chunk and each message, so that empty ones cannot fill the memory."""


@dataclass
class _Transfer:
    """The chunks of one message that have arrived so far."""

    message_type: str
    total: int  # the number of chunks in the whole message
    expires_at: float
    size: int = 0  # the bytes that count towards the memory limits
    slices: dict[int, str] = field(default_factory=dict)


class Chunks:
    """The incomplete messages of all senders, each kept for five minutes.

    A payload may have `max_message_bytes`; all incomplete ones together take at most four times as much memory.
    """

    def __init__(self, max_message_bytes: int) -> None:
        self._max_message_bytes = max_message_bytes
        self._transfers: dict[tuple[str, str], _Transfer] = {}  # by sender and chunk id, oldest first
        self._size = 0

    def add(self, chunk: HttpMessage) -> HttpMessage | None:
        """Keep a chunk; return the whole message once it is complete. Raises InvalidMessage."""
        chunk_id, index, total, data, message_type = _fields(chunk.payload)
        now = clock.monotonic()
        while self._transfers and self._transfers[oldest := next(iter(self._transfers))].expires_at <= now:
            self._drop(oldest)
        key = (chunk.sender, chunk_id)
        transfer = self._transfers.get(key) or _Transfer(message_type, total, now + _TIMEOUT_S)
        if (transfer.message_type, transfer.total) != (message_type, total):
            raise InvalidMessage("total_chunks or original_msg_type differs from earlier chunks with this chunk_id")
        if index in transfer.slices:
            return None  # a retry
        size = len(data) + _OVERHEAD_BYTES
        if not transfer.slices:
            size += _OVERHEAD_BYTES + 4 * len(chunk.sender + chunk_id + message_type)  # up to 4 bytes a character
        if transfer.size + size > 2 * self._max_message_bytes:  # base64 adds a third
            self._drop(key)
            raise self._too_large()
        if self._size + size > 4 * self._max_message_bytes:
            raise InvalidMessage("too many chunked messages are incomplete; send this chunk again later", 429)
        self._transfers[key] = transfer
        transfer.slices[index] = data
        transfer.size += size
        self._size += size
        if len(transfer.slices) < total:
            return None
        self._drop(key)
        return HttpMessage(chunk.sender, message_type, self._decode(transfer))

    def _decode(self, transfer: _Transfer) -> Any:
        try:
            body = base64.b64decode("".join(transfer.slices[index] for index in range(transfer.total)), validate=True)
            if len(body) <= self._max_message_bytes:
                return _core.read_json_body(body)
        except (ValueError, RecursionError) as error:
            raise InvalidMessage(f"the chunks are not slices of one base64 text of JSON: {error}") from None
        raise self._too_large()

    def _drop(self, key: tuple[str, str]) -> None:
        if transfer := self._transfers.pop(key, None):
            self._size -= transfer.size

    def _too_large(self) -> InvalidMessage:
        return InvalidMessage(f"the chunked message exceeds the limit of {self._max_message_bytes} bytes", 413)


def _fields(payload: Any) -> tuple[str, int, int, str, str]:
    """Validate a chunk's payload, and return its values in the order of `_FIELDS`. Raises InvalidMessage."""
    for name, kind in _FIELDS.items():
        if not isinstance(payload, dict) or type(payload.get(name)) is not kind:
            raise InvalidMessage(f"a chunk's payload needs {name} of type {kind.__name__}")
    chunk_id, index, total, data, message_type = (payload[name] for name in _FIELDS)
    if not 0 <= index < total:
        raise InvalidMessage(f"chunk_index {index} is not at least 0 and below total_chunks {total}")
    if not data.isascii():
        raise InvalidMessage("a chunk's data is not base64")
    return chunk_id, index, total, data, message_type
