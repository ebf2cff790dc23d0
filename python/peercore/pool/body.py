"""Converts the `json=` and `data=` arguments of a request to a `Body`. `read_call` calls `body_of` for that.

Callers may pass anything that aiohttp accepts, but the native client takes only bytes or a stream of chunks (`pieces`).
A retry or a redirect needs the body again, so a streamed body also reports whether it can be rewound.

The content types are aiohttp's, so that a server sees what it saw from v1.2.
"""

from __future__ import annotations

import asyncio
import copy
import functools
import io
import os
from collections.abc import AsyncIterable, AsyncIterator, Iterable, Mapping
from typing import Any, NamedTuple
lazy import mimetypes
lazy from urllib.parse import urlencode

from peercore import _core
from peercore.pool.error_import import import_errors
from peercore.pool.file_cursor import FileCursor, is_being_uploaded, is_seekable
from peercore.pool.upload import UPLOAD_BUFFER
from peercore.wire.json_text import json_text

_LARGE_READ_BYTES = 1 << 20
"""The read size for most of a seekable file. Each read costs a switch to another thread and back."""
_SMALL_READ_BYTES = 1 << 16
"""The read size for a pipe, where a read may block until it is full, and for the start of any file."""


class Body(NamedTuple):
    """A request body. It is streamed from `pieces`, unless that is None and `data` holds all of it.

    `length` is the total size in bytes, or None if it is unknown. `headers` are those that an aiohttp payload supplies.
    `files` has a cursor for each file object that the body is read from.
    """

    data: bytes = b""
    pieces: AsyncIterable[bytes] | None = None
    length: int | None = 0
    content_type: str | None = None
    headers: tuple[tuple[str, str], ...] = ()
    files: tuple[FileCursor, ...] = ()

    @property
    def consumed(self) -> bool:
        """Whether the body cannot be sent a second time. This can be true before it is first sent."""
        return self.pieces is not None and getattr(self.pieces, "consumed", True)

    @property
    def rewindable(self) -> bool:
        """Whether a streamed body is certain to restart from its beginning, even after an interrupted attempt."""
        if isinstance(self.pieces, _PayloadPieces):
            return self.pieces.rewindable
        return isinstance(self.pieces, _FilePieces) and not self.pieces.consumed

    @property
    def is_small_and_in_memory(self) -> bool:
        """Whether a streamed body needs no disk, and would fit into the send buffer. `read_whole` then applies."""
        fits = self.length is not None and self.length <= UPLOAD_BUFFER
        return fits and isinstance(self.pieces, (_PayloadPieces, _FilePieces)) and self.pieces.is_in_memory

    async def read_whole(self) -> bytes:
        """Return what `pieces` would yield, without their tasks and threads."""
        assert isinstance(self.pieces, (_PayloadPieces, _FilePieces))
        return await self.pieces.read_whole()

    @property
    def aiohttp_payload(self) -> Any:
        """The aiohttp `Payload` that `pieces` come from, or None. It reads seekable files through `files`."""
        return self.pieces.payload if isinstance(self.pieces, _PayloadPieces) else None

    @property
    def is_multipart(self) -> bool:
        """Whether it has several parts, like a form with files."""
        return any(name.lower() == "content-type" and value.startswith("multipart/") for name, value in self.headers)


EMPTY = Body()


def body_of(data: Any, json_value: Any) -> Body:
    """Return the body that `data=` and `json=` ask for.

    json_value: anything that `json.dumps` takes, or None for no body. data: bytes-like, str, mapping or pairs of form
    fields, a file object, an iterable or async iterable of bytes, an aiohttp `FormData` or `Payload`. Raises
    ValueError for both at once, TypeError for what is none of these (the errors of `json_text` for `json=`).
    """
    if json_value is not None:
        if data is not None:
            raise ValueError("data and json parameters can not be used at the same time")
        text = _core.plain_json(json_value, False) or json_text(json_value)
        return json_body(text.encode())
    if data is None:
        return EMPTY
    if isinstance(data, Body):
        return data
    if isinstance(data, (bytes, bytearray, memoryview)):
        return _whole(bytes(data), "application/octet-stream")
    if isinstance(data, str):
        return _whole(data.encode(), "text/plain; charset=utf-8")
    if isinstance(data, io.StringIO):
        cursor = FileCursor(data)
        return _whole(cursor.read().encode(), "text/plain; charset=utf-8")._replace(files=(cursor,))
    if isinstance(data, io.IOBase):
        return _file(data)
    if _is_binary_temporary_file(data):
        return _binary_file(data, "application/octet-stream")._replace(length=None)
    if _is_aiohttps(data, "Payload"):
        return _payload(data)
    if isinstance(data, AsyncIterable):
        stream = data.iter_any() if hasattr(data, "iter_any") else data  # another response's, which would give lines
        return Body(pieces=stream, length=None, content_type="application/octet-stream")
    if _is_aiohttps(data, "FormData"):
        return _form_data(data)
    if isinstance(data, Mapping):
        return _form(list(data.items()))
    if isinstance(data, (list, tuple)) and all(isinstance(item, (tuple, list)) and len(item) == 2 for item in data):
        return _form([(name, value) for name, value in data])
    if isinstance(data, Iterable):
        return Body(pieces=_each(data), length=None, content_type="application/octet-stream")
    raise TypeError(f"data must be bytes, str, a form, a file or an iterable of bytes, not {type(data).__name__}")


def json_body(encoded: bytes) -> Body:
    """Return the body for JSON that is encoded already."""
    return _whole(encoded, "application/json")


def _whole(data: bytes, content_type: str) -> Body:
    return Body(data, None, len(data), content_type)


def _form(fields: list[tuple[Any, Any]]) -> Body:
    """An HTML form. Fields that are files make it a multipart one, which aiohttp writes."""
    if any(isinstance(value, (io.IOBase, bytes, bytearray, memoryview)) for _, value in fields):
        try:
            from aiohttp import FormData
        except ImportError:
            raise TypeError("form fields that are files need aiohttp, which is not installed") from None
        return _form_data(FormData(fields))
    return _whole(urlencode(fields, doseq=True).encode(), "application/x-www-form-urlencoded")


def _form_data(form: Any) -> Body:
    """Return the body for an aiohttp `FormData`."""
    cursors = []
    for index, (options, headers, value) in enumerate(form._fields):
        if isinstance(value, io.StringIO):  # aiohttp would read it at once, and leave nothing for another upload
            cursors.append(cursor := FileCursor(value))
            form._fields[index] = options, headers, io.StringIO(cursor.read(), newline="")
    body = _payload(form())
    return body._replace(files=(*body.files, *cursors))


def _file(file: io.IOBase) -> Body:
    """Return a body that streams a file from its current position."""
    name = getattr(file, "name", None)
    guessed = mimetypes.guess_type(os.path.basename(name))[0] if isinstance(name, str) else None
    if not isinstance(file, io.TextIOBase):
        return _binary_file(file, guessed or "application/octet-stream")
    content_type = "text/plain; charset=utf-8"
    if isinstance(file, io.TextIOWrapper) and file.encoding.lower() in ("utf-8", "utf8") and _is_at_start(file):
        return _binary_file(file.buffer, content_type)  # many servers take no body without a length
    # The length of a text file is unknown even if it is seekable, because the text is encoded again.
    cursor = FileCursor(file)
    pieces = _FilePieces(cursor, rewindable=isinstance(file, io.TextIOWrapper) and cursor.seekable())
    return Body(pieces=pieces, length=None, content_type=content_type, files=(cursor,))


def _binary_file(file: Any, content_type: str) -> Body:
    cursor = FileCursor(file)
    length = cursor.bytes_left()
    pieces = _FilePieces(cursor, rewindable=length is not None)
    return Body(pieces=pieces, length=length, content_type=content_type, files=(cursor,))


def _is_binary_temporary_file(data: Any) -> bool:
    """Recognize the binary files of `tempfile`. A NamedTemporaryFile is not an `io.IOBase`."""
    return type(data).__module__ == "tempfile" and "b" in getattr(data, "mode", "")


def _is_at_start(file: io.TextIOWrapper) -> bool:
    """Return whether a text file is to be sent from its start, so that its bytes can be sent as they are."""
    if is_being_uploaded(file) or is_being_uploaded(file.buffer):  # its position is in use, so follow that upload
        return is_being_uploaded(file.buffer)
    try:
        return file.tell() == 0 and file.seek(0) == 0
    except OSError:
        return False


class _FilePieces:
    """Reads a file in a thread, because a disk may be slow. Each iteration of a rewindable file starts over."""

    def __init__(self, cursor: FileCursor, *, rewindable: bool) -> None:
        self.consumed = not rewindable
        self.is_in_memory = cursor.is_in_memory
        self._cursor = cursor

    async def read_whole(self) -> bytes:
        data: bytes = self._cursor.read_at(self._cursor.tell(), -1)[0]
        return data

    async def __aiter__(self) -> AsyncIterator[bytes]:
        position = self._cursor.tell()  # `read_at` does not move it
        total = 0
        while True:
            # A request fills its buffer while it still waits for a connection, and thousands may be waiting.
            is_sending = total > UPLOAD_BUFFER
            size = _LARGE_READ_BYTES if is_sending and not self.consumed else _SMALL_READ_BYTES
            data, position = await asyncio.to_thread(self._cursor.read_at, position, size)
            if not data:
                return
            total += len(data)
            yield data.encode() if isinstance(data, str) else data


async def _each(pieces: Iterable[Any]) -> AsyncIterator[bytes]:
    for piece in pieces:
        if not isinstance(piece, (bytes, bytearray, memoryview)):
            raise TypeError(f"a body must consist of bytes, not {type(piece).__name__}")
        yield bytes(piece)


def _is_aiohttps(data: Any, name: str) -> bool:
    """Whether `data` is an instance of aiohttp's class `name`, without importing aiohttp."""
    kind: type = type(data)
    return name in _aiohttp_classes(kind)


@functools.lru_cache(maxsize=128)  # a small form asks some twenty times
def _aiohttp_classes(kind: type) -> frozenset[str]:
    """Return the names of aiohttp's classes among `kind` and its bases."""
    return frozenset(each.__name__ for each in kind.__mro__ if each.__module__.startswith("aiohttp."))


def _payload(payload: Any) -> Body:
    """Return a body that streams an aiohttp `Payload`."""
    cursors: list[FileCursor] = []
    payload = _with_cursors(payload, cursors)
    headers = tuple((str(name), value) for name, value in payload.headers.items())
    return Body(pieces=_PayloadPieces(payload), length=payload.size, headers=headers, files=tuple(cursors))


def _with_cursors(payload: Any, cursors: list[FileCursor]) -> Any:
    """Return a copy of a payload that reads its files through cursors of its own, and add those to `cursors`."""
    if not type(payload).__module__.startswith("aiohttp."):  # an application's subclass may keep state of its own
        return payload
    if _is_aiohttps(payload, "MultipartWriter"):
        copied = copy.copy(payload)
        copied._parts = [(_with_cursors(part, cursors), *encodings) for part, *encodings in payload]
        return copied
    if not _is_aiohttps(payload, "IOBasePayload"):
        return payload
    cursor = FileCursor(payload._value)
    cursors.append(cursor)
    if not cursor.seekable():
        return payload
    # From aiohttp 3.12 on, a payload that is sent again begins where it began the first time.
    if getattr(payload, "_start_position", 0) is None:
        payload._start_position = cursor.tell()
    cursor.seek(getattr(payload, "_start_position", cursor.tell()))
    copied = copy.copy(payload)
    copied._value = cursor
    if _is_aiohttps(payload, "BytesIOPayload"):  # it has measured from wherever another upload had left the file
        copied._size = cursor.bytes_left()
    return copied


def _is_rewindable(payload: Any) -> bool:
    """Return whether an aiohttp payload consists only of bytes and of files that aiohttp rewinds.

    Its `consumed` attribute is not enough: that may turn true only after a retry has sent a truncated body.
    """
    if _is_aiohttps(payload, "MultipartWriter"):
        return all(_is_rewindable(part) for part, *_ in payload)
    if _is_aiohttps(payload, "IOBasePayload"):
        keeps_file_open = hasattr(payload, "consumed")  # since aiohttp 3.12
        return keeps_file_open and is_seekable(payload._value)
    return _is_aiohttps(payload, "BytesPayload")


def _is_in_memory(payload: Any) -> bool:
    """Return whether a payload consists only of bytes, strings and `BytesIO`s, which aiohttp's own classes write."""
    if not type(payload).__module__.startswith("aiohttp."):
        return False
    if _is_aiohttps(payload, "MultipartWriter"):
        return all(_is_in_memory(part) for part, *_ in payload)
    return _is_aiohttps(payload, "BytesPayload") or _is_aiohttps(payload, "BytesIOPayload")


class _PayloadPieces:
    """Adapts an aiohttp payload, which pushes bytes into a writer, to an async iterator."""

    def __init__(self, payload: Any) -> None:
        self.rewindable = _is_rewindable(payload)
        self.is_in_memory = self.rewindable and _is_in_memory(payload)
        self.payload = payload
        self._abandoned_write: asyncio.Future[Any] | None = None

    @property
    def consumed(self) -> bool:
        return bool(getattr(self.payload, "consumed", not self.rewindable))

    async def read_whole(self) -> bytes:
        collector = _Collector()
        await self.payload.write(collector)
        return b"".join(collector.pieces)

    async def __aiter__(self) -> AsyncIterator[bytes]:
        if self._abandoned_write is not None:
            await asyncio.wait([self._abandoned_write])
        pieces: asyncio.Queue[bytes | None] = asyncio.Queue(maxsize=4)
        writer = _Writer(pieces)
        writing = asyncio.ensure_future(_write(self.payload, writer, pieces))
        try:
            while (piece := await pieces.get()) is not None:
                await self._check_rewound()
                yield piece
            await writing
            await self._check_rewound()
        finally:
            ended = asyncio.gather(writing, return_exceptions=True)
            if self.rewindable:
                # Cancelling would not stop a thread that is reading the file. That read could move the file's
                # position during the next attempt, so the next attempt waits for it.
                writer.abandon()
                self._abandoned_write = ended
            else:
                writing.cancel()
                await ended

    async def _check_rewound(self) -> None:
        """Abort a repeated upload if seeking back has failed. aiohttp would send only the rest of the file."""
        is_repeat = self._abandoned_write is not None
        if is_repeat and self.consumed:
            raise (await import_errors()).BodyIsGone("a file in the request's body could not be rewound")


async def _write(payload: Any, writer: _Writer, pieces: asyncio.Queue[bytes | None]) -> None:
    """Write the payload into the queue. None marks the end, also after an error."""
    try:
        await payload.write(writer)
    except Exception:
        await pieces.put(None)
        raise
    await pieces.put(None)


class _Collector:
    """The part of aiohttp's StreamWriter that payloads in memory use."""

    def __init__(self) -> None:
        self.pieces: list[bytes] = []

    async def write(self, piece: bytes) -> None:
        self.pieces.append(piece)


class _Writer:
    """The part of aiohttp's StreamWriter that payloads use."""

    def __init__(self, pieces: asyncio.Queue[bytes | None]) -> None:
        self._pieces = pieces
        self._abandoned = False

    def abandon(self) -> None:
        """Unblock the payload, and stop it at its next write."""
        self._abandoned = True
        while not self._pieces.empty():
            self._pieces.get_nowait()

    async def write(self, piece: Any) -> None:
        if self._abandoned:
            raise ConnectionResetError("the request has ended")
        if piece:
            await self._pieces.put(bytes(piece))

    async def drain(self) -> None:
        """Do nothing, because `write` already applies backpressure."""

    async def write_eof(self, piece: bytes = b"") -> None:
        await self.write(piece)
