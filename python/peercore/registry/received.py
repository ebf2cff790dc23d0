"""Sanitizes gossip messages before `DistributedRegistry` handles them in Python.

`on_gossip` accepts any object and must not raise. A subclass of dict or str could raise, or return one value when it is
checked and another when it is used. These functions therefore read each value once, through the methods of the built-in
types.
"""

from __future__ import annotations

from typing import Any

_KEYS = {"type": str, "entries": list, "digest": dict, "stamps": object, "reply": object, "forward": bool}


def plain_message(message: Any) -> dict[str, Any] | None:
    """Return a dict of the known keys whose values have the right type, or None if the message is unreadable.

    The result always has a string under ``type``.
    """
    if not _is(message, dict):
        return None
    try:
        found = {key: dict.get(message, key) for key in _KEYS if dict.__contains__(message, key)}
    except Exception:  # a key's own __eq__ raised
        return None
    plain = {key: value for key, value in found.items() if _is(value, _KEYS[key])}
    plain["type"] = str.__str__(plain.get("type", ""))
    return plain


def asks_to_forward(message: Any) -> bool:
    """Return whether a message has ``"forward": true``. This costs much less than `plain_message`."""
    try:
        return dict.get(message, "forward") is True
    except Exception:  # it is no dict, or a key's own __eq__ raised
        return False


def plain_digest(digest: Any) -> dict[str, int] | None:
    """Return the items of a digest that map a string id to an integer version, or None if it is not a dict."""
    if not _is(digest, dict):
        return None
    return {
        entity_id: version
        for entity_id, version in dict.items(digest)
        if type(entity_id) is str and type(version) is int
    }


def _is(value: Any, kind: type) -> bool:
    """`isinstance` without asking the value, which may fake its `__class__`."""
    return issubclass(type(value), kind)
