"""Invitation tokens, which let a node join a group without the inviter knowing its peer id in advance.

`Group.invite` writes a token, and `Groups.join` presents it to the inviter. The token is signed, so the inviter keeps
no list of tokens. It records the state of the member list, so that later revocations can invalidate it.
"""

from __future__ import annotations

import base64
from dataclasses import replace
from typing import NamedTuple

from peercore.base import randomness
from peercore.groups import records
from peercore.groups.checkpoint import EVERYBODY
from peercore.groups.errors import InvalidToken
from peercore.groups.history import History
from peercore.identity import Identity
from peercore.signed import id_of

_PREFIX = "group-"


class Invitation(NamedTuple):
    """The verified contents of a token."""

    id: bytes
    inviter: str
    group: bytes
    heads: list[bytes]  # the heads of the inviter's history when it made the token
    role: str
    expires: float  # in seconds since 1970, by the inviter's clock
    addresses: list[str]
    root_depth: int | None  # the depth of that history's root; None in a token of version 1

    def check(self, history: History, joiner: str, now: float) -> None:
        """Raise InvalidToken unless the invitation still admits `joiner`."""
        if not now < self.expires:
            raise InvalidToken(f"the invitation expired {now - self.expires:.0f} s ago: ask for a new one")

        # Collect what was revoked after the token was made, both in the changes and in the checkpoint.
        barred = history.barred(self.heads)
        barred |= {name for name, depth in history.root.barred.items() if depth > (self.root_depth or 0)}
        # A removed or demoted member may still hold the token, and could use it under another identity.
        if self.id.hex() in barred or EVERYBODY in barred:
            raise InvalidToken("the invitation was revoked, or a holder was removed or demoted: ask for a new one")
        if self.inviter in barred:
            raise InvalidToken("the inviter was removed or demoted after it made the invitation: ask for a new one")
        if joiner in barred:
            raise InvalidToken("this node was removed or demoted after the invitation was made: ask for a new one")


def write_token(identity: Identity, history: History, role: str, expires: float, addresses: list[str]) -> str:
    """Return a token as text that is safe in URLs and shells."""
    content = history.id, history.heads, role, float(expires), list(addresses), randomness.token(8), history.root.depth
    record = records.INVITATION.sign(identity, *content)
    return _PREFIX + base64.urlsafe_b64encode(record).decode().rstrip("=")


def read_token(token: str, *, is_strict: bool = False) -> Invitation:
    """Verify and parse a token, ignoring white space. Raises InvalidToken, which never quotes the secret token.

    `is_strict` rejects fields added by a later release. The inviter must set it, because such fields may restrict whom
    the token admits.
    """
    if not isinstance(token, str):
        raise TypeError(f"a token must be the string that invite() returns, not a {type(token).__name__}")
    text = "".join(token.split()).removeprefix("\ufeff").removeprefix(_PREFIX)
    try:
        record = base64.b64decode(text + "=" * (-len(text) % 4), b"-_", validate=True)
        if base64.urlsafe_b64encode(record).decode().rstrip("=") != text:
            raise ValueError("it is not base64url")
        inviter, _, content = replace(records.INVITATION, is_strict=is_strict).open(record)
    except ValueError as error:
        raise InvalidToken(f"the token is damaged ({error}): copy all of what invite() returned") from None
    del content[-2]  # the nonce
    return Invitation(id_of(record), inviter, *content)
