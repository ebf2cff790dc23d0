"""The operations on a space that the command line (commands.py) and language models (mcp_server.py) share.

Both need JSON results of limited size, while a space holds any amount of arbitrary CBOR. The operations therefore
paginate, and convert values. The docstrings of the `Tools` methods are sent to models as the tools' descriptions.
"""

from __future__ import annotations

import heapq
from collections.abc import Iterable, Sequence
from functools import partial
from typing import Any

from peercore import cbor
from peercore.base.json_form import as_json
from peercore.base.options import check_int
from peercore.mesh.spaces.space import Space

DEFAULT_MAP = "memory"
MAX_PAGE_ITEMS = 10_000
_PAGE_BYTES = 1 << 20
# Common JSON parsers reject values that go much beyond these limits.
_MAX_DEPTH = 64
_MAX_INTEGER_BITS = 8192

Json = dict[str, Any]


def keys_of(space: Space, name: str) -> Iterable[str]:
    """Return the keys of a map or the elements of a set. A counter has one key, the empty string."""
    kind = space.names().get(name)
    if kind == "map":
        return space.map(name)
    if kind == "set":
        return space.set(name)
    return [""] if kind else []


def look_up(space: Space, kind: str | None, name: str, key: str) -> Json:
    """Return ``found`` and ``value`` for a key. `kind` is the collection's type, as `Space.names` gives it."""
    if kind == "map" and key in space.map(name):
        return {"found": True, "value": _to_json(space.map(name)[key])}
    if kind == "set" and key in space.set(name):
        return {"found": True, "value": True}
    if kind == "counter":
        return {"found": True, "value": _to_json(space.counter(name).value)}
    return {"found": False, "value": None}


def first_page(items: Iterable[Any]) -> list[Any]:
    """Return the first items, up to the one that fills a response."""
    page = []
    size = 0
    for item in items:
        page.append(item)
        size += len(cbor.encode(item))
        if size >= _PAGE_BYTES or len(page) == MAX_PAGE_ITEMS:
            break
    return page


class Tools:
    """The operations. Each call reopens the space, to survive a restart of the mesh. Writes return once on disk."""

    NAMES = ("get", "set", "delete", "list", "append", "read")

    def __init__(self, space: Space) -> None:
        self._open = partial(space._spaces.open_for_command, space.name, members=space.members)

    async def get(self, key: str, map: str = DEFAULT_MAP) -> Json:
        """Read the value of a key in a shared map. `found` is false if there is none."""
        space = await self._open()
        return look_up(space, space.names().get(map), map, key)

    async def set(self, key: str, value: Any, map: str = DEFAULT_MAP) -> Json:
        """Store any JSON value under a key in a shared map, replacing the old one. All members will see it."""
        space = await self._open()
        space.map(map)[key] = value
        await space.flush()
        return {"stored": True}

    async def delete(self, key: str, map: str = DEFAULT_MAP) -> Json:
        """Delete a key from a shared map. `deleted` is false if it was not there."""
        space = await self._open()
        if exists := map in space.names() and key in space.map(map):
            del space.map(map)[key]
            await space.flush()
        return {"deleted": exists}

    async def list(self, map: str = DEFAULT_MAP, prefix: str = "", after: str | None = None, limit: int = 100) -> Json:
        """List the entries of a shared map by key, and the `names` of all maps, sets and counters.

        If `next` is not null, give it as `after` for more.
        """
        space = await self._open()
        limit = min(check_int("limit", limit), MAX_PAGE_ITEMS)
        matching = (key for key in keys_of(space, map) if key.startswith(prefix) and (after is None or key > after))
        keys = heapq.nsmallest(limit + 1, matching)  # the extra key shows whether there is another page
        names = space.names()
        page = first_page((key, look_up(space, names[map], map, key)["value"]) for key in keys[:limit])
        return {"entries": dict(page), "next": page[-1][0] if len(page) < len(keys) else None, "names": names}

    async def append(self, kind: str, payload: Any = None, to: Sequence[str] = ()) -> Json:
        """Add an event, such as a decision or a result, to the shared log. `to` names members, but all can read it."""
        space = await self._open()
        return _describe(await space.append(kind, payload, to=to))

    async def read(self, after: int = 0, limit: int = 100, kind: str | None = None, author: str | None = None) -> Json:
        """Read events of the shared log, the oldest first. Give `next` as `after` for more, until none come."""
        after = min(check_int("after", after, minimum=0), 2**62)
        limit = min(check_int("limit", limit), MAX_PAGE_ITEMS)
        space = await self._open()
        events, last = await space._replica.events.page(after, limit, kind, author)
        return {"events": [_describe(each) for each in events], "next": last}


def _describe(event: Any) -> Json:
    return {
        name: _to_json(getattr(event, name)) for name in ("id", "author", "seq", "parents", "kind", "payload", "to")
    }


def _to_json(value: Any) -> Any:
    """Return a value as JSON, or as hexadecimal CBOR if a client's parser might reject it, and so its whole page."""
    form = as_json(value, allow_nan=False)
    return form if _is_within_limits(form, _MAX_DEPTH) else {"$cbor": cbor.encode(value).hex()}


def _is_within_limits(form: Any, depth: int) -> bool:
    if isinstance(form, (dict, list)):
        items = form.values() if isinstance(form, dict) else form
        return depth > 0 and all(_is_within_limits(each, depth - 1) for each in items)
    return not isinstance(form, int) or form.bit_length() <= _MAX_INTEGER_BITS
