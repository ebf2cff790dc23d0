"""Warns an admin that removing a hub may lose mail.

A removed hub can no longer deliver the letters that it stores, and it may have the only copies. Before a removal, the
admin's member therefore asks the hub what it holds. The result is only a warning, and never blocks the removal.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

from peercore.mesh.mail.channel import FAILURES
from peercore.mesh.mail.letter import REQUEST_TYPE

if TYPE_CHECKING:
    from peercore.mesh.member_list import Member
    from peercore.node.node import Node

_TIMEOUT_S = 3.0
_CONSEQUENCE = "Such mail is lost, unless its sender or another hub has a copy"


async def warning_about_mail_at(node: Node, member: Member | None) -> str | None:
    """Return the warning to log after a member's removal, or None if it stores no mail for others.

    Call this before the removal, which closes the member's links.
    """
    if member is None or not (member.is_hub and member.is_lasting):
        return None
    with suppress(*FAILURES):
        match member.is_living and await node.request(member.peer_id, REQUEST_TYPE, ["held"], timeout=_TIMEOUT_S):
            case ["held", dict(counts), *_]:
                text = f"Mail waits at the removed hub {member.name}, by receiver: {counts!r:.1000}. {_CONSEQUENCE}"
                return text if counts else None
    return f"The removed hub {member.name} has not said whether mail waits there. {_CONSEQUENCE}"
