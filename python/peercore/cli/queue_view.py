"""Formats the output of the ``queue`` commands as JSON or tables. Other commands reuse its helpers.

Senders choose ids, types and payloads, and a terminal would execute escape sequences in them. All control characters
are therefore escaped.
"""

from __future__ import annotations

import json
import sys
from collections.abc import Iterable, Mapping
from typing import Any

from rich.cells import cell_len, set_cell_size
from rich.console import Console
from rich.table import Table
from rich.text import Text

from peercore import _core
from peercore.base.logs import printable

_WIDE = 200  # columns of a table that does not go to a terminal
_MAX_PAYLOAD_CHARS = 1000  # payloads can have megabytes, so a table row uses only their start
_GAP = "  "
_TOP = 20  # recipients that `stats` names
_DELETE = "\x7f"  # the one control character that json.dumps leaves as it is

# Columns of `ls` with their widths, in the order in which they stand; the payload takes what remains.
_COLUMNS = {
    "message": 36,
    "recipient": 16,
    "type": 14,
    "prio": 4,
    "status": 9,
    "failures": 8,
    "created": 19,
    "next try": 19,
}
_PAYLOAD = 12  # other columns are dropped until the payload has this width
_DISPENSABLE = ("next try", "created", "type", "failures", "prio", "recipient")  # dropped in this order


def json_text(value: Any, indent: int | None = None) -> str:
    """Return `value` as ASCII JSON text; bytes, which only a damaged row holds, as ``{"$hex": "…"}``."""
    text = _core.plain_json(value, False) if indent is None else None  # the native encoder handles only plain types
    text = text or json.dumps(value, indent=indent, default=_as_json)
    return text.replace(_DELETE, "\\u007f")


def _as_json(value: Any) -> dict[str, str]:
    if isinstance(value, bytes):
        return {"$hex": value.hex()}
    raise TypeError(f"{type(value).__name__} is not JSON serializable")


class _Console(Console):
    def on_broken_pipe(self) -> None:
        raise BrokenPipeError  # rich would end the program with 1


def console(wide: int | None = None, *, markup: bool = False, quiet: bool = False) -> Console:
    """Return a console on stdout; where that is no terminal, it has `wide` columns, or 200."""
    width = None if sys.stdout.isatty() else wide or _WIDE
    return _Console(width=width, highlight=False, markup=markup, emoji=False, quiet=quiet)


class Listing:
    """The table of ``ls``, one line after the other, so that a million rows need no memory.

    Columns have fixed widths; those that a narrow terminal has no room for are left out.
    """

    def __init__(self, out: Console) -> None:
        self._out = out
        self._widths = dict(_COLUMNS)
        for name in _DISPENSABLE:
            if self._rest() >= _PAYLOAD:
                break
            del self._widths[name]
        self._payload_width = max(self._rest(), len("payload"))
        self._started = False

    def _rest(self) -> int:
        return self._out.width - sum(width + len(_GAP) for width in self._widths.values())

    def add(self, record: Mapping[str, Any]) -> None:
        """Print the line of one record."""
        if not self._started:
            self._started = True
            _heading(self._line({name: name for name in [*_COLUMNS, "payload"]}), self._out)
        # Not through rich: laying out a million lines as rich text takes minutes.
        self._out.file.write(self._line(_cells(record)) + "\n")

    def _line(self, cells: Mapping[str, str]) -> str:
        fixed = [fitted(cells[name], width) for name, width in self._widths.items()]
        return _GAP.join([*fixed, fitted(cells["payload"], self._payload_width)]).rstrip()


def _cells(record: Mapping[str, Any]) -> dict[str, str]:
    payload = record["payload"]
    return {
        "message": _plain(record["message_id"]),
        "recipient": _plain(record["recipient_id"]),
        "type": _plain(record["message_type"]),
        "prio": _plain(record["priority"]),
        "status": _plain(record["status"]),
        "failures": f"{_plain(_failures(record))}/{_plain(record['max_retries'])}",
        "created": _plain(record["created_at"])[:19],  # to the second
        "next try": _plain(record["next_retry_at"])[:19],
        "payload": _plain(payload[:_MAX_PAYLOAD_CHARS] if isinstance(payload, str) else payload),
    }


def _failures(record: Mapping[str, Any]) -> Any:
    """Return how many attempts have failed. v1.2's file does not count the one with which a message was given up."""
    count = record["retry_count"]
    limit = record["max_retries"]
    if record["status"] == "failed" and isinstance(count, int) and isinstance(limit, int) and count == limit - 1:
        return limit
    return count


def _plain(value: Any) -> str:
    if value is None:
        return "-"
    return printable(value if isinstance(value, str) else repr(value))


def fitted(text: str, width: int) -> str:
    """Return `text` cut or filled to `width` columns of the terminal."""
    if text.isascii():  # nearly always, and then every character is as wide as the next
        return text.ljust(width) if len(text) <= width else text[: width - 1] + "…"
    if len(text) <= width and cell_len(text) <= width:
        return set_cell_size(text, width)
    return set_cell_size(set_cell_size(text[:width], width - 1) + "…", width)


def show_message(record: Mapping[str, Any], attempts: Iterable[Mapping[str, Any]], out: Console) -> None:
    """Print all of one message: its columns, its payload laid out and its failed attempts."""
    rows = [(name, _plain(value)) for name, value in record.items() if name != "payload"]
    out.print(pairs(rows))
    _heading("\npayload", out)
    out.print(Text(_payload(record["payload"])), soft_wrap=True)
    lines = [f"{_plain(one['attempted_at'])}  {_outcome(one)}" for one in attempts]
    if lines:
        _heading("\nattempts", out)
        out.print(Text("\n".join(lines)), soft_wrap=True)


def _payload(text: Any) -> str:
    try:
        laid_out = json.dumps(json.loads(text), indent=2, ensure_ascii=False)
    except TypeError, ValueError, RecursionError:
        return f"{_plain(text)}\n(not JSON: readers skip this message)"
    return "\n".join(map(printable, laid_out.split("\n")))


def _outcome(attempt: Mapping[str, Any]) -> str:
    return "delivered" if attempt["success"] else _plain(attempt["error_message"])


def show_stats(stats: Mapping[str, Any], out: Console) -> None:
    """Print the counts of a file; of the recipients those with the most pending messages."""
    rows = [(name.replace("_", " "), _plain(value)) for name, value in stats.items() if name != "by_recipient"]
    out.print(pairs(rows))
    waiting = sorted(stats["by_recipient"].items(), key=lambda item: (-item[1], item[0]))
    if waiting:
        _heading("\npending by recipient", out)
        out.print(pairs([(printable(name), str(count)) for name, count in waiting[:_TOP]]))
    if len(waiting) > _TOP:
        out.print(f"and {len(waiting) - _TOP} more recipients (--json lists them all)")


def _heading(text: str, out: Console) -> None:
    out.print(Text(text, style="bold"), soft_wrap=True)


def pairs(rows: Iterable[tuple[str, str]]) -> Table:
    """Return a table of names and values, which are printable already."""
    table = Table(box=None, show_header=False, pad_edge=False, padding=(0, 2, 0, 0))
    table.add_column(style="bold", no_wrap=True)
    table.add_column(overflow="fold")
    for name, value in rows:
        table.add_row(Text(name), Text(value))
    return table
