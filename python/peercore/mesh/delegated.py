"""The mesh as a command sees it."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING, Any

from peercore.groups.errors import NotPermitted
from peercore.identity import Identity
from peercore.mesh.folder import Folder
from peercore.mesh.participant import Participant
from peercore.mesh.ticket import Ticket

if TYPE_CHECKING:
    from peercore.mesh.spaces.commands import CommandClient


class DelegatedMesh(Participant):
    """Acts for the member of a folder, whether or not a `Mesh` runs there. Any number work at once.

    A key has one link to a peer at a time, so each links with an ephemeral key, for which the member's has signed.
    """

    _search_s = 8.0  # a command has no later chance

    def __init__(
        self, folder: str | os.PathLike[str], join: str | None = None, name: str | None = None, **options: Any
    ) -> None:
        ticket = None if join is None else Ticket.read(join)
        super().__init__(Folder(folder, may_be_new=ticket is not None), Identity.create(), ticket, name, options)

    def add_spaces(self) -> CommandClient:
        """Return the way to the member's spaces. Call it before the start."""
        from peercore.mesh.spaces.commands import CommandClient
        from peercore.mesh.spaces.space import Spaces

        client = CommandClient(self.node, self.members, Spaces(self.node, self.members, self._roster, self._folder))
        client.set_listen("tcp://127.0.0.1:0")  # so that the running member can dial, if it does not listen
        self._parts.append(client)
        return client

    async def start(self) -> None:
        """As `Mesh.start`. Raises NotPermitted if the member was removed."""
        await super().start()
        if self.is_removed:
            await self.stop()
            raise NotPermitted(f"the member {self.name!r} of the folder {self._folder.path} was removed from the mesh")
