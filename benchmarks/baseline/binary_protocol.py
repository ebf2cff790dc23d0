"""v1.2's frame codec on cbor2, in plain Python: the part of `binary_protocol` that is measured and compared."""

import json
import struct
from dataclasses import dataclass
from datetime import UTC, datetime
from enum import Enum
from typing import Any

import cbor2

MessageType = Enum("MessageType", "HEARTBEAT HANDSHAKE DATA ACK ERROR DISCOVERY TASK CHAT")
ProtocolVersion = Enum("ProtocolVersion", "V1_0 V1_1 V1_2", start=16)


@dataclass
class BinaryMessage:
    message_type: MessageType
    payload: dict[str, Any]
    version: ProtocolVersion = ProtocolVersion.V1_2
    message_id: str | None = None
    sender_id: str | None = None
    timestamp: datetime | None = None
    signature: bytes | None = None

    def __post_init__(self):
        if self.timestamp is None:
            self.timestamp = datetime.now(UTC)


class CBORCodec:
    def __init__(self, use_compression=True):
        self.use_compression = use_compression
        self._encode_count = self._decode_count = 0

    def encode(self, message):
        fields = {
            "v": message.version.value,
            "t": message.message_type.value,
            "p": message.payload,
            "ts": message.timestamp.isoformat(),
        }
        if message.message_id:
            fields["id"] = message.message_id
        if message.sender_id:
            fields["s"] = message.sender_id
        if message.signature:
            fields["sig"] = message.signature
        body = cbor2.dumps(fields) if self.use_compression else json.dumps(fields).encode()
        self._encode_count += 1
        return struct.pack(">I", len(body)) + body

    def decode(self, data):
        try:
            (length,) = struct.unpack(">I", data[:4])
            if len(data) < 4 + length:
                return None
            body = data[4 : 4 + length]
            fields = cbor2.loads(body) if self.use_compression else json.loads(body.decode())
            message = BinaryMessage(
                message_type=MessageType(fields["t"]),
                payload=fields["p"],
                version=ProtocolVersion(fields.get("v", 18)),
                message_id=fields.get("id"),
                sender_id=fields.get("s"),
                timestamp=datetime.fromisoformat(fields["ts"]) if fields.get("ts") else None,
                signature=fields.get("sig"),
            )
        except Exception:
            return None
        self._decode_count += 1
        return message
