"""Invitation tokens. The inviter signs them and checks them when they come back, so it keeps no list."""

from __future__ import annotations

import base64
import os
from typing import NamedTuple

from peercore.groups import records
from peercore.groups.errors import InvalidToken
from peercore.groups.history import History
from peercore.identity import Identity

_PREFIX = "group-"


class Invitation(NamedTuple):
    """What a token says."""

    id: bytes
    inviter: str
    group: bytes
    heads: list[bytes]
    role: str
    expires: float  # in seconds since 1970, by the inviter's clock
    addresses: list[str]

    def check(self, history: History, joiner: str, now: float) -> None:
        """Raise InvalidToken unless the invitation still admits `joiner`."""
        if not now < self.expires:
            raise InvalidToken(f"the invitation expired {now - self.expires:.0f} s ago: ask for a new one")
        # A removed member may hold the token, and could bring it back under another identity.
        changes, known = history.changes.values(), history.past_of(self.heads)
        holders = {joiner} | {change.target for change in changes if change.notes == [self.id]}
        for change in changes:
            is_removal = change.role is None and not change.is_leave
            if is_removal and change.target in holders and not change.bit & known:
                raise InvalidToken("the invitation ended when one of its holders was removed: ask for a new one")


def write_token(identity: Identity, history: History, role: str, expires: float, addresses: list[str]) -> str:
    """Return a token as text that is safe in URLs and shells."""
    record = records.sign(identity, "invitation", history.id, history.heads, role, expires, addresses, os.urandom(8))
    return _PREFIX + base64.urlsafe_b64encode(record).decode().rstrip("=")


def read_token(token: str) -> Invitation:
    """Return what a token says; white space in it is ignored. Raises InvalidToken, which does not quote it."""
    if not isinstance(token, str):
        raise TypeError(f"a token is the text that invite() returns, not a {type(token).__name__}")
    text = "".join(token.split()).removeprefix("\ufeff").removeprefix(_PREFIX)
    try:
        record = base64.b64decode(text + "=" * (-len(text) % 4), b"-_", validate=True)
        if base64.urlsafe_b64encode(record).decode().rstrip("=") != text:
            raise ValueError("it is not base64url")
        inviter, content = records.verify(record, "invitation", bytes, [bytes], str, float, [str], bytes)
    except ValueError as error:
        raise InvalidToken(f"the token is damaged ({error}): copy all of what invite() returned") from None
    return Invitation(records.id_of(record), inviter, *content[:-1])
