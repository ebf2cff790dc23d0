"""A ticket: the one line of text with which a node joins."""

from __future__ import annotations

import asyncio
import base64
import hashlib
import itertools
import re
import time
from dataclasses import dataclass

from peercore import cbor
from peercore.base import clock
from peercore.identity import Identity
from peercore.mesh.errors import InvalidTicket
from peercore.mesh.statements import Application, Invitation
from peercore.signed import fields

Contacts = dict[str, list[str]]
"""The addresses of some members, by peer id."""

_VERSION = "1"
_FORM = re.compile(r"peercore(\d{1,4})_(.*)")
_LAYOUT = re.compile(r"""[\s\ufeff\u200b"'`<>\u2018\u2019\u201c\u201d]""")
"""What mail, chats and editors put around a long word, or into it."""
_CHECK_BYTES = 4
_NONCES_AT_ONCE = 4096  # a few milliseconds


@dataclass(frozen=True, repr=False)
class Ticket:
    """An invitation, its secret, and the members that take it."""

    invitation: Invitation
    secret: Identity
    contacts: Contacts

    def text(self) -> str:
        """Return it as one word."""
        contacts = [[bytes.fromhex(peer_id), addresses] for peer_id, addresses in self.contacts.items()]
        data = cbor.encode([self.invitation.record, self.secret.export_seed(), contacts])
        return f"peercore{_VERSION}_{_encode(data)}"

    @classmethod
    def read(cls, text: object) -> Ticket:
        """Undo `text`. Raises TypeError or InvalidTicket, which show none of it."""
        if not isinstance(text, str):
            raise TypeError(f"a ticket is the str that `await mesh.invite()` returns, not {type(text).__name__}")
        if (parts := _FORM.fullmatch(_LAYOUT.sub("", text).lower())) is None:
            raise InvalidTicket(f'this is no ticket: one begins with "peercore{_VERSION}_"')
        if parts[1] != _VERSION:
            raise InvalidTicket(f"the ticket has version {parts[1]}, and this release reads version {_VERSION}")
        try:
            data = base64.b32decode(parts[2] + "=" * (-len(parts[2]) % 8), casefold=True)[:-_CHECK_BYTES]
            if _encode(data) != parts[2]:
                raise ValueError("the checksum is wrong")
            record, seed, listed = fields(cbor.decode(data), bytes, bytes, list)
            contacts = {key.hex(): addresses for key, addresses in (fields(each, bytes, [str]) for each in listed)}
            return cls(Invitation.read(record), Identity.from_seed(seed), contacts)
        except ValueError:
            raise InvalidTicket("the ticket is damaged or incomplete: copy the whole of it again") from None

    async def apply(self, identity: Identity, name: str, is_lasting: bool) -> Application:
        """Do the work that the ticket asks for, without holding up the event loop, and return the request to join."""
        nonces, nonce = itertools.count(), None
        while nonce is None:
            await asyncio.sleep(0)
            nonce = self.invitation.find_work(identity.public_key, itertools.islice(nonces, _NONCES_AT_ONCE))
        return Application.sign(identity, self.invitation, self.secret, name, is_lasting, nonce)


def check_unexpired(invitation: Invitation) -> None:
    """Raise InvalidTicket if its time is over by this host's clock."""
    if clock.wall() * 1000 > invitation.expires_ms:
        moment = time.strftime("%Y-%m-%d %H:%M:%S", time.gmtime(invitation.expires_ms / 1000))
        raise InvalidTicket(f"the ticket expired at {moment} UTC: ask for a new one")


def _encode(data: bytes) -> str:
    return base64.b32encode(data + hashlib.sha256(data).digest()[:_CHECK_BYTES]).decode().rstrip("=").lower()
