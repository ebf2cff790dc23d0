"""Lets a CLI command use the mesh as an existing member, even while that member is running.

A peer keeps one link for each key, so a command with the member's key would displace the member's links. Each command
therefore runs its own node with a temporary key, and presents a delegation signed with the member's key.
"""

from __future__ import annotations

import os
from typing import Any

from peercore.groups.errors import NotPermitted
from peercore.identity import Identity
from peercore.mesh.folder import Folder
from peercore.mesh.participant import Participant
from peercore.mesh.ticket import Ticket
lazy from peercore.mesh.spaces.commands import CommandClient
lazy from peercore.mesh.spaces.space import Spaces


class DelegatedMesh(Participant):
    """Acts for the member of a state directory, without locking it. Any number can run at once."""

    _search_s = 8.0  # longer than for a `Mesh`, which can go on searching in the background

    def __init__(
        self, folder: str | os.PathLike[str], join: str | None = None, name: str | None = None, **options: Any
    ) -> None:
        ticket = None if join is None else Ticket.read(join)
        super().__init__(Folder(folder, may_be_new=ticket is not None), Identity.create(), ticket, name, options)

    def add_spaces(self) -> CommandClient:
        """Return a client for the member's spaces. Call this before `start`."""
        client = CommandClient(self.node, self.members, Spaces(self.node, self.members, self._roster, self._folder))
        client.set_listen("tcp://127.0.0.1:0")  # so that the running member can dial, if it does not listen
        self._parts.append(client)
        return client

    async def start(self) -> None:
        """As `Mesh.start`. Raises NotPermitted if the member was removed."""
        await super().start()
        if self.is_removed:
            await self.stop()
            raise NotPermitted(
                f"the member {self.name!r} in the state directory {self._folder.path} was removed from the mesh"
            )
