"""Lets a claimed message keep its payload as the stored text, until somebody reads `payload`.

A webhook's body is that text, so parsing it would be wasted. A parsed payload also takes several times the memory,
which the bound on leased bytes would not see.

An *unparsed* message has the attribute `stored_payload` instead of `payload`. It is a `QueuedMessage` and no subclass,
since dataclasses of different classes never compare equal. Serializers such as orjson read a message's ``__dict__``, so
the application's ``send`` function and hooks get it `parsed`. Only the function for a webhook's headers does not.
"""

from __future__ import annotations

import functools
from typing import Any

from peercore.queue import codec
from peercore.queue.messages import QueuedMessage


def unparsed_message(*fields: Any) -> QueuedMessage:
    """Take the arguments of `QueuedMessage`, with the payload's readable text as bytes."""
    message: Any = QueuedMessage(*fields)
    message.stored_payload = message.payload
    del message.payload
    return message  # type: ignore[no-any-return]


def stored_text(message: Any) -> bytes:
    """Return the payload's text from an unparsed message."""
    return message.stored_payload  # type: ignore[no-any-return]


def parsed(message: QueuedMessage) -> QueuedMessage:
    """Make a message an ordinary one, and return it."""
    fields = vars(message)
    if (text := fields.get("stored_payload")) is not None:
        fields.setdefault("payload", codec.read_payload(text))
        fields.pop("stored_payload", None)
    return message


def parsed_before_use(message: Any) -> QueuedMessage:
    """The same for a message that only the worker has seen, so that no ``__dict__`` has to be made for it."""
    if (text := getattr(message, "stored_payload", None)) is not None:
        message.payload = codec.read_payload(text)
        del message.stored_payload
    return message  # type: ignore[no-any-return]


def _parse_payload(message: QueuedMessage) -> Any:
    return vars(parsed(message))["payload"]


# Python asks this descriptor only if the instance lacks the attribute. In the class's body it would be a default value.
_lazy_payload = functools.cached_property(_parse_payload)
_lazy_payload.__set_name__(QueuedMessage, "payload")
QueuedMessage.payload = _lazy_payload  # type: ignore[assignment]
