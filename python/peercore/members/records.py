"""Signs and verifies a member's record, and defines the `Entry` that protocols see.

Records reach a node through third parties, so each is signed by the member that it describes, and limited in size. A
`Record` is one immutable version. An `Entry` is the long-lived object in which the driver keeps the latest version
together with the member's status. docs/internals/formats/members.md specifies the format.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any, NamedTuple

from peercore import cbor
from peercore.identity import Identity
from peercore.signed import Format

MAX_RECORD_BYTES = 1 << 20
RUN_BYTES = 8
_MAX_ADDRESSES = 32
_MAX_ADDRESS_BYTES = 512
_MAX_SECTIONS_BYTES = MAX_RECORD_BYTES - (_MAX_ADDRESSES + 1) * _MAX_ADDRESS_BYTES
"""Leaves room for the envelope and for any addresses that the node may get later."""

_FORMAT = Format("member record", 1, (int, int, bytes, [str], dict))


class Record(NamedTuple):
    """What a node has said about itself. `rank` orders the runs with one key, and `version` the records of a run."""

    peer_id: str
    public_key: bytes
    rank: int
    version: int
    run: bytes
    addresses: list[str]
    sections: dict[str, Any]
    signed: bytes


@dataclass(eq=False)
class Entry:
    """What this node knows about one member. The object follows later changes until the member is forgotten.

    Attributes
    ----------
    run
        Random bytes that change each time the member starts.
    addresses, sections
        The content of the member's record. The member has signed it, but nothing else proves it. The values stay when
        the member dies or leaves.
    signed
        The signed record as bytes, which `Members.remember` accepts.
    status
        ``"alive"``, ``"suspect"``, ``"dead"`` or ``"left"``.
    rtt
        The round-trip time in seconds, or None if no link has measured it.
    is_refusing
        Whether the member is dead because its addresses refuse connections. Firewalls refuse too, so it may still run.
    is_gone
        Whether the member's process is known to have ended: it has left, its addresses have refused connections for
        three seconds, or they have refused and its next run has appeared. It is False for a member that is only silent.
    is_forgotten
        Whether the membership has dropped this entry. The callbacks of `Members.watch` see True in their last call for
        the entry.
    """

    peer_id: str
    public_key: bytes = field(repr=False)
    run: bytes = field(default=b"", repr=False)
    addresses: list[str] = field(default_factory=list)
    sections: dict[str, Any] = field(default_factory=dict, repr=False)
    signed: bytes = field(default=b"", repr=False)
    status: str = "left"
    rtt: float | None = None
    is_gone: bool = False
    is_forgotten: bool = False
    is_refusing: bool = False

    @property
    def is_living(self) -> bool:
        """Whether the member's status is ``"alive"`` or ``"suspect"``."""
        return self.status in ("alive", "suspect")

    def show(self, record: Record) -> None:
        """Copy the content of a record into this entry. Only the membership calls this method.

        :meta private:
        """
        self.run = record.run
        self.signed = record.signed
        self.addresses = record.addresses
        self.sections = record.sections


def checked_copy(sections: dict[str, Any]) -> dict[str, Any]:
    """Return the sections as others will read them. Raises ValueError if no record has room for them."""
    encoded = cbor.encode([[sections]])  # as deeply nested as in a record
    if len(encoded) > _MAX_SECTIONS_BYTES:
        raise ValueError(f"the sections take {len(encoded)} bytes, and a record of 1 MiB holds {_MAX_SECTIONS_BYTES}")
    return dict(cbor.decode(encoded)[0][0])


def fitting(addresses: list[str]) -> list[str]:
    """Return the addresses that fit in a record. Relay addresses have priority, since only they may be reachable."""
    short = [each for each in dict.fromkeys(addresses) if len(each.encode()) <= _MAX_ADDRESS_BYTES]
    if len(short) <= _MAX_ADDRESSES:
        return short
    kept = sorted(short, key=lambda each: not each.startswith("relay"))[:_MAX_ADDRESSES]
    return [each for each in short if each in kept]


def sign(
    identity: Identity, rank: int, version: int, run: bytes, addresses: list[str], sections: dict[str, Any]
) -> Record:
    """Return a new record."""
    content = rank, version, run, addresses, sections
    return Record(identity.peer_id, identity.public_key, *content, _FORMAT.sign(identity, *content))


def verify(signed: bytes, was_checked: bool = False) -> Record:
    """Return what a record says. Raises ValueError if it is forged, malformed or too large. See `Format.open`."""
    if len(signed) > MAX_RECORD_BYTES:
        raise ValueError(f"a member's record has at most {MAX_RECORD_BYTES} bytes, not {len(signed)}")
    peer_id, public_key, (rank, version, run, addresses, sections) = _FORMAT.open(signed, was_checked)
    if version >= 2**32 or len(run) != RUN_BYTES or len(addresses) > _MAX_ADDRESSES:
        raise ValueError("the version, the run or the number of addresses in a member's record is out of range")
    return Record(peer_id, public_key, rank, version, run, fitting(addresses), sections, signed)
