"""v1.2's `services.chunked_transfer`: splits large messages into chunks, and reassembles them.

The module has two unrelated formats. `ChunkedTransferManager` splits a message's JSON into chunks of bytes with
checksums. `ChunkManager` joins the slices of base64 text that v1.2's ``peer_service`` receives. A `Node` needs neither,
because its links split large messages by themselves.
"""

from __future__ import annotations

import asyncio
import base64
import hashlib
import inspect
import os
import re
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from datetime import UTC, datetime
from enum import Enum
from typing import Any

from peercore import _core
from peercore.base.log_throttle import LogThrottle
from peercore.base.logs import get_logger
from peercore.base.options import check_int
from peercore.base.waiting import end_task
from peercore.wire.json_text import json_text

logger = get_logger("services.chunked_transfer")

MAX_MESSAGE_BYTES = 50 << 20
MAX_CHUNKS = 1 << 20
MAX_TRANSFERS = 10_000
"""The most incomplete transfers that one manager keeps."""

_SWEEP_INTERVAL_S = 60.0
_refusals = LogThrottle(10, 60.0)


def _now() -> datetime:
    return datetime.now(UTC)


class ChunkStatus(Enum):
    """The state of a transfer. ``FAILED`` means that the message is too large, or is not JSON."""

    PENDING = "pending"
    IN_PROGRESS = "in_progress"
    COMPLETED = "completed"
    FAILED = "failed"
    EXPIRED = "expired"


_OPEN = (ChunkStatus.PENDING, ChunkStatus.IN_PROGRESS)


@dataclass
class MessageChunk:
    """One chunk of a message. ``checksum`` is the first 32 hex digits of the SHA-256 of ``data``."""

    transfer_id: str
    chunk_index: int
    total_chunks: int
    data: bytes
    checksum: str

    def to_dict(self) -> dict[str, Any]:
        """Return the fields as a dict, with ``data`` in base64."""
        return {
            "transfer_id": self.transfer_id,
            "chunk_index": self.chunk_index,
            "total_chunks": self.total_chunks,
            "data": base64.b64encode(self.data).decode(),
            "checksum": self.checksum,
        }

    @classmethod
    def from_dict(cls, data: dict[str, Any]) -> MessageChunk:
        """Create a chunk from a dict such as `to_dict` returns.

        Raises
        ------
        KeyError
            A field is missing.
        ValueError
            The data is not valid base64.
        """
        decoded = base64.b64decode(data["data"])
        return cls(data["transfer_id"], data["chunk_index"], data["total_chunks"], decoded, data["checksum"])

    def verify_checksum(self) -> bool:
        """Return whether ``checksum`` matches ``data``."""
        return _checksum(self.data) == self.checksum


@dataclass
class ChunkedTransfer:
    """The transfer of one message. ``chunks`` holds the chunks that have arrived, by index."""

    transfer_id: str
    sender_id: str
    recipient_id: str
    msg_type: str
    total_chunks: int
    chunks: dict[int, MessageChunk] = field(default_factory=dict)
    received_at: datetime = field(default_factory=_now)
    status: ChunkStatus = ChunkStatus.PENDING
    metadata: dict[str, Any] = field(default_factory=dict)

    _received_bytes = 0
    _is_outgoing = False

    def is_complete(self) -> bool:
        """Return whether every chunk has arrived."""
        return _has_all(self.chunks, self.total_chunks)

    def get_progress(self) -> float:
        """Return the fraction of the chunks that have arrived, from 0 to 1."""
        return min(len(self.chunks) / self.total_chunks, 1.0) if self.total_chunks > 0 else 0.0

    def assemble_message(self) -> Any:
        """Join the chunks, and return the parsed message.

        The result is None if a chunk is missing, or if the message exceeds 50 MiB or is not JSON.
        """
        if not self.is_complete():
            return None
        pieces = [self.chunks[index].data for index in range(self.total_chunks)]
        return _from_json(b"".join(pieces)) if sum(map(len, pieces)) <= MAX_MESSAGE_BYTES else None


class ChunkedTransferManager:
    """Splits messages into chunks, and collects the chunks of incoming transfers.

    Parameters
    ----------
    chunk_size
        The size of a chunk in bytes.
    max_transfer_size
        The size limit for a message's JSON, in bytes. It applies to both sending and receiving.
    expiry_minutes
        The age at which a transfer is dropped, whether it is complete or not.
    """

    DEFAULT_CHUNK_SIZE = 32768
    DEFAULT_MAX_TRANSFER_SIZE = 10485760
    DEFAULT_EXPIRY_MINUTES = 30

    def __init__(self, chunk_size: int = 32768, max_transfer_size: int = 10485760, expiry_minutes: int = 30) -> None:
        self.chunk_size = check_int("chunk_size", chunk_size)
        self.max_transfer_size = max_transfer_size
        self.expiry_minutes = expiry_minutes
        self._transfers: dict[str, ChunkedTransfer] = {}
        self._callbacks: dict[str, Callable[[str, Any], Any]] = {}
        self._sweeping: asyncio.Task[None] | None = None

    def __repr__(self) -> str:
        return f"<{type(self).__name__} chunk_size={self.chunk_size} transfers={len(self._transfers)}>"

    def start(self) -> None:
        """Start a task that drops the expired transfers every minute. The call needs a running event loop."""
        if self._sweeping is None or self._sweeping.done():
            self._sweeping = asyncio.get_running_loop().create_task(self._sweep())

    def stop(self) -> None:
        """Cancel the task that drops expired transfers."""
        task, self._sweeping = self._sweeping, None
        if task is not None:
            task.cancel()

    def create_transfer(
        self, sender_id: str, recipient_id: str, msg_type: str, message: Any, metadata: dict[str, Any] | None = None
    ) -> list[MessageChunk]:
        """Encode a message as compact JSON, and return its chunks, which share a random transfer id.

        If the manager has room, it keeps a record of the transfer with the status ``PENDING``. It does not keep the
        chunks.

        Raises
        ------
        ValueError
            The JSON exceeds `max_transfer_size`, or needs more than 1,048,576 chunks.
        """
        body = json_text(message, (",", ":")).encode()
        if len(body) > self.max_transfer_size:
            raise ValueError(f"message size {len(body)} exceeds maximum {self.max_transfer_size} (max_transfer_size)")
        starts = range(0, len(body), self.chunk_size)
        self._check_total(len(starts))
        transfer_id = os.urandom(16).hex()
        if self._make_room():
            transfer = self.initialize_transfer(transfer_id, sender_id, recipient_id, msg_type, len(starts), metadata)
            transfer._is_outgoing = True
        pieces = (body[start : start + self.chunk_size] for start in starts)
        return [MessageChunk(transfer_id, i, len(starts), piece, _checksum(piece)) for i, piece in enumerate(pieces)]

    def initialize_transfer(
        self,
        transfer_id: str,
        sender_id: str,
        recipient_id: str,
        msg_type: str,
        total_chunks: int,
        metadata: dict[str, Any] | None = None,
    ) -> ChunkedTransfer:
        """Prepare to receive the chunks of a transfer, and return the transfer.

        If the manager already knows the id, it returns the existing transfer. It starts anew only if that transfer has
        failed, or was made by its own `create_transfer`.

        Raises
        ------
        ValueError
            `total_chunks` is below 1, or is more than a message can have. This error is also raised if 10,000 transfers
            are incomplete.
        """
        known = self._transfers.get(transfer_id)
        if known is not None and known.status is not ChunkStatus.FAILED and not known._is_outgoing:
            return known
        self._check_total(total_chunks)
        if known is None and not self._make_room():
            raise ValueError(f"{MAX_TRANSFERS} transfers are incomplete, which is the maximum; try again later")
        transfer = ChunkedTransfer(
            transfer_id, sender_id, recipient_id, msg_type, total_chunks, metadata=metadata or {}
        )
        self._transfers[transfer_id] = transfer
        return transfer

    def receive_chunk(self, chunk: MessageChunk) -> ChunkedTransfer | None:
        """Store a chunk, and return its transfer.

        Chunks may arrive in any order, and a repeated chunk is ignored. The result is None if the transfer is unknown,
        or if the chunk has a wrong checksum, index or total. It is also None if the transfer exceeds
        `max_transfer_size`, and the transfer then fails.
        """
        transfer = self._transfers.get(chunk.transfer_id) if isinstance(chunk.transfer_id, str) else None
        if transfer is None or not chunk.verify_checksum():
            _log_refusal(chunk.transfer_id, "the transfer is unknown or the checksum wrong")
            return None
        if chunk.total_chunks != transfer.total_chunks or not _is_index(chunk.chunk_index, transfer.total_chunks):
            _log_refusal(chunk.transfer_id, f"its index or total does not fit {transfer.total_chunks} chunks")
            return None
        if chunk.chunk_index in transfer.chunks:
            return transfer
        transfer._received_bytes += len(chunk.data)
        if transfer._received_bytes > self.max_transfer_size:
            transfer.chunks.clear()
            transfer.status = ChunkStatus.FAILED
            _log_refusal(chunk.transfer_id, f"the transfer exceeds max_transfer_size, {self.max_transfer_size} bytes")
            return None
        transfer.chunks[chunk.chunk_index] = chunk
        transfer.status = ChunkStatus.IN_PROGRESS
        transfer._is_outgoing = False
        if transfer.is_complete():
            transfer.status = ChunkStatus.FAILED if transfer.assemble_message() is None else ChunkStatus.COMPLETED
        return transfer

    def get_transfer(self, transfer_id: str) -> ChunkedTransfer | None:
        """Return the transfer with this id, or None if it is unknown."""
        return self._transfers.get(transfer_id)

    def register_completion_callback(self, transfer_id: str, callback: Callable[[str, Any], Any]) -> None:
        """Set the sync or async function that `handle_completed_transfer` calls for this transfer."""
        self._callbacks[transfer_id] = callback

    async def handle_completed_transfer(self, transfer: ChunkedTransfer) -> None:
        """Call the transfer's callback as ``callback(transfer_id, message)``, if the transfer is complete.

        Each callback is called only once. Its exceptions are logged, not raised.
        """
        if transfer.transfer_id not in self._callbacks or (message := transfer.assemble_message()) is None:
            return
        try:
            if inspect.isawaitable(result := self._callbacks.pop(transfer.transfer_id)(transfer.transfer_id, message)):
                await result
        except Exception:
            logger.exception("The callback of transfer %s failed", transfer.transfer_id)

    def get_stats(self) -> dict[str, Any]:
        """Return the number of transfers in total and by status, and the manager's settings."""
        counts = Counter(each.status for each in self._transfers.values())
        return {
            "active_transfers": len(self._transfers),
            "by_status": {status.value: counts[status] for status in ChunkStatus},
            "chunk_size": self.chunk_size,
            "max_transfer_size": self.max_transfer_size,
            "expiry_minutes": self.expiry_minutes,
        }

    def _check_total(self, total_chunks: int) -> None:
        limit = min(self.max_transfer_size, MAX_CHUNKS)
        if check_int("total_chunks", total_chunks) > limit:
            raise ValueError(f"total_chunks {total_chunks} exceeds maximum {limit}; use a larger chunk_size")

    def _make_room(self) -> bool:
        """Return whether another transfer fits. At the limit, drop the oldest outgoing, finished or expired one."""
        if len(self._transfers) < MAX_TRANSFERS:
            return True
        for key, each in self._transfers.items():
            is_done = each.status not in _OPEN and key not in self._callbacks
            if each._is_outgoing or is_done or self._is_expired(each):
                self._drop(key)
                return True
        return False

    def _is_expired(self, transfer: ChunkedTransfer) -> bool:
        return (_now() - transfer.received_at).total_seconds() > self.expiry_minutes * 60

    def _drop(self, transfer_id: str) -> None:
        self._transfers.pop(transfer_id).status = ChunkStatus.EXPIRED
        self._callbacks.pop(transfer_id, None)

    def _cleanup_expired(self) -> None:
        for key in [key for key, each in self._transfers.items() if self._is_expired(each)]:
            self._drop(key)

    async def _sweep(self) -> None:
        while True:
            await asyncio.sleep(_SWEEP_INTERVAL_S)
            self._cleanup_expired()


class ChunkedMessageProtocol:
    """Builds and parses the messages that carry a transfer."""

    def __init__(self, transfer_manager: ChunkedTransferManager) -> None:
        self.transfer_manager = transfer_manager

    def __repr__(self) -> str:
        return f"<{type(self).__name__} of {self.transfer_manager!r}>"

    def create_chunk_message(
        self, chunk: MessageChunk, sender_id: str, session_id: str | None = None
    ) -> dict[str, Any]:
        """Return the message that carries one chunk."""
        return {
            "version": "1.1",
            "msg_type": "chunk",
            "sender_id": sender_id,
            "payload": {"chunk": chunk.to_dict(), "progress": f"{chunk.chunk_index + 1}/{chunk.total_chunks}"},
            "session_id": session_id,
            "timestamp": _now().isoformat(),
        }

    def parse_chunk_message(self, message: dict[str, Any]) -> MessageChunk | None:
        """Return the chunk that a message carries, or None if it has no valid chunk."""
        try:
            return MessageChunk.from_dict(message["payload"]["chunk"])
        except KeyError, TypeError, ValueError:
            return None

    def create_transfer_init_message(
        self,
        transfer_id: str,
        sender_id: str,
        recipient_id: str,
        msg_type: str,
        total_chunks: int,
        total_size: int,
        metadata: dict[str, Any] | None = None,
    ) -> dict[str, Any]:
        """Return the message that announces a transfer."""
        return {
            "version": "1.1",
            "msg_type": "chunk_init",
            "sender_id": sender_id,
            "recipient_id": recipient_id,
            "payload": {
                "transfer_id": transfer_id,
                "msg_type": msg_type,
                "total_chunks": total_chunks,
                "total_size": total_size,
                "metadata": metadata or {},
            },
            "timestamp": _now().isoformat(),
        }


def chunk_message(
    message: Any, sender_id: str, recipient_id: str, msg_type: str, chunk_size: int = 32768
) -> list[dict[str, Any]]:
    """Split a message, and return one message for each chunk.

    The list does not include the message that announces the transfer.

    Raises
    ------
    ValueError
        The message's JSON exceeds 10 MiB.
    """
    manager = ChunkedTransferManager(chunk_size)
    protocol = ChunkedMessageProtocol(manager)
    chunks = manager.create_transfer(sender_id, recipient_id, msg_type, message)
    return [protocol.create_chunk_message(chunk, sender_id) for chunk in chunks]


@dataclass
class ChunkInfo:
    """The slices of one message's base64 text. ``received_chunks`` holds those that have arrived, by index."""

    chunk_id: str
    total_chunks: int
    received_chunks: dict[int, str] = field(default_factory=dict)
    received_indices: set[int] = field(default_factory=set)
    created_at: datetime = field(default_factory=_now)
    original_msg_type: str | None = None
    sender_id: str | None = None
    checksum: str | None = None
    total_size: int = 0
    acked_indices: set[int] = field(default_factory=set)
    status: str = "receiving"
    acknowledged_indices: set[int] = field(default_factory=set)
    last_ack_time: datetime | None = None
    is_reliable: bool = False
    sender_ready: bool = False

    _received_bytes = 0

    def add_chunk(self, chunk_index: int, data: str) -> bool:
        """Store a slice and return True. Return False if the slice is a repeat, or its index is out of range."""
        if not _is_index(chunk_index, self.total_chunks) or chunk_index in self.received_indices:
            return False
        self.received_chunks[chunk_index] = data
        self.received_indices.add(chunk_index)
        self._received_bytes += len(data)
        return True

    def is_complete(self) -> bool:
        """Return whether every slice has arrived."""
        return _has_all(self.received_chunks, self.total_chunks)

    def get_missing_indices(self) -> list[int]:
        """Return the indices of the slices that have not arrived, in order."""
        return [index for index in range(self.total_chunks) if index not in self.received_indices]

    def get_reconstructed_data(self) -> str | None:
        """Return the joined text of all slices, or None if a slice is missing."""
        return "".join(self.received_chunks[i] for i in range(self.total_chunks)) if self.is_complete() else None

    def get_payload(self) -> Any:
        """Return the parsed message, or None if it is incomplete or invalid.

        The joined text may be JSON, or the base64 of JSON. Each slice of base64 may have its own padding.
        """
        text = self.get_reconstructed_data() or ""
        try:
            if text.startswith(("{", "[")):  # base64 never contains these characters
                return _from_json(text.encode())
            return _from_json(b"".join(map(base64.b64decode, re.findall("[^=]+=*", text))))
        except ValueError:
            return None

    def verify_checksum(self, data: bytes | str) -> bool:
        """Return whether ``checksum`` is the SHA-256 of `data` in hex. Without a checksum, the result is True."""
        digest = hashlib.sha256(data.encode() if isinstance(data, str) else data)
        return not self.checksum or digest.hexdigest() == self.checksum

    def is_expired(self, timeout_seconds: float = 300) -> bool:
        """Return whether more than `timeout_seconds` have passed since ``created_at``."""
        return (_now() - self.created_at).total_seconds() > timeout_seconds


class ChunkManager:
    """Joins slices of base64 text into messages, separately for each sender.

    An incomplete message expires `timeout_seconds` after its first slice arrived.
    """

    DEFAULT_TIMEOUT_SECONDS = 300
    CLEANUP_INTERVAL_SECONDS = 60

    def __init__(self, timeout_seconds: float = DEFAULT_TIMEOUT_SECONDS) -> None:
        self.timeout_seconds = timeout_seconds
        self._chunks: dict[tuple[str, str], ChunkInfo] = {}  # by sender and chunk id, oldest first
        names = (
            "total_messages",
            "completed_messages",
            "expired_messages",
            "duplicate_chunks",
            "total_chunks_received",
        )
        self._stats = dict.fromkeys(names, 0)
        self._sweeping: asyncio.Task[None] | None = None
        # Only other code uses these. v1.2's manager never fills the dicts either, but its peer_service names one.
        self._lock = asyncio.Lock()
        self._send_buffers: dict[str, Any] = {}
        self._pending_resend: dict[str, Any] = {}
        self._ack_waiters: dict[str, Any] = {}

    def __repr__(self) -> str:
        return f"<{type(self).__name__} pending={len(self._chunks)}>"

    async def add_chunk(
        self, chunk_id: str, chunk_index: int, total_chunks: int, data: str, original_msg_type: str, sender_id: str
    ) -> tuple[bool, Any]:
        """Store a slice. Return ``(True, payload)`` if it completes its message, and ``(False, None)`` otherwise.

        The manager refuses a slice with an invalid index or total. It also refuses a new message while 10,000 messages
        are incomplete. It drops a message that exceeds 50 MiB, or that cannot be parsed. Each of these cases is logged
        as a warning, at a limited rate.
        """
        key = (sender_id, chunk_id)
        valid = type(total_chunks) is int and total_chunks <= MAX_CHUNKS and _is_index(chunk_index, total_chunks)
        if not (valid and isinstance(data, str) and data.isascii() and isinstance(chunk_id, str)):
            return self._refuse(chunk_id, "its id, index, total or data is invalid")
        if key not in self._chunks:
            if len(self._chunks) >= MAX_TRANSFERS and not await self.cleanup_expired():
                return self._refuse(chunk_id, f"{MAX_TRANSFERS} messages are incomplete")
            self._chunks[key] = ChunkInfo(
                chunk_id, total_chunks, original_msg_type=original_msg_type, sender_id=sender_id
            )
            self._stats["total_messages"] += 1
        info = self._chunks[key]
        if total_chunks != info.total_chunks:
            return self._refuse(chunk_id, f"earlier chunks gave a total of {info.total_chunks}")
        self._stats["total_chunks_received" if info.add_chunk(chunk_index, data) else "duplicate_chunks"] += 1
        if info._received_bytes * 3 > MAX_MESSAGE_BYTES * 4 + 8:  # base64 takes 4 characters per 3 bytes, plus padding
            del self._chunks[key]
            return self._refuse(chunk_id, f"the message exceeds {MAX_MESSAGE_BYTES} bytes")
        if not info.is_complete():
            return False, None
        del self._chunks[key]
        if (payload := info.get_payload()) is None:
            return self._refuse(chunk_id, "the message is no JSON in base64")
        self._stats["completed_messages"] += 1
        return True, payload

    async def cleanup_expired(self) -> int:
        """Drop the expired messages, and return their number."""
        expired = [key for key, info in self._chunks.items() if info.is_expired(self.timeout_seconds)]
        for key in expired:
            del self._chunks[key]
        self._stats["expired_messages"] += len(expired)
        return len(expired)

    async def start_cleanup_task(self) -> None:
        """Start a task that calls `cleanup_expired` every minute."""
        if self._sweeping is None or self._sweeping.done():
            self._sweeping = asyncio.create_task(self._sweep())

    async def stop_cleanup_task(self) -> None:
        """Cancel the cleanup task, and wait until it has ended."""
        task, self._sweeping = self._sweeping, None
        if task is not None:
            await end_task(task)

    def get_pending_count(self) -> int:
        """Return the number of incomplete messages."""
        return len(self._chunks)

    def get_stats(self) -> dict[str, int]:
        """Return the counters of messages and chunks."""
        return dict(self._stats)

    def _refuse(self, chunk_id: str, why: str) -> tuple[bool, None]:
        _log_refusal(chunk_id, why)
        return False, None

    async def _sweep(self) -> None:
        while True:
            await asyncio.sleep(self.CLEANUP_INTERVAL_SECONDS)
            await self.cleanup_expired()


def _checksum(data: bytes) -> str:
    return hashlib.sha256(data).hexdigest()[:32]


def _is_index(index: object, total: int) -> bool:
    return type(index) is int and 0 <= index < total


def _has_all(pieces: dict[int, Any], total: int) -> bool:
    return len(pieces) == total and all(index in pieces for index in range(total))


def _from_json(body: bytes) -> Any:
    try:
        return _core.read_json(body)
    except ValueError, RecursionError:
        return None


def _log_refusal(transfer_id: object, why: str) -> None:
    if _refusals.admit() is not None:
        logger.warning("Refused a chunk of %.80r: %s", transfer_id, why)
