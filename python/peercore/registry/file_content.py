"""Serializes the agents for a save of ``registry.json``.

Encoding a large registry in one call would hold the GIL and stall the event loop, even from a background thread. The
agents are therefore encoded in slices, which are joined into the same JSON that v1.2 writes. `AgentTable` creates one
`FileContent` for each attempt to save.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping
from datetime import datetime
from itertools import islice
from typing import Any

from peercore import _core
from peercore.registry.service_info import Record, ServiceInfo, entry_of

_SLICE = 1000  # agents per slice, which take a millisecond or two to encode


class FileContent:
    """The agents as dicts (`records`) and as JSON.

    `before` has each agent's previous record. That dict is reused if only the heartbeat has changed, since thousands of
    new dicts would trigger a full garbage collection. An agent that cannot be serialized also keeps its previous
    record, and is listed in `refused`.
    """

    def __init__(self, agents: Mapping[str, ServiceInfo], before: Mapping[str, Record | None]) -> None:
        self.records: dict[str, Record] = {}
        self.heartbeats: dict[str, str] = {}
        """The new heartbeats by agent id. The JSON has them already, and `mark_written` adds them to `records`."""
        self.refused: list[str] = []
        self._texts: list[bytes] = []
        items = iter(agents.items())
        for _ in range(0, len(agents), _SLICE):
            self._add(islice(items, _SLICE), before)

    def _add(self, agents: Iterable[tuple[str, ServiceInfo]], before: Mapping[str, Record | None]) -> None:
        entries = []
        for entity_id, info in agents:
            entry = record = before.get(entity_id)
            try:
                if (current := entry_of(info)) != record:
                    entry = current
                    heard = current["last_heartbeat"]
                    if record and {**record, "last_heartbeat": heard} == current:
                        self.heartbeats[entity_id] = heard
                    else:
                        record = current
            except (AttributeError, KeyError, TypeError, ValueError) as error:
                self.refused.append(f"agent {entity_id!r}: {error}")
            if record:
                self.records[entity_id] = record
                entries.append(entry)
        self._texts += _text_of(entries)

    def mark_written(self) -> None:
        """Bring `records` up to date. Until the file is replaced, a merge needs them as they were."""
        for entity_id, heard in self.heartbeats.items():
            self.records[entity_id]["last_heartbeat"] = heard

    def as_json(self, unreadable: list[Any], now: datetime) -> bytes:
        """Return the document as `json.dumps` indents it, with the `unreadable` entries after the agents."""
        texts = [*self._texts, *_text_of(unreadable)][1:]  # the first entry needs no comma
        end = f'],\n  "saved_at": "{now.isoformat()}",\n  "count": {len(self.records) + len(unreadable)}\n}}'
        return b"".join([b'{\n  "services": [', *texts, b"\n  " if texts else b"", end.encode()])


def _text_of(entries: list[Any]) -> list[bytes]:
    """Return a comma and the entries, indented by two levels; or nothing if there are none."""
    if not entries:
        return []
    text = _core.plain_json([entries], True)
    if text is None or "\\u" in text:  # the native encoder escapes what v1.2 writes as UTF-8
        text = json.dumps([entries], separators=(",", ":"), ensure_ascii=False)
    compact = text.encode("utf-8", "backslashreplace")  # half a surrogate pair becomes its JSON escape
    return [b",", _core.indented_json(compact)[len("[\n  [") : -len("\n  ]\n]")]]
