"""Publishes and reads the signed DHT values with which `Discovery` finds nodes.

A DHT can only look up exact keys. A node's record is stored under its peer id, and provider pages serve as the index
from a capability to peer ids. Pages can be stale, so each result is checked against the node's record. The native code
signs and verifies both; ``_core.dht_entries`` returns a value's entries as (public key, sequence number, body). See
docs/internals/formats/dht.md.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Iterable
from dataclasses import dataclass
from itertools import accumulate

from peercore import _core, cbor
from peercore.base.clock_offset import warn_of_clock
from peercore.dht import Dht
from peercore.identity import Identity, peer_id_of

LIFETIME_S = 1800
_RENEW_AFTER_S = 240
_MAX_CAPABILITY_BYTES = 5000
_MAX_ADDRESS_BYTES = 2900
"""The limits for the two encoded lists, chosen so that both fit in one record."""


@dataclass(frozen=True)
class Record:
    """A node that `Discovery.find` has found, with its addresses and the capabilities that it claims to have."""

    peer_id: str
    addresses: list[str]
    capabilities: list[str]


def read_capabilities(capabilities: str | Iterable[str] | None) -> list[str]:
    """Return each capability once. Raises TypeError or ValueError."""
    names = [capabilities] if isinstance(capabilities, str) else list(capabilities or ())
    names = list(dict.fromkeys(map(check_capability, names)))
    if (size := len(cbor.encode(names))) > _MAX_CAPABILITY_BYTES:
        raise ValueError(f"capabilities take {size} bytes, over the {_MAX_CAPABILITY_BYTES} of a record: name fewer")
    return names


def fitting(names: list[str]) -> list[str]:
    """Remove duplicate capabilities, and truncate the list to what fits in a record."""
    names = list(dict.fromkeys(names))
    sizes = accumulate(len(cbor.encode(name)) for name in names)
    return [name for name, size in zip(names, sizes, strict=True) if size <= _MAX_CAPABILITY_BYTES]


def check_capability(name: object) -> str:
    """Return `name`. Raises TypeError or ValueError unless it is a non-empty string."""
    if not isinstance(name, str):
        raise TypeError(f"a capability must be a str, got {name!r:.80}")
    if not name.encode():
        raise ValueError("a capability must not be empty")
    return name


async def find_record(dht: Dht, peer_id: str) -> Record | None:
    """Return a peer's newest valid record, or None."""
    value = await dht.get_signed(_core.dht_record_key(peer_id))
    if value is None:
        return None
    try:
        body = cbor.decode(_core.dht_entries(value)[0][2])
    except ValueError:
        return None
    fields = [body.get(name) for name in ("addresses", "capabilities")] if isinstance(body, dict) else [None]
    lists = [field for field in fields if isinstance(field, list) and all(isinstance(each, str) for each in field)]
    return Record(peer_id, *lists) if len(lists) == 2 else None


async def find_candidates(dht: Dht, capability: str) -> list[str]:
    """Return the peer ids on a capability's pages. They only say whose record to read, so they may be out of date."""
    pages = await asyncio.gather(*map(dht.get_signed, _core.dht_page_keys(capability)))
    return [peer_id_of(owner) for page in pages for owner, _, _ in _core.dht_entries(page or b"")]


async def find_providers(dht: Dht, capability: str) -> list[Record]:
    """Return the records that have a capability."""
    found = await asyncio.gather(*(find_record(dht, peer_id) for peer_id in await find_candidates(dht, capability)))
    return [record for record in found if record and capability in record.capabilities]


class Publisher:
    """Signs and publishes the record of one node, and its entries in provider pages."""

    def __init__(self, dht: Dht, identity: Identity) -> None:
        self._dht = dht
        self._key = identity._key
        self._number = 0  # the record's sequence number; the highest wins
        self._expires = 0
        self._body = b""

    async def publish(self, addresses: list[str], capabilities: list[str]) -> None:
        """Store the record and its page entries in the DHT. A changed or ageing record gets a new number and expiry."""
        body = _body(addresses, capabilities)
        now = time.time()
        is_new = body != self._body or abs(now + LIFETIME_S - self._expires) >= _RENEW_AFTER_S
        if is_new:
            self._body = body
            self._expires = int(now) + LIFETIME_S
            self._number = max(self._number + 1, int(now * 1000))  # based on time, so it also grows across restarts
        pages = [self._dht.set_signed(*_core.dht_sign_page(self._key, name, self._expires)) for name in capabilities]
        newest, *_ = await asyncio.gather(self._store_record(), *pages)
        if is_new and newest is not None:
            _, number, newest_body = _core.dht_entries(newest)[0]
            if (number, newest_body) != (self._number, body):  # from an earlier run, whose clock was ahead
                self._number = number + 1
                newest = await self._store_record()
        if is_new and (newest is None or _core.dht_entries(newest)[0][1] < self._number):
            warn_of_clock(self._dht.address, "The DHT refuses this node's record, as it does if the clock is wrong")

    async def withdraw(self, addresses: list[str]) -> None:
        """Publish the record without capabilities. Its number grows by only one, so a restarted node still wins."""
        self._body = _body(addresses, [])
        self._number += 1
        await self._store_record()

    async def _store_record(self) -> bytes | None:
        return await self._dht.set_signed(*_core.dht_sign_record(self._key, self._number, self._expires, self._body))


def _body(addresses: list[str], capabilities: list[str]) -> bytes:
    """Encode a record's body, dropping the last addresses if they do not fit."""
    while len(cbor.encode(addresses)) > _MAX_ADDRESS_BYTES:
        addresses = addresses[:-1]
    return cbor.encode({"addresses": addresses, "capabilities": capabilities})
