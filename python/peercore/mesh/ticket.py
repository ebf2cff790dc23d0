"""Encodes and parses tickets, the secret strings with which new members join.

A ticket holds an admin's signed invitation, the private key that proves possession of it, and addresses to knock at.
People paste tickets through mail and chat, so the format is one case-insensitive Base32 word with a checksum, and the
parser tolerates surrounding text and line breaks. `Participant` creates and reads tickets.
"""

from __future__ import annotations

import asyncio
import base64
import hashlib
import html
import itertools
import re
import time
from collections.abc import Iterable
from dataclasses import dataclass
from unicodedata import category

from peercore import cbor
from peercore.base import clock
from peercore.identity import Identity
from peercore.members import Members
from peercore.mesh.errors import InvalidTicket
from peercore.mesh.member_list import Member
from peercore.mesh.statements import Application, Invitation
from peercore.signed import fields

Contacts = dict[str, list[str]]
"""The addresses of some members, by peer id."""
MAX_ATTEMPTS = 256
"""The maximum number of addresses that one search tries."""

_VERSION = "1"
_START = re.compile(r"peercore(\d{1,4})_")
_NOT_BASE32 = re.compile(r"[^a-z2-7]")
_MAX_PASTED = 1 << 16  # characters of input that are searched for a ticket
_MAX_STARTS = 8  # occurrences of the prefix that are tried
_MAX_HUBS = 4
_MAX_ADDRESSES = 8
_CHECK_BYTES = 4
_NONCES_AT_ONCE = 4096  # hashing these blocks the event loop for a few milliseconds


@dataclass(frozen=True, repr=False)
class Ticket:
    """An invitation, its secret key, and the members that can redeem it. The repr hides them."""

    invitation: Invitation
    secret: Identity
    contacts: Contacts

    def text(self) -> str:
        """Return the string that users pass as ``join=``."""
        contacts = [[bytes.fromhex(peer_id), addresses] for peer_id, addresses in self.contacts.items()]
        data = cbor.encode([self.invitation.record, self.secret.export_seed(), contacts])
        return f"peercore{_VERSION}_{_encode(data)}"

    @classmethod
    def read(cls, text: object) -> Ticket:
        """Find the ticket in a string. Raises TypeError or InvalidTicket, whose messages never quote the secret."""
        if not isinstance(text, str):
            raise TypeError(f"a ticket must be the str that `await mesh.invite()` returns, not {type(text).__name__}")

        # Undo what mail, chats and editors insert into a long word. The category "Cf" has the invisible characters.
        cleaned = html.unescape(text[:_MAX_PASTED]).lower()
        cleaned = "".join(each for each in cleaned if not (each.isspace() or each == "\\" or category(each) == "Cf"))
        if not (starts := list(_START.finditer(cleaned))[:_MAX_STARTS]):
            raise InvalidTicket(f'this is not a ticket: a ticket starts with "peercore{_VERSION}_"')
        if all(each[1] != _VERSION for each in starts):
            raise InvalidTicket(f"the ticket has version {starts[0][1]}, and this release reads version {_VERSION}")

        found = {_decode(cleaned[each.end() :]) for each in starts if each[1] == _VERSION} - {b""}
        if len(found) > 1:
            raise InvalidTicket(f"the string contains {len(found)} different tickets: give only one")
        try:
            record, seed, listed = fields(cbor.decode(found.pop() if found else b""), bytes, bytes, list)
            contacts = {key.hex(): addresses for key, addresses in (fields(each, bytes, [str]) for each in listed)}
            return cls(Invitation.read(record), Identity.from_seed(seed), contacts)
        except ValueError:
            raise InvalidTicket("the ticket is damaged or incomplete: copy the whole ticket again") from None

    async def apply(self, identity: Identity, name: str, is_lasting: bool) -> Application:
        """Compute the ticket's proof of work without blocking the event loop, and return the request to join."""
        nonces = itertools.count()
        nonce = None
        while nonce is None:
            await asyncio.sleep(0)
            nonce = self.invitation.find_work(identity.public_key, itertools.islice(nonces, _NONCES_AT_ONCE))
        return Application.sign(identity, self.invitation, self.secret, name, is_lasting, nonce)


def contacts_for(membership: Members, inviter: str, others: Iterable[Member]) -> Contacts:
    """Return where a ticket can be redeemed: at its inviter, and at some of the hubs among `others`."""
    hubs = sorted((each for each in others if each.is_hub), key=lambda each: not each.is_living)
    peer_ids = inviter, *(each.peer_id for each in hubs[:_MAX_HUBS])
    entries = (membership.own if each == membership.own.peer_id else membership.get(each) for each in peer_ids)
    return {each.peer_id: list(each.addresses[:_MAX_ADDRESSES]) for each in entries if each}


def check_unexpired(invitation: Invitation) -> None:
    """Raise InvalidTicket if the invitation has expired by this host's clock."""
    if clock.wall() * 1000 > invitation.expires_ms:
        moment = time.strftime("%Y-%m-%d %H:%M:%S", time.gmtime(invitation.expires_ms / 1000))
        raise InvalidTicket(f"the ticket expired at {moment} UTC: ask for a new one")


def _encode(data: bytes) -> str:
    return base64.b32encode(data + hashlib.sha256(data).digest()[:_CHECK_BYTES]).decode().rstrip("=").lower()


def _decode(text: str) -> bytes:
    """Decode the ticket at the start of `text`, or return empty bytes.

    Unrelated words may follow it, so every length is tried until the checksum matches.
    """
    letters = _NOT_BASE32.sub("", text)
    data = base64.b32decode(letters + "a" * (-len(letters) % 8), casefold=True)
    hashed = hashlib.sha256()
    for end in range(1, len(data)):
        hashed.update(data[end - 1 : end])
        if data.startswith(hashed.digest()[:_CHECK_BYTES], end) and letters.startswith(_encode(data[:end])):
            return data[:end]
    return b""
