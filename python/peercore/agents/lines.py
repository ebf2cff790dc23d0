"""Parses a stdio server's stdout into JSON-RPC messages, and tolerates malformed output.

MCP prescribes one message per line, but servers also print logs, omit newlines or write invalid JSON. Dropping a
damaged response would leave its caller waiting forever. The decoder therefore recovers the response, or replaces it
with an error. A guess is marked as uncertain, and `PendingRequests` decides whether to use it.

This module does no I/O and reads no clock. `Process` feeds it.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterator
from contextlib import suppress
from itertools import islice
from typing import Any, NamedTuple

from peercore.agents import rpc
from peercore.agents.rpc import Interrupted, RpcError

_EDGE_BYTES = 300
"""How much of either end of a line is searched, if the line cannot be parsed."""
# These patterns find top-level keys in JSON that cannot be parsed. They do not look past a nested object or array.
_ID = rb'"id"\s*:\s*(-?\d{1,30}(?!\d)|"[^"\\]{0,200}")'
_LEADING_ID = re.compile(rb"[^{]*\{[^{\[]*?" + _ID)
_TRAILING_ID = re.compile(_ID + rb"[^}\]]*\}\s*$")
_RESPONSE = re.compile(rb'[^{]*\{[^{\[]*?"(?:result|error)"\s*:')
_REQUEST = re.compile(rb'\{[^{\[]*?"method"\s*:')
_MESSAGE_START = re.compile(r'\{\s*"(?:jsonrpc|id|result|error)"\s*:')
_MAX_STARTS = 10
"""How many places in a line are tried as the start of a response."""
_NOT_BLANK = re.compile(r"\S")
_read_value = json.JSONDecoder(strict=False).raw_decode  # accepts control characters in strings


class Output(NamedTuple):
    """One parsed message from a server."""

    message: dict[str, Any]
    line: bytes | None = None
    """The original bytes, if they can be forwarded unchanged."""
    is_certain: bool = True
    """False for what may be a damaged response, or else a log line that quotes one."""


def is_response(message: dict[str, Any]) -> bool:
    """Return whether a message is neither a request nor a notification."""
    return not isinstance(message.get("method"), str)


class LineDecoder:
    """Splits bytes into messages, and buffers at most one line of 16 MiB.

    `on_noise` gets the start of each line that is not a valid message. `respond` sends an error response to the
    server when one of the server's own requests is too large.
    """

    def __init__(self, on_noise: Callable[[bytes], object], respond: Callable[[dict[str, Any]], object]) -> None:
        self._on_noise = on_noise
        self._respond = respond
        self._line = bytearray()
        self._skipped = 0  # bytes from the middle of a line above the limit

    def feed(self, data: bytes) -> Iterator[Output]:
        """Yield the messages that `data` completes. Empty data is the end of the output."""
        *ends, rest = (data or b"\n").split(b"\n")
        for line in ends:
            if self._line or len(line) > rpc.MAX_MESSAGE_BYTES:
                self._buffer(line)
                line = bytes(self._line)
                self._line.clear()
            skipped = self._skipped
            self._skipped = 0
            if skipped:
                yield from self._salvage(line, rpc.too_large(len(line) + skipped), is_certain=True)
            elif line := line.strip():
                yield from self._decode(line)
        if rest:
            self._buffer(rest)

    def _buffer(self, part: bytes) -> None:
        """Append to the current line. If it is too long, keep only its two ends, where the id may be."""
        self._line += part
        if self._skipped or len(self._line) > rpc.MAX_MESSAGE_BYTES:
            self._skipped += len(self._line) - 2 * _EDGE_BYTES
            del self._line[_EDGE_BYTES:-_EDGE_BYTES]

    def _decode(self, line: bytes) -> list[Output]:
        """Return the messages in one line. Each step is more lenient than the one before."""
        try:
            message = rpc.decode(line)
            if isinstance(message, dict) and "jsonrpc" in message:
                return [Output(message, line)]
        except ValueError:
            pass

        text = line.decode("utf-8-sig", errors="replace")  # as the official clients do
        if messages := _messages_in(text):
            return [Output(message) for message in messages]
        if (message := _response_in(text)) is not None:
            self._on_noise(line[:_EDGE_BYTES])
            return [Output({"jsonrpc": "2.0"} | message, None, False)]

        with suppress(ValueError, RecursionError):
            _read_value(text, text.index("{"))  # if this succeeds, it is a JSON log line, not a damaged response
            self._on_noise(line[:_EDGE_BYTES])
            return []
        return self._salvage(line, f"the server's response is not JSON: {line[:100]!r}", is_certain=False)

    def _salvage(self, line: bytes, problem: str, *, is_certain: bool) -> list[Output]:
        """Return an error in place of a response that cannot be read, so that its call ends."""
        head = line[:_EDGE_BYTES]
        tail = line[-_EDGE_BYTES:]
        self._on_noise(head)
        found = _LEADING_ID.match(head) or _TRAILING_ID.search(tail)
        request_id = None
        with suppress(ValueError):
            request_id = rpc.decode(found[1]) if found else None

        looks_like_response = _RESPONSE.match(head) and (found or b'"jsonrpc"' in head + tail)
        if not looks_like_response:
            if is_certain and request_id is not None and _REQUEST.match(head):
                self._respond(rpc.error_response(request_id, RpcError(rpc.INVALID_REQUEST, problem)))
            return []
        return [Output(rpc.error_response(request_id, Interrupted(problem)), None, is_certain)]


def _response_in(text: str) -> dict[str, Any] | None:
    """Return a response that follows log output without a line end, or that lacks "jsonrpc"."""
    end = 0
    starts = [found.start() for found in islice(_MESSAGE_START.finditer(text), _MAX_STARTS)]
    for start in (text.find("{"), *starts):
        if start < end:  # a part of a value that has been read is no message
            continue
        try:
            value, end = _read_value(text, start)
        except ValueError, RecursionError:
            if _MESSAGE_START.match(text, start):  # nor is a part of a damaged message
                return None
            continue
        if is_response(value) and "id" in value and ("result" in value or "error" in value):
            return dict(value)
    return None


def _messages_in(text: str) -> list[dict[str, Any]]:
    """Return the messages that a line begins with: a batch, or several with no line end between them."""
    values: list[Any] = []
    position = 0
    with suppress(ValueError, RecursionError):
        while start := _NOT_BLANK.search(text, position):
            value, position = _read_value(text, start.start())
            for each in value if isinstance(value, list) else [value]:
                if not isinstance(each, dict) or "jsonrpc" not in each:
                    return values
                values.append(each)
    return values
