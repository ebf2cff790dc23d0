"""Reads and writes checkpoints, which keep a group's history from growing without bound.

A checkpoint is an owner's signed snapshot of the member list, and replaces the changes that led to it. It also keeps
enough of the past to reject replayed changes and revoked invitations. `History` decides when to make one and whether to
trust its author.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, NamedTuple

from peercore.groups import records
from peercore.groups.changes import Change, View
from peercore.identity import Identity
from peercore.roles import OWNER, RANK
from peercore.signed import fields, id_of

EVERYBODY = ""
"""The key in `barred` that replaces entries dropped for space. It invalidates all tokens from before its depth."""
_MAX_FORMER_MEMBERS = 1000
_MAX_FORMER_BYTES = 2 << 20
_MAX_BARRED = 10_000
_MAX_PROMOTIONS = 256


class Checkpoint(NamedTuple):
    """A parsed checkpoint. `History` represents a group's first change as one too."""

    id: bytes
    record: bytes
    author: str
    depth: int
    view: View
    seen: dict[str, int]  # member -> the depth of its last change that is included
    barred: dict[str, int]  # peer or invitation -> the depth of the first checkpoint after its last revocation, or 0
    promotions: list[Change]  # promotions to owner, oldest first; they prove the author's role to a returning member

    @classmethod
    def read(cls, record: bytes, group: bytes) -> Checkpoint:
        """Return the checkpoint in a record, whoever has signed it. Raises ValueError."""
        author, _, content = records.CHECKPOINT.open(record)
        signed_group, depth, entries, seen, barred, promotions = content
        view = View({change.target: change for change in map(_read_entry, entries)})
        if signed_group != group or view.roles.get(author) != OWNER:
            raise ValueError("the checkpoint belongs to another group, or its author is not an owner of it")
        owners = [Change.read(each) for each in promotions]
        if any(change.group != group or change.role != OWNER for change in owners):
            raise ValueError("the checkpoint wrongly lists a change as a promotion")
        return cls(id_of(record), record, author, depth, view, _read_depths(seen), _read_depths(barred), owners)


def write_checkpoint(
    identity: Identity,
    group: bytes,
    depth: int,
    view: View,
    seen: dict[str, int],
    barred: dict[str, int],
    promotions: Iterable[Change],
) -> bytes:
    """Return a signed checkpoint. Former members, `barred` and `promotions` are truncated to their newest entries."""
    kept = [change for change in view.latest.values() if change.role is not None]
    former = sorted((each for each in view.latest.values() if each.role is None), key=lambda each: -each.depth)
    room = _MAX_FORMER_BYTES
    for change in former[:_MAX_FORMER_MEMBERS]:
        if len(change.record) <= room:
            room -= len(change.record)
            kept.append(change)

    # Forgetting a revocation must not make a token valid again, so dropped entries are folded into EVERYBODY.
    newest = sorted(barred.items(), key=lambda item: -item[1])
    barred = dict(newest[:_MAX_BARRED])
    if len(newest) > _MAX_BARRED:
        barred[EVERYBODY] = max(barred.get(EVERYBODY, 0), newest[_MAX_BARRED][1])
    entries = [[each.record, each.old_role, each.depth, each.since, each.invitations] for each in kept]
    depths = [list(each) for each in seen.items() if each[0] in view.roles]
    owners = [change.record for change in promotions][-_MAX_PROMOTIONS:]
    return records.CHECKPOINT.sign(identity, group, depth, entries, depths, list(map(list, barred.items())), owners)


def _read_entry(entry: Any) -> Change:
    """Parse a change, and restore the derived fields that cannot be recomputed without its ancestors."""
    record, *rest = _exactly(entry, bytes, (str, type(None)), int, int, bytes)
    change = Change.read(record)
    change.old_role, change.depth, change.since, change.invitations = rest
    if change.old_role not in RANK:
        raise ValueError("the checkpoint has an unknown role")
    return change


def _read_depths(pairs: list[Any]) -> dict[str, int]:
    return dict(_exactly(pair, str, int) for pair in pairs)


def _exactly(value: Any, *shapes: Any) -> list[Any]:
    """Like `fields`, but reject extra fields, because all releases must agree on which checkpoints are valid."""
    if (known := fields(value, *shapes)) != value:
        raise ValueError(f"expected an array of {len(shapes)} fields")
    return known
