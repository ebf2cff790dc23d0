"""v1.2's `services.binary_protocol`: encodes messages as binary frames.

The frames have the same bytes as v1.2's, and the package cbor2 is not needed. A frame begins with the length of its
body, as 4 bytes in big-endian order. The body is a map in CBOR or JSON.
"""

from __future__ import annotations

import inspect
import struct
from collections.abc import Callable
from dataclasses import dataclass
from datetime import UTC, datetime
from enum import Enum
from typing import Any

from peercore import _core
from peercore.base.log_throttle import LogThrottle
from peercore.base.logs import get_logger
from peercore.wire.cbor2_types import TAGS, convert

logger = get_logger("services.binary_protocol")

PROTOCOL_VERSION = "1.2.0"
CBOR_AVAILABLE = True
CBOR_VERSION = f"peercore {_core.__version__}"
MAX_FRAME_BYTES = 64 << 20

_LENGTH = struct.Struct(">I")
_JSON_START = ord("{")  # no CBOR map begins with this byte, so it identifies a JSON body
_bad_frames = LogThrottle(10, 60.0)


class MessageType(Enum):
    """What a message is for."""

    HEARTBEAT = 1
    HANDSHAKE = 2
    DATA = 3
    ACK = 4
    ERROR = 5
    DISCOVERY = 6
    TASK = 7
    CHAT = 8


class ProtocolVersion(Enum):
    """A protocol version. The high four bits of a value are the major version, and the low four the minor version."""

    V1_0 = 0x10
    V1_1 = 0x11
    V1_2 = 0x12


# Calling an Enum takes as long as decoding a message.
_TYPES = {each.value: each for each in MessageType}
_VERSIONS = {each.value: each for each in ProtocolVersion}


@dataclass
class BinaryMessage:
    """One message. ``timestamp`` defaults to the current time. ``signature`` is transmitted, but never checked."""

    message_type: MessageType
    payload: Any
    version: ProtocolVersion = ProtocolVersion.V1_2
    message_id: str | None = None
    sender_id: str | None = None
    timestamp: datetime | None = None
    signature: bytes | None = None

    def __post_init__(self) -> None:
        if self.timestamp is None:
            self.timestamp = datetime.now(UTC)


class CBORCodec:
    """Encodes messages as frames, and decodes frames in CBOR or JSON.

    Parameters
    ----------
    use_compression
        With True, the codec writes CBOR. With False, it writes JSON. Despite the name, nothing is compressed.
    """

    def __init__(self, use_compression: bool = True) -> None:
        self.use_compression = use_compression
        self._encode_count = 0
        self._decode_count = 0

    def __repr__(self) -> str:
        return f"<{type(self).__name__} use_compression={self.use_compression}>"

    def encode(self, message: BinaryMessage) -> bytes:
        """Return the frame of a message.

        Raises
        ------
        TypeError
            The format cannot represent a value. JSON cannot represent bytes, so a JSON frame cannot have a signature.
        ValueError
            The payload has a datetime without a time zone, or is nested more than 256 levels deep. This error is also
            raised if the frame's body would exceed 64 MiB.
        """
        timestamp = message.timestamp
        fields: dict[str, Any] = {
            "v": message.version._value_,
            "t": message.message_type._value_,
            "p": message.payload,
            "ts": timestamp and _core.isoformat(timestamp),
        }
        if message.message_id:
            fields["id"] = message.message_id
        if message.sender_id:
            fields["s"] = message.sender_id
        if message.signature:
            fields["sig"] = message.signature
        body = _core.encode_cbor2(fields, convert) if self.use_compression else _core.json_body(fields)
        if len(body) > MAX_FRAME_BYTES:
            raise _too_large(len(body))
        self._encode_count += 1
        return _LENGTH.pack(len(body)) + body

    def decode(self, data: bytes) -> BinaryMessage | None:
        """Decode the frame at the start of `data`. Return None if that frame is incomplete or invalid."""
        try:
            end = 4 + _LENGTH.unpack_from(data)[0]
            if end > len(data):
                return None
            body = data[4:end]
            fields = _core.read_json_body(body) if body[0] == _JSON_START else _core.decode_cbor_with_tags(body, TAGS)
            timestamp = fields.get("ts")
            message = BinaryMessage(
                _TYPES[fields["t"]],
                fields["p"],
                _VERSIONS[fields.get("v", 0x12)],
                fields.get("id"),
                fields.get("s"),
                datetime.fromisoformat(timestamp) if timestamp else None,
                fields.get("sig"),
            )
        except Exception as error:
            if _bad_frames.admit() is not None:
                logger.warning("Skipped an invalid frame: %s: %.200s", type(error).__name__, error)
            return None
        self._decode_count += 1
        return message

    def compare_size(self, message: BinaryMessage) -> dict[str, Any]:
        """Compare the size of a message's frame with the size of the message as plain JSON.

        The keys ``cbor`` and ``json`` have the two sizes in bytes. ``savings`` is their difference, and
        ``savings_percent`` is that difference as a percentage of the JSON size.
        """
        frame = len(self.encode(message))
        plain = {
            "version": message.version.name,
            "type": message.message_type.name,
            "payload": message.payload,
            "timestamp": message.timestamp and message.timestamp.isoformat(),
            "message_id": message.message_id,
            "sender_id": message.sender_id,
        }
        text = len(_core.json_body(plain))
        savings = text - frame
        return {"cbor": frame, "json": text, "savings": savings, "savings_percent": round(savings / text * 100, 1)}

    def get_stats(self) -> dict[str, Any]:
        """Return how many messages were encoded and decoded, and in which format."""
        return {
            "encode_count": self._encode_count,
            "decode_count": self._decode_count,
            "cbor_available": CBOR_AVAILABLE,
            "compression_enabled": self.use_compression,
        }


class BinaryProtocolHandler:
    """Splits one byte stream into messages, and passes each message to the handler of its type."""

    def __init__(self) -> None:
        self.codec = CBORCodec()
        self._handlers: dict[MessageType, Callable[[BinaryMessage], Any]] = {}
        self._buffer = bytearray()

    def __repr__(self) -> str:
        return f"<{type(self).__name__} handlers={len(self._handlers)} buffered={len(self._buffer)}>"

    def register_handler(self, msg_type: MessageType, handler: Callable[[BinaryMessage], Any]) -> None:
        """Set the handler that `process_message` calls for a type."""
        self._handlers[msg_type] = handler

    def encode_message(
        self,
        msg_type: MessageType,
        payload: Any,
        sender_id: str | None = None,
        message_id: str | None = None,
    ) -> bytes:
        """Create a message and return its frame. The errors are those of `CBORCodec.encode`."""
        return self.codec.encode(BinaryMessage(msg_type, payload, message_id=message_id, sender_id=sender_id))

    def feed_data(self, data: bytes) -> list[BinaryMessage]:
        """Add received bytes to the stream, and return the messages that they complete.

        An incomplete frame is kept for the next call. An invalid frame is skipped.

        Raises
        ------
        ValueError
            A frame declares a length of more than 64 MiB. All buffered bytes are then dropped. If complete messages
            precede that frame, this call returns them, and the next call raises the error.
        """
        buffer = self._buffer
        buffer += data
        messages: list[BinaryMessage] = []
        while len(buffer) >= 4:
            (length,) = _LENGTH.unpack_from(buffer)
            if length > MAX_FRAME_BYTES and not messages:
                buffer.clear()
                raise _too_large(length)
            if length > min(len(buffer) - 4, MAX_FRAME_BYTES):
                break
            frame = bytes(buffer[: 4 + length])
            del buffer[: 4 + length]  # a bytearray drops its start without moving the rest
            if (message := self.codec.decode(frame)) is not None:
                messages.append(message)
        return messages

    async def process_message(self, message: BinaryMessage) -> None:
        """Call the sync or async handler of the message's type. A message without a handler is ignored."""
        handler = self._handlers.get(message.message_type)
        if handler is not None and inspect.isawaitable(result := handler(message)):
            await result


def _too_large(length: int) -> ValueError:
    return ValueError(f"a frame of {length} bytes exceeds the maximum of {MAX_FRAME_BYTES}; send it in chunks")


def create_binary_protocol_handler() -> BinaryProtocolHandler:
    """Return a new handler."""
    return BinaryProtocolHandler()


def encode_simple(msg_type: MessageType, payload: Any, sender_id: str | None = None) -> bytes:
    """Create a message and return its CBOR frame. The errors are those of `CBORCodec.encode`."""
    return CBORCodec().encode(BinaryMessage(msg_type, payload, sender_id=sender_id))


def build_heartbeat_payload(entity_id: str, timestamp: datetime | None = None) -> dict[str, Any]:
    """Return the payload of a ``HEARTBEAT`` message. `timestamp` defaults to the current time."""
    timestamp = timestamp or datetime.now(UTC)
    return {"entity_id": entity_id, "timestamp": timestamp.isoformat(), "type": "heartbeat"}


def build_handshake_payload(
    entity_id: str, public_key: bytes | None = None, supported_versions: list[str] | None = None
) -> dict[str, Any]:
    """Return the payload of a ``HANDSHAKE`` message, with the public key in hex."""
    return {
        "entity_id": entity_id,
        "public_key": public_key.hex() if public_key else None,
        "supported_versions": supported_versions or ["1.2"],
        "type": "handshake_request",
    }


def build_task_payload(task_id: str, task_type: str, parameters: dict[str, Any], priority: int = 5) -> dict[str, Any]:
    """Return the payload of a ``TASK`` message, with the current time as ``created_at``."""
    return {
        "task_id": task_id,
        "task_type": task_type,
        "parameters": parameters,
        "priority": priority,
        "created_at": datetime.now(UTC).isoformat(),
    }
