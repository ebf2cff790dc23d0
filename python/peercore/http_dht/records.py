"""Decides which value wins when a key has several. Normally the last write does, but there are two exceptions.

- A signed *peer record* must not be overwritten by others. Until it expires, only a higher sequence number from the
  same signer replaces it.
- A *page* lists peers that have a capability. Many peers write to it, so its versions are merged.

`successor` applies these rules to writes, and `best` to reads. Both kinds are JSON, which original v1.2 nodes store
like any other value. They get this treatment only under the key that is derived from their content.
"""

from __future__ import annotations

import hashlib
import json
import time
from collections.abc import Sequence
from typing import Any, NamedTuple

from peercore.http_dht.types import EXPIRATION_TIME, ValueEntry
from peercore.identity import Identity

PAGES = 8
"""The number of pages per capability. The hash of a peer id selects its page."""
_MAX_PAGE_BYTES = 3900
_MAX_CLOCK_DRIFT_S = 300
_SIGNED_PREFIX = b"peercore http dht\n"

MALFORMED = (ValueError, TypeError, KeyError, AttributeError, OverflowError, RecursionError)
"""What reading JSON of the wrong shape raises."""


class Claim(NamedTuple):
    """The signer's public key in hex and the sequence number, from a valid signature that has not expired."""

    signer: str
    number: int


def peer_key(peer_id: str) -> bytes:
    """Return the key of a peer's record."""
    return hashlib.sha256(f"peer:{peer_id}".encode(errors="surrogatepass")).digest()


def page_key(capability: str, page: int) -> bytes:
    """Return the key of one page of a capability."""
    return hashlib.sha256(f"cap:{page}:{capability}".encode(errors="surrogatepass")).digest()


def sign(record: dict[str, Any], owner: Identity, number: int, lifetime_s: float) -> bytes:
    """Return a peer's record with a signature, which protects it for `lifetime_s`."""
    expires = int(time.time() + min(lifetime_s, EXPIRATION_TIME))
    record = record | {"signed": {"version": 1, "key": owner.public_key.hex(), "number": number, "expires": expires}}

    # The closing brace is cut off and the signature appended, so verifying needs no canonical form of JSON.
    body = json.dumps(record)[:-1].encode()
    return body + _signature_member(owner.sign(_SIGNED_PREFIX + body))


def _signature_member(signature: bytes) -> bytes:
    return b', "signature": "%s"}' % signature.hex().encode()


def claim_of(key: bytes, value: bytes) -> Claim | None:
    """Return the claim of a validly signed, unexpired peer record for `key`, or None for any other value."""
    try:
        record = json.loads(value)
        signed = record["signed"]
        signature = bytes.fromhex(record["signature"])
        signer = bytes.fromhex(signed["key"])
        body = value.removesuffix(_signature_member(signature))
        valid = (
            signed["version"] == 1
            and key == peer_key(record["peer_id"])
            and 0 < signed["expires"] - time.time() < EXPIRATION_TIME + _MAX_CLOCK_DRIFT_S
            and Identity.verify(signer, _SIGNED_PREFIX + body, signature)
        )
        return Claim(signer.hex(), int(signed["number"])) if valid else None
    except MALFORMED:
        return None


def listing(capability: str, peer_id: str) -> tuple[bytes, bytes]:
    """Return the key and the value of a page that lists one peer."""
    page = peer_key(peer_id)[0] % PAGES
    content = {"version": 1, "capability": capability, "page": page, "peers": {peer_id: int(time.time())}}
    return page_key(capability, page), json.dumps(content).encode()


def read_page(key: bytes, value: bytes) -> dict[str, Any] | None:
    """Return the page in a value, without the peers that were listed over a day ago; or None."""
    try:
        page = json.loads(value)
        now = time.time()
        if page["version"] != 1 or key != page_key(page["capability"], page["page"]):
            return None
        oldest = now - EXPIRATION_TIME
        newest = now + _MAX_CLOCK_DRIFT_S
        peers = {peer: int(at) for peer, at in page["peers"].items() if oldest < at < newest}
        return {"version": 1, "capability": page["capability"], "page": page["page"], "peers": peers}
    except MALFORMED:
        return None


def _merged(pages: Sequence[dict[str, Any]]) -> bytes:
    """Return one page with the most recently listed peers that fit."""
    peers: dict[str, int] = {}
    room = _MAX_PAGE_BYTES - len(json.dumps(pages[0] | {"peers": {}}))
    for at, peer in sorted(((at, peer) for page in pages for peer, at in page["peers"].items()), reverse=True):
        if peer not in peers and (size := len(json.dumps({peer: at}))) <= room:
            peers[peer] = at
            room -= size
    return json.dumps(pages[0] | {"peers": peers}).encode()


def successor(key: bytes, old: bytes | None, new: bytes) -> bytes | None:
    """Return the value to keep when `new` is stored over `old`, or None if the write is rejected."""
    if old is None or old == new:
        return new
    if page := read_page(key, old):
        added = read_page(key, new)
        return _merged([page, added]) if added else None
    if held := claim_of(key, old):
        claim = claim_of(key, new)
        return new if claim and claim.signer == held.signer and claim.number > held.number else None
    return new


def best(key: bytes, copies: Sequence[ValueEntry]) -> bytes | None:
    """Choose the value to read from `copies`, which must be ordered with the most trusted first.

    That is the union of the pages, or the newest record of the first signer, or else what was stored last.
    """
    values = list(dict.fromkeys(copy.value for copy in copies))
    if len(values) < 2:
        return values[0] if values else None
    if pages := [page for value in values if (page := read_page(key, value))]:
        return _merged(pages)
    if claims := [(claim, value) for value in values if (claim := claim_of(key, value))]:
        return max(each for each in claims if each[0].signer == claims[0][0].signer)[1]
    return max(copies, key=lambda copy: copy.timestamp).value
