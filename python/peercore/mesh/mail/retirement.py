"""What an admin is told about the mail at a hub that it removes."""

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
    """Return what to log after a member's removal. It has to be asked before, while it still has links."""
    if member is None or not (member.is_hub and member.is_lasting):
        return None
    can_be_asked = member.is_living and member.version is not None  # 0.7.0 would lower the score of whoever asks
    with suppress(*FAILURES):
        match can_be_asked and await node.request(member.peer_id, REQUEST_TYPE, ["held"], timeout=_TIMEOUT_S):
            case ["held", dict(counts), *_]:
                text = f"Mail waits at the removed hub {member.name}, by receiver: {counts!r:.1000}. {_CONSEQUENCE}"
                return text if counts else None
    return f"The removed hub {member.name} has not said whether mail waits there. {_CONSEQUENCE}"
