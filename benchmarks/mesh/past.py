"""Writes into folders what members leave behind that have joined with a named ticket each, and have gone again."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from peercore import Identity, Mesh
from peercore.base import clock, randomness
from peercore.members import records
from peercore.mesh.folder import Folder
from peercore.mesh.member_list import SECTION
from peercore.mesh.statements import Admission, Application, Invitation, Removal, Statement, TicketNote

OPTIONS: dict[str, Any] = {"listen": "tcp://127.0.0.1:0", "shared_memory": False}
_DAY_S = 86400


async def found_pair(founder: Path, neighbour: Path) -> None:
    """Make the folders of a mesh of two."""
    async with Mesh(founder, create=True, name="founder", **OPTIONS) as first:
        await (second := Mesh(neighbour, join=await first.invite("neighbour"), **OPTIONS)).start()
        await second.stop()


async def add_past(paths: Sequence[Path], count: int, address: str, *, are_removed: bool) -> None:
    """Add `count` members that have listened at `address` to the folders of `found_pair`."""
    folders = [Folder(each, may_be_new=False) for each in paths]
    try:
        for folder in folders:
            await folder.open(is_exclusive=True)
        await _add_past(folders, count, address, are_removed)
    finally:
        for folder in folders:
            folder.close()


async def _add_past(folders: list[Folder], count: int, address: str, are_removed: bool) -> None:
    founder, own = folders[0].identity, Admission.read((await folders[0].settings())["proof"][0])
    model = next(records.verify(row[1]) for row in await folders[0].records() if row[0] != founder.peer_id)
    invitations, notes = [], []
    statements: list[Statement] = []
    last_records = {}
    for number in range(count):
        name, secret, joiner = f"worker-{number}", Identity.create(), Identity.create()
        terms = secret.public_key, name, False, 1, int((clock.wall() + _DAY_S) * 1000), 0
        invitations.append(invitation := Invitation.sign(founder, own.id, own.id, *terms))
        notes.append(TicketNote.sign(founder, own.id, invitation.id, name))
        application = Application.sign(joiner, invitation, secret, name, True, 0)
        statements.append(admission := Admission.sign(founder, own, application, name, len(statements) + 2))
        if are_removed:
            ended = joiner.peer_id, [invitation.id], [admission.id], name, len(statements) + 2
            statements.append(Removal.sign(founder, own, *ended))
        else:
            section = model.sections[SECTION] | {"credentials": [[own.record, admission.record], None]}
            run = clock.wall_ns(), model.version, randomness.token(records.RUN_BYTES)
            record = records.sign(joiner, *run, [address], model.sections | {SECTION: section})
            last_records[joiner.peer_id] = record.signed, True
    await asyncio.gather(*map(folders[0].promise_name, invitations))
    for folder in folders:
        await folder.add_statements([*statements, *notes])
        # The two have been running all along, and have stopped after the others.
        pair = {peer_id: (record, bool(has_left)) for peer_id, record, has_left in await folder.records()}
        await folder.set_records(last_records | pair)
