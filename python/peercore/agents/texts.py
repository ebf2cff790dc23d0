"""Long texts travel beside a call's JSON, since escaping and parsing them is most of what such a call costs.

A body in this form is the CBOR of ``[JSON, [[path, text], ...]]`` (docs/internals/formats/agents.md). It stands for
exactly the value that plain JSON would give. Whatever would make that hard to promise stays in the JSON.
"""

from __future__ import annotations

from typing import Any

from peercore import _core, cbor

MARK = 0x82
"""The first byte of such a body, with which no UTF-8 begins."""
LONG_CHARS = 4096
_MAX_ITEMS = 128
"""The search looks at the outermost items only, so that a large structure without long texts does not pay for it."""
_MAX_BYTES_OF_CHAR = len(r"\u0000")


def pack(value: Any, max_bytes: int) -> bytes | None:
    """Return the body of a value. None means that it has no long text, or that JSON has to decide about it."""
    items = [value]
    for item in items:  # most values have none, so this first search copies nothing and notes no paths
        kind = type(item)
        if kind is str:
            if len(item) >= LONG_CHARS:
                return _pack(value, max_bytes)
        elif (kind is dict or kind is list or kind is tuple) and len(items) + len(item) <= _MAX_ITEMS:
            items += item.values() if kind is dict else item
    return None


def _pack(value: Any, max_bytes: int) -> bytes | None:
    root = [value]
    places: list[tuple[Any, list[Any]]] = [(root, [0])]  # a container of ours, and the path that ends in it
    texts: list[tuple[list[Any], str]] = []
    for container, path in places:
        item = container[path[-1]]
        if type(item) is str and len(item) >= LONG_CHARS:
            container[path[-1]] = None
            texts.append((path[1:], item))
        elif type(item) not in (dict, list, tuple) or len(places) + len(item) > _MAX_ITEMS:
            continue
        elif type(item) is not dict:
            copy: Any = list(item)
            container[path[-1]] = copy
            places += [(copy, [*path, index]) for index in range(len(item))]
        elif all(type(key) is str and key.isascii() for key in item):  # JSON changes other keys, and may merge two
            copy = container[path[-1]] = dict(item)
            places += [(copy, [*path, key]) for key in item]
    rest = _core.plain_json(root[0], True) if texts else None
    # The limit is that of the value's JSON, whose size is known only as a bound here.
    if rest is None or len(rest) + _MAX_BYTES_OF_CHAR * sum(len(text) for _, text in texts) > max_bytes:
        return None
    try:
        body = cbor.encode([rest.encode(), [[path, text.encode()] for path, text in texts]])
    except UnicodeEncodeError:  # a surrogate
        return None
    return body if len(body) <= max_bytes else None  # the paths repeat keys


def unpack(body: bytes) -> Any:
    """Return the value of a body that begins with `MARK`, and is untrusted. Raises ValueError, RecursionError."""
    rest, texts = cbor.decode(body)
    try:
        root = [_core.read_json(rest)]
        for path, text in texts:
            container = root
            key = 0
            for step in path:
                container = container[key]
                key = step
            if container[key] is not None:
                raise ValueError("the place of a text is taken")
            container[key] = str(text, "utf-8")
    except (TypeError, LookupError):
        raise ValueError("the texts beside the JSON are malformed") from None
    return root[0]
