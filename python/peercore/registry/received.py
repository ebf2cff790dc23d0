"""Messages of gossip as plain values, for the Python code that looks at them."""

from __future__ import annotations

from typing import Any

_KEYS = {"type": str, "entries": list, "digest": dict, "stamps": object, "reply": object}


def plain_message(message: Any) -> dict[str, Any] | None:
    """Return what means something in a message, in a dict with a text as `type`; None where that fails.

    What is read here is what is acted upon: a value that shows itself differently the second time gets nowhere.
    """
    if not _is(message, dict):
        return None
    try:
        found = {key: dict.get(message, key) for key in _KEYS if dict.__contains__(message, key)}
    except Exception:  # a key that compares itself
        return None
    plain = {key: value for key, value in found.items() if _is(value, _KEYS[key])}
    plain["type"] = str.__str__(plain.get("type", ""))
    return plain


def plain_digest(digest: Any) -> dict[str, int] | None:
    """Return what is id -> version in a digest; None for what is no dict."""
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
