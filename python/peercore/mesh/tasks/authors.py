"""Signs jobs and verifies who submitted them.

With a shared store, another member may take a job over and send it to a worker. The worker's ``allow=`` must still
apply to the original submitter, the *author*. The author therefore signs the job's id, class and fields, and the
signature is stored with the job. Workers and hooks verify it after a takeover.

A signature is the list ``[signed record, proof of membership]``.
"""

from __future__ import annotations

from typing import Any

from peercore import _core
from peercore.mesh.tasks.host import Host
from peercore.signed import Format

_FORMAT = Format("job", 1, (bytes, str, str, bytes))  # mesh id, job id, class name, SHA-256 of the fields
UNKNOWN = ""
"""Stands for the author of a job that 0.7.0 has stored without a signature, and that has changed its owner since."""


def sign(host: Host, job_id: str, kind: str, fields: bytes) -> list[Any]:
    """Return this member's signature for a job.

    The mesh soon forgets an ephemeral member, so such an author includes the proof of its membership and name.
    """
    record = _FORMAT.sign(host.node.identity, host.members.mesh_id, job_id, kind, _core.sha256(fields))
    return [record, [] if host.members.own.is_lasting else host.members.proof]


def foreign_author(host: Host, signature: Any, is_taken: bool) -> str | None:
    """Return the peer id of a stored job's author, or None if that is this member. Raises ValueError.

    This does not verify the signature. `is_taken` says whether the job was taken over.
    """
    if not signature:
        return UNKNOWN if is_taken else None
    author = _FORMAT.read_unchecked(_parts_of(signature)[0]).author
    return None if author == host.node.peer_id else author


def verify(host: Host, signature: Any, job_id: str, kind: str, fields: bytes) -> tuple[str, str | None]:
    """Return the peer id of a job's author, and its name if it still has one in the mesh. Raises ValueError."""
    record, proof = _parts_of(signature)
    peer_id, _, content = _FORMAT.open(record)
    if content != [host.members.mesh_id, job_id, kind, _core.sha256(fields)]:
        raise ValueError(f"the job {job_id!r} is not the one that its author has signed")
    if host.members.is_removed(peer_id):
        return peer_id, None
    member = host.members.get(peer_id)
    return peer_id, member.name if member else host.members.name_in(peer_id, proof)


def _parts_of(signature: Any) -> tuple[bytes, list[Any]]:
    match signature:
        case [bytes(record), list(proof), *_]:
            return record, proof
    raise ValueError("expected the signed record of a job's author, and a proof")
