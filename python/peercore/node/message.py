"""The message objects that handlers receive.

The core creates a `Message` for what arrives over a link. `asgi.py` creates an `HttpMessage` with the same attributes
from posted JSON, so that one handler serves both. Senders name the JSON fields in several ways, which are all accepted.
"""

from __future__ import annotations

import itertools
from dataclasses import dataclass, field
from typing import Any

from peercore import _core

Message = _core.Message
"""What a handler is given for a message that came over a link."""

WRAPPED = "payload_wrapped"
VALUE = "value"
"""v1.2's API server accepts only objects, so other payloads are sent as `{VALUE: payload}`, flagged with WRAPPED."""

_ENCRYPTED = frozenset({"_encrypted_payload", "_e2e_encrypted", "encrypted_payload"})
_ids = itertools.count(1)


class InvalidMessage(Exception):
    """A message is refused with this text and HTTP status."""

    def __init__(self, text: str, status: int = 400) -> None:
        super().__init__(text)
        self.status = status


@dataclass(frozen=True)
class HttpMessage:
    """A v1.2 message. Like a `peercore.Message`, but `verified` is False: its sender is not authenticated."""

    sender: str
    type: str
    payload: Any = field(repr=False)  # keep it out of logs
    id: str = field(default_factory=lambda: f"http-{next(_ids)}")
    verified: bool = field(default=False, init=False)
    anonymous: bool = field(default=False, init=False)

    @classmethod
    def read(cls, data: dict[str, Any]) -> HttpMessage:
        """Return the message in the JSON of a v1.2 peer; without an envelope the whole of it is the payload."""
        kind = data.get("msg_type") or data.get("type") or "message"
        sender = data.get("sender_id") or data.get("sender") or data.get("from") or ""
        payload = data.get("payload", data)
        if data.get(WRAPPED) is True and isinstance(payload, dict):
            payload = payload.get(VALUE)
        return cls(str(sender), str(kind), payload)


def is_from_v12(data: dict[str, Any]) -> bool:
    """Return whether a v1.2 service sent this message. Nodes add the key `sender`.

    Only a v1.2 service's messages are checked for chunks and encryption. A node may use any type and payload.
    """
    return "sender" not in data and ("sender_id" in data or "from" in data)


def check_unencrypted(value: Any) -> None:
    """Raise InvalidMessage for a message or payload in one of v1.2's encrypted forms."""
    if isinstance(value, dict) and (
        any(map(value.get, _ENCRYPTED)) or (value.get("encrypted") is True and value.keys() >= {"data", "nonce"})
    ):
        raise InvalidMessage("Decryption failed: v1.2's encryption is not supported; send it unencrypted over https")
