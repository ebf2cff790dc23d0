"""``python -m benchmarks.mesh.member FOLDER [TICKET]``: an idle member that prints each change of a status."""

from __future__ import annotations

import asyncio
import sys
from pathlib import Path

from peercore import Mesh
from peercore.mesh.member_list import Member

_MAX_JOINERS = 1000


def _show(member: Member) -> None:
    print(member.status, member.name, flush=True)


async def _run(folder: str, ticket: str | None = None) -> None:
    """Without a ticket, found the mesh and print one. Ends with stdin."""
    async with Mesh(folder, create=ticket is None, join=ticket, name=Path(folder).name, shared_memory=False) as mesh:
        if ticket is None:
            print(await mesh.invite(uses=_MAX_JOINERS), flush=True)
        mesh.on_member(_show)
        for member in mesh.members.values():
            _show(member)
        await asyncio.to_thread(sys.stdin.read)


if __name__ == "__main__":
    asyncio.run(_run(*sys.argv[1:]))
