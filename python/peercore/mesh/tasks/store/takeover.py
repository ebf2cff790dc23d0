"""Moves the jobs of a dead member to a live one, among members that share PostgreSQL.

Only its owner schedules a job, so a dead member's jobs would wait forever. In each round, `JobStore` calls `beat`,
which writes a new random heartbeat and reads those of the others, and then `take`. Jobs move in three ways:

- Takeover: an owner whose heartbeat has stopped changing is *gone*, and any member that defines a job's class takes the
  job. The same statement checks the heartbeat again, so an owner that has just come back keeps its jobs.
- Release: a new owner without a suitable worker gives jobs up to `NOBODY`. That pseudo-owner always counts as gone, but
  members take its waiting jobs only on demand (see ../orphaned_jobs.py).
- Return: a job that was taken over carries a *mark*, which is a hash of its first owner's id. When that member is back,
  it reclaims those that are still waiting.

Each move increments the previous owner's epoch, from which that member learns that it has to reload its jobs.
"""

from __future__ import annotations

import hashlib
from collections import deque
from collections.abc import Callable, Sequence
from itertools import islice
from typing import NamedTuple

from peercore.base import randomness
from peercore.mesh.tasks.store.schema import marks
from peercore.mesh.tasks.store.table import JobTable
from peercore.mesh.tasks.wire import encode_error

GONE_ROUNDS = 3
"""After this many rounds without a heartbeat, an owner is gone if the mesh considers it dead too."""
SILENT_ROUNDS = 60
"""After this many, even a live member is gone. It may have lost the database, or run without it now."""
NOBODY = "nobody"
"""The stored owner of a job that was released, or cancelled on behalf of a gone owner. It writes no heartbeats."""
MAX_MOVED = 4096
"""The maximum number of jobs that one statement releases, or takes from `NOBODY`."""

_ACTIVE = "(settled_at IS NULL OR request IS NOT NULL)"
# Parameters: mesh, owner, heartbeat, and the epoch for a new row.
_BEAT = """INSERT INTO peercore_job_owners VALUES (?, ?, ?, ?)
    ON CONFLICT (mesh, owner) DO UPDATE SET heartbeat = excluded.heartbeat"""
_OWNERS = "SELECT owner, heartbeat, epoch FROM peercore_job_owners WHERE mesh = ?"
_OWNER_JOBS = f"mesh = ? AND owner = ? AND {_ACTIVE}"
_STILL_SILENT = "mesh = ? AND owner = ? AND heartbeat = ?"
# Increments an owner's epoch if its heartbeat is unchanged. Otherwise `gone` is empty, and no job moves.
_GONE = f"WITH gone AS (UPDATE peercore_job_owners SET epoch = epoch + 1 WHERE {_STILL_SILENT} RETURNING 1)"
# A job's `batch` has done its work once the row is stored. From a takeover on, it holds the mark of the first owner.
# Parameters: the new owner, its mark (which is cleared if the job has it), and the previous owner's mark (which is set
# unless the job has a mark already).
_SET_OWNER = "owner = ?, batch = CASE WHEN batch = ? THEN 0 WHEN batch < 0 THEN batch ELSE ? END"
_IS_UNTOUCHED = "status = 'waiting' AND settled_at IS NULL AND request IS NULL"
_IS_GIVEN_UP = f"(owner = '{NOBODY}' AND {_IS_UNTOUCHED})"
_GIVEN_UP = f"SELECT id, kind, state, length(spec) FROM peercore_jobs WHERE mesh = ? AND {_IS_GIVEN_UP} ORDER BY number"
_GIVE_UP = f"UPDATE peercore_jobs SET owner = '{NOBODY}' WHERE id IN (%s) AND mesh || owner = ? AND {_IS_UNTOUCHED}"
_NEXT_EPOCH = """INSERT INTO peercore_job_owners VALUES (?, ?, 0, ?)
    ON CONFLICT (mesh, owner) DO UPDATE SET epoch = peercore_job_owners.epoch + 1"""
# The two lists are the classes that this member defines, and the released jobs that it wants.
_TAKE = f"""{_GONE} UPDATE peercore_jobs SET {_SET_OWNER}
    WHERE {_OWNER_JOBS} AND kind IN (%s) AND (NOT {_IS_GIVEN_UP} OR id IN (%s)) AND EXISTS (SELECT FROM gone)
    RETURNING id"""
_IS_TO_CANCEL = "request = 'cancel' AND status IN ('waiting', 'running')"
_CANCEL = f"""{_GONE} UPDATE peercore_jobs SET {_SET_OWNER}, status = 'cancelled', outcome = ?, request = NULL
    WHERE {_OWNER_JOBS} AND {_IS_TO_CANCEL} AND EXISTS (SELECT FROM gone)"""
# The waiting jobs that carry this member's mark, and have another owner.
_RECLAIMABLE = "mesh = ? AND batch = ? AND settled_at IS NULL AND status = 'waiting' AND owner <> ?"
_TAKE_BACK = f"""WITH heirs AS (UPDATE peercore_job_owners SET epoch = epoch + 1
        WHERE mesh = ? AND owner IN (SELECT owner FROM peercore_jobs WHERE {_RECLAIMABLE}))
    UPDATE peercore_jobs SET owner = ?, batch = 0 WHERE {_RECLAIMABLE} AND kind IN (%s) RETURNING id"""
_NOTICE_ROUNDS = 2
"""How long reclaimed jobs are held back. Their last owner is alive, and may dispatch them until its next round."""
_DELETE_OWNER = f"DELETE FROM peercore_job_owners WHERE {_STILL_SILENT}"
# Recreates the row of a deleted owner that has active jobs again, as after a late "repeat", so that they are taken.
_ADD_MISSING_OWNERS = f"""INSERT INTO peercore_job_owners SELECT DISTINCT mesh, owner, 0, CAST(? AS bigint)
    FROM peercore_jobs WHERE mesh = ? AND {_ACTIVE} ON CONFLICT DO NOTHING"""
_SCAN_ROUNDS = 10
"""The interval, in rounds, between searches for missing owners and for jobs to reclaim."""


class GivenUp(NamedTuple):
    """A job that waits for a member that can place it. `size` is that of its spec."""

    id: str
    kind: str
    state: bytes
    size: int


class Takeover:
    """One member's heartbeats and takeovers. `knows` says whether this process defines a job's class.

    Silence is counted in this member's own successful rounds, so neither clock skew nor a database outage moves jobs.
    """

    def __init__(self, table: JobTable, is_living: Callable[[str], bool], knows: Callable[[str], bool]) -> None:
        self._run = table.backend.run
        self._mesh = table.mesh
        self._own_id = table.owner
        self._is_living = is_living
        self._knows = knows
        self._silent_rounds: dict[tuple[str, int], int] = {}  # by owner and heartbeat
        self._living: list[str] = []  # the owners that lived at the last heartbeat
        self._epoch: int | None = None
        self.unowned_epoch: int | None = None
        self.wanted: dict[str, None] = {}  # the ids of the unowned jobs that the next round takes
        self._read = table.backend.read
        self._rounds = 0
        self._takes = 0
        # A delay line: each round appends the ids that it has reclaimed, and removes the oldest entry.
        self._reclaimed: deque[list[str]] = deque([[]] * _NOTICE_ROUNDS)

    async def beat(self) -> bool:
        """Begin a round with a heartbeat. Return whether this member may have lost jobs since the last one."""
        if self._rounds % _SCAN_ROUNDS == 0:
            await self._run((_ADD_MISSING_OWNERS, (randomness.source.getrandbits(62), self._mesh)))
        self._rounds += 1
        new_heartbeat = randomness.source.getrandbits(62)
        initial_epoch = randomness.source.getrandbits(62)
        own_row = (self._mesh, self._own_id, new_heartbeat, initial_epoch)
        owners = await self._run((_BEAT, own_row), (_OWNERS, [self._mesh]))

        # A changed heartbeat is a new key, whose count starts at 0.
        self._silent_rounds = {
            (owner, heartbeat): self._silent_rounds.get((owner, heartbeat), -1) + 1 for owner, heartbeat, _ in owners
        }
        self._living = [owner for owner, _, _ in owners if self._is_living(owner)]
        self.unowned_epoch = next((epoch for owner, _, epoch in owners if owner == NOBODY), None)
        previous_epoch = self._epoch
        self._epoch = next(int(epoch) for owner, _, epoch in owners if owner == self._own_id)
        return self._epoch != previous_epoch

    def is_cut_off(self) -> bool:
        """Return whether an owner has become unreachable since the last heartbeat. It may think this member dead."""
        return not all(map(self._is_living, self._living))

    async def give_up(self, ids: Sequence[str]) -> None:
        """Release waiting jobs. This member's epoch changes too, so that it reloads even after a late commit."""
        owners = self._own_id, NOBODY
        epochs = [(_NEXT_EPOCH, (self._mesh, each, randomness.source.getrandbits(62))) for each in owners]
        await self._run(*epochs, (_GIVE_UP % marks(ids), (*ids, self._mesh + self._own_id)))

    async def list_given_up(self) -> list[GivenUp]:
        """Return the jobs that any member has given up, in order of submission."""
        return [GivenUp(*row) for row in await self._read((_GIVEN_UP, [self._mesh]))]

    async def take(self) -> list[str]:
        """Take the jobs of those who are gone, and this member's own waiting jobs back. Return their ids.

        It takes only jobs whose classes it knows, and one that was given up only if it is `wanted` or has a request.
        """
        self._reclaimed.append(await self._take_back() if self._takes % _SCAN_ROUNDS == 0 else [])
        self._takes += 1
        taken = [*self._reclaimed.popleft()]
        for (owner, heartbeat), rounds in self._silent_rounds.items():
            if rounds >= (SILENT_ROUNDS if self._is_living(owner) else GONE_ROUNDS):
                taken += await self._take_from(owner, heartbeat)
        if self.unowned_epoch is None:
            self.wanted.clear()
        return taken

    async def _take_from(self, owner: str, heartbeat: int) -> list[str]:
        """Take the jobs of a gone owner, provided that it still has this heartbeat. Return their ids."""
        gone = (self._mesh, owner)
        taken = []
        wanted: list[str] = []
        if owner == NOBODY:
            wanted = list(islice(self.wanted, MAX_MOVED))
            self.wanted = {}
        # For each class: whether a job is to be cancelled, and whether a job may be taken without being wanted.
        columns = f"kind, bool_or({_IS_TO_CANCEL}), bool_or(NOT {_IS_GIVEN_UP})"
        query = f"SELECT {columns} FROM peercore_jobs WHERE {_OWNER_JOBS} GROUP BY kind"
        kinds = await self._run((query, gone))
        if not kinds:
            await self._run((_DELETE_OWNER, (*gone, heartbeat)))

        known = [kind for kind, _, is_for_all in kinds if (is_for_all or wanted) and self._knows(kind)]
        if known:
            new_owner = self._own_id, _mark_of(self._own_id), _mark_of(owner)
            take = _TAKE % (marks(known), marks(wanted) or "NULL")
            taken = await self._run((take, (*gone, heartbeat, *new_owner, *gone, *known, *wanted)))

        # Cancelling needs no class. The job becomes unowned, so that a member with the class can run its hook.
        if any(is_to_cancel for kind, is_to_cancel, _ in kinds if kind not in known):
            outcome = encode_error("TaskCancelled", "the job was cancelled")
            await self._run((_CANCEL, (*gone, heartbeat, NOBODY, 0, _mark_of(owner), outcome, *gone)))
        return [job_id for (job_id,) in taken]

    async def _take_back(self) -> list[str]:
        """Reclaim the waiting jobs that others have taken over from this member, and return their ids."""
        reclaimable = self._mesh, _mark_of(self._own_id), self._own_id
        kinds = await self._run((f"SELECT DISTINCT kind FROM peercore_jobs WHERE {_RECLAIMABLE}", reclaimable))
        if not (known := [kind for (kind,) in kinds if self._knows(kind)]):
            return []
        rows = await self._run(
            (_TAKE_BACK % marks(known), (self._mesh, *reclaimable, self._own_id, *reclaimable, *known))
        )
        return [job_id for (job_id,) in rows]


def _mark_of(peer_id: str) -> int:
    """Return a member's mark. It is negative, unlike the random number that an insert puts into `batch`."""
    return -1 - int.from_bytes(hashlib.sha256(peer_id.encode()).digest()[:7], "big")
