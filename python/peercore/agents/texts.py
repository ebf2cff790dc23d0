"""Sends a call's long strings outside its JSON, since escaping and parsing them dominates the cost of such a call.

Each long string is replaced by null, and the body becomes the CBOR of ``[JSON, [[path, text], ...]]``. A path lists
the keys and indices that lead to the null (docs/internals/formats/agents.md). The body must decode to exactly the
value that plain JSON would give, so any doubtful case stays in the JSON. `rpc.BodyEncoder` calls `pack`, and
`rpc.decode_body` calls `unpack`.
"""

from __future__ import annotations

from typing import Any

from peercore import _core, cbor

MARK = 0x82
"""The first byte of such a body: CBOR's header for an array of two. No UTF-8 text begins with it."""
LONG_CHARS = 4096
_MAX_ITEMS = 128
"""The search looks at the outermost items only, so that a large structure without long texts does not pay for it."""
_MAX_BYTES_OF_CHAR = len(r"\u0000")


def pack(value: Any, max_bytes: int) -> bytes | None:
    """Return the body for a value, or None if it has no long string or must be encoded as plain JSON."""
    items = [value]
    # This breadth-first search extends `items` as it goes. Most values have no long string, so it copies no
    # containers and records no paths.
    for item in items:
        kind = type(item)
        if kind is str:
            if len(item) >= LONG_CHARS:
                return _pack(value, max_bytes)
        elif (kind is dict or kind is list or kind is tuple) and len(items) + len(item) <= _MAX_ITEMS:
            items += item.values() if kind is dict else item
    return None


def _pack(value: Any, max_bytes: int) -> bytes | None:
    """Extract the long strings and build the body. Containers are copied, so that `value` stays unchanged."""
    root = [value]  # gives the top-level value a container too
    places: list[tuple[Any, list[Any]]] = [(root, [0])]  # each item to visit: its copied parent, and its path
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
    # The size limit applies to the value's plain JSON, so assume that every character needs the longest escape.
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
                raise ValueError("the position of a string attached to the JSON already has a value")
            container[key] = str(text, "utf-8")
    except TypeError, LookupError:
        raise ValueError("the strings attached to the JSON are malformed") from None
    return root[0]
