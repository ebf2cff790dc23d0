"""The ids, contacts and stored values of v1.2's DHT, and their JSON forms for the wire and for files.

The services export these classes under v1.2's names. Times are naive datetimes in UTC, because v1.2's nodes compare
them with naive datetimes.
"""

from __future__ import annotations

import builtins
import hashlib
import os
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from typing import Any, Self

K = 20  # contacts per bucket, and per lookup response
ALPHA = 3  # concurrent requests per lookup
KEY_SIZE = 160  # bits in an id
EXPIRATION_TIME = 86400  # a value's lifetime in seconds
ID_BYTES = KEY_SIZE // 8


def utc_now() -> datetime:
    """Return the time in UTC, without an offset."""
    return datetime.now(UTC).replace(tzinfo=None)


def naive(time: datetime) -> datetime:
    """Return a time in UTC, without an offset. One that has none is UTC already."""
    return time.astimezone(UTC).replace(tzinfo=None) if time.tzinfo else time


def read_time(text: str | None) -> datetime | None:
    """Return the time in an ISO text, if there is one."""
    return datetime.fromisoformat(text) if text else None


class NodeID:
    """The 160-bit id of a node or a key.

    Parameters
    ----------
    data
        None gives a random id. A string gives its SHA-1. An int is stored in big-endian order. Of a bytes object, the
        first 20 bytes are used.
    """

    def __init__(self, data: builtins.bytes | str | builtins.int | None = None) -> None:
        if data is None:
            data = os.urandom(ID_BYTES)
        elif isinstance(data, str):
            data = hashlib.sha1(data.encode(), usedforsecurity=False).digest()
        elif isinstance(data, int):
            data = data.to_bytes(ID_BYTES, "big")
        self._data = bytes(data[:ID_BYTES])

    @classmethod
    def from_hex(cls, hex_str: str) -> Self:
        """Return the id with these hex digits."""
        return cls(bytes.fromhex(hex_str))

    @classmethod
    def from_entity(cls, entity_id: str) -> Self:
        """Return the id that is the SHA-1 of an entity id."""
        return cls(entity_id)

    @property
    def bytes(self) -> builtins.bytes:
        """The id as bytes. An id that was made from fewer than 20 bytes is not padded."""
        return self._data

    @property
    def int(self) -> builtins.int:
        """The bytes as a big-endian number."""
        return int.from_bytes(self._data, "big")

    @property
    def hex(self) -> str:
        """The bytes as hex digits."""
        return self._data.hex()

    def distance_to(self, other: NodeID) -> builtins.int:
        """Return the distance between the two ids, which is their XOR."""
        return self.int ^ other.int

    def distance_bytes(self, other: NodeID) -> builtins.bytes:
        """Return the distance as 20 bytes."""
        return self.distance_to(other).to_bytes(ID_BYTES, "big")

    def bit_length(self) -> builtins.int:
        """Return the index of the highest bit that is set, counted from 0. The id 0 also gives 0."""
        return max(self.int.bit_length() - 1, 0)

    def __eq__(self, other: object) -> bool:
        return self._data == other._data if isinstance(other, NodeID) else NotImplemented

    def __lt__(self, other: NodeID) -> bool:
        return self.int < other.int

    def __hash__(self) -> builtins.int:
        return hash(self._data)

    def __str__(self) -> str:
        return self.hex[:16]

    def __repr__(self) -> str:
        return f"{type(self).__name__}({self}...)"


def padded(node_id: NodeID) -> bytes:
    """Return an id padded to the 20 bytes that the native code requires."""
    return node_id.bytes.rjust(ID_BYTES, b"\0")


def endpoint_of(host: str, port: int) -> str:
    """Return the URL of a node."""
    return f"http://[{host}]:{port}" if ":" in host and host[0] != "[" else f"http://{host}:{port}"


@dataclass
class NodeInfo:
    """A contact, which is a node's id and address. ``last_seen`` defaults to the current time."""

    node_id: NodeID
    host: str
    port: int
    last_seen: datetime | None = None
    failed_pings: int = 0

    def __post_init__(self) -> None:
        self.last_seen = self.last_seen or utc_now()

    @property
    def id_bytes(self) -> bytes:
        """The node's id as bytes."""
        return self.node_id.bytes

    @property
    def endpoint(self) -> str:
        """The node's URL, as ``http://host:port``."""
        return endpoint_of(self.host, self.port)

    def distance_to(self, target_id: NodeID) -> int:
        """Return the XOR distance between the node's id and `target_id`."""
        return self.node_id.distance_to(target_id)

    def to_dict(self) -> dict[str, Any]:
        """Return the contact as the dict that nodes exchange. ``failed_pings`` is left out."""
        seen = self.last_seen and self.last_seen.isoformat()
        return {"node_id": self.node_id.hex, "host": self.host, "port": self.port, "last_seen": seen}

    @classmethod
    def from_dict(cls, data: dict[str, Any]) -> Self:
        """Create a contact from a dict such as `to_dict` returns."""
        return cls(NodeID.from_hex(data["node_id"]), data["host"], data["port"], read_time(data.get("last_seen")))


def value_to_dict(key: bytes, value: bytes, timestamp: datetime, publisher_id: NodeID | None) -> dict[str, Any]:
    """Return the fields that all kinds of stored value have, as text."""
    publisher = publisher_id and publisher_id.hex
    return {"key": key.hex(), "value": value.hex(), "timestamp": timestamp.isoformat(), "publisher_id": publisher}


def value_from_dict(data: dict[str, Any]) -> tuple[bytes, bytes, datetime, NodeID | None]:
    """Undo `value_to_dict`."""
    key = bytes.fromhex(data["key"])
    value = bytes.fromhex(data["value"])
    publisher = NodeID.from_hex(data["publisher_id"]) if data.get("publisher_id") else None
    return key, value, datetime.fromisoformat(data["timestamp"]), publisher


@dataclass
class ValueEntry:
    """A value that a node stores. ``expiration`` defaults to a day from now."""

    key: bytes
    value: bytes
    timestamp: datetime = field(default_factory=utc_now)
    publisher_id: NodeID | None = None
    expiration: datetime | None = None

    def __post_init__(self) -> None:
        self.expiration = self.expiration or utc_now() + timedelta(seconds=EXPIRATION_TIME)

    def is_expired(self) -> bool:
        """Return whether `expiration` has passed."""
        return self.expiration is not None and utc_now() > naive(self.expiration)

    def to_dict(self) -> dict[str, Any]:
        """Return the entry as the dict that a node saves in its file."""
        expiration = self.expiration and self.expiration.isoformat()
        return value_to_dict(self.key, self.value, self.timestamp, self.publisher_id) | {"expiration": expiration}

    @classmethod
    def from_dict(cls, data: dict[str, Any]) -> ValueEntry:
        """Create an entry from a dict such as `to_dict` returns."""
        return cls(*value_from_dict(data), read_time(data.get("expiration")))
