"""How members that share a database find that one of them is gone, and take its jobs."""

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
"""Without a heartbeat, until a member that the mesh has lost too is gone. One that is only cut off keeps its jobs."""
SILENT_ROUNDS = 60
"""The same for a living member. It may have lost the database, or run without it now."""
NOBODY = "nobody"
"""The owner of a job that an heir has given up, or that was cancelled for a gone owner. It has no heartbeat."""
MAX_MOVED = 4096
"""The jobs that are given up, or taken from nobody, at a time."""

_ACTIVE = "(settled_at IS NULL OR request IS NOT NULL)"
_BEAT = """INSERT INTO peercore_job_owners VALUES (?, ?, ?, ?)
    ON CONFLICT (mesh, owner) DO UPDATE SET heartbeat = excluded.heartbeat"""
_OWNERS = "SELECT owner, heartbeat, epoch FROM peercore_job_owners WHERE mesh = ?"
_ITS_JOBS = f"mesh = ? AND owner = ? AND {_ACTIVE}"
_STILL_SILENT = "mesh = ? AND owner = ? AND heartbeat = ?"
_GONE = f"WITH gone AS (UPDATE peercore_job_owners SET epoch = epoch + 1 WHERE {_STILL_SILENT} RETURNING 1)"
# A job's `batch` has done its work once the row is stored. From a takeover on, it holds the mark of the first owner.
_HAND_ON = "owner = ?, batch = CASE WHEN batch = ? THEN 0 WHEN batch < 0 THEN batch ELSE ? END"
_IS_UNTOUCHED = "status = 'waiting' AND settled_at IS NULL AND request IS NULL"
_IS_GIVEN_UP = f"(owner = '{NOBODY}' AND {_IS_UNTOUCHED})"
_GIVEN_UP = f"SELECT id, kind, state, length(spec) FROM peercore_jobs WHERE mesh = ? AND {_IS_GIVEN_UP} ORDER BY number"
_GIVE_UP = f"UPDATE peercore_jobs SET owner = '{NOBODY}' WHERE id IN (%s) AND mesh || owner = ? AND {_IS_UNTOUCHED}"
_NEXT_EPOCH = """INSERT INTO peercore_job_owners VALUES (?, ?, 0, ?)
    ON CONFLICT (mesh, owner) DO UPDATE SET epoch = peercore_job_owners.epoch + 1"""
_TAKE = f"""{_GONE} UPDATE peercore_jobs SET {_HAND_ON}
    WHERE {_ITS_JOBS} AND kind IN (%s) AND (NOT {_IS_GIVEN_UP} OR id IN (%s)) AND EXISTS (SELECT FROM gone)
    RETURNING id"""
_IS_TO_CANCEL = "request = 'cancel' AND status IN ('waiting', 'running')"
_CANCEL = f"""{_GONE} UPDATE peercore_jobs SET {_HAND_ON}, status = 'cancelled', outcome = ?, request = NULL
    WHERE {_ITS_JOBS} AND {_IS_TO_CANCEL} AND EXISTS (SELECT FROM gone)"""
_LENT = "mesh = ? AND batch = ? AND settled_at IS NULL AND status = 'waiting' AND owner <> ?"
_TAKE_BACK = f"""WITH heirs AS (UPDATE peercore_job_owners SET epoch = epoch + 1
        WHERE mesh = ? AND owner IN (SELECT owner FROM peercore_jobs WHERE {_LENT}))
    UPDATE peercore_jobs SET owner = ?, batch = 0 WHERE {_LENT} AND kind IN (%s) RETURNING id"""
_NOTICE_ROUNDS = 2
"""How long jobs that were taken back rest. Their last owner still runs, and hands them out until its next round."""
_FORGET = f"DELETE FROM peercore_job_owners WHERE {_STILL_SILENT}"
# Such as a job that is to be repeated long after its owner was forgotten.
_LIST_MISSING_OWNERS = f"""INSERT INTO peercore_job_owners SELECT DISTINCT mesh, owner, 0, CAST(? AS bigint)
    FROM peercore_jobs WHERE mesh = ? AND {_ACTIVE} ON CONFLICT DO NOTHING"""
_LIST_ROUNDS = 10


class GivenUp(NamedTuple):
    """A job that waits for a member that can place it. `size` is that of its spec."""

    id: str
    kind: str
    state: bytes
    size: int


class Takeover:
    """Silence is counted in this member's own successful rounds, so neither clocks nor an outage make anybody gone."""

    def __init__(self, table: JobTable, is_living: Callable[[str], bool], knows: Callable[[str], bool]) -> None:
        self._run = table.backend.run
        self._mesh = table.mesh
        self._own_id = table.owner
        self._is_living = is_living
        self._knows = knows
        self._silent_rounds: dict[tuple[str, int], int] = {}  # by owner and heartbeat
        self._living: list[str] = []  # the owners that lived at the last heartbeat
        self._epoch: int | None = None
        self.epoch_of_nobody: int | None = None
        self.wanted: dict[str, None] = {}  # the jobs of nobody that the next round takes
        self._read = table.backend.read
        self._rounds = self._takes = 0
        self._resting: deque[list[str]] = deque([[]] * _NOTICE_ROUNDS)

    async def beat(self) -> bool:
        """Begin a round with a heartbeat. Return whether this member may have lost jobs since the last one."""
        if self._rounds % _LIST_ROUNDS == 0:
            await self._run((_LIST_MISSING_OWNERS, (randomness.source.getrandbits(62), self._mesh)))
        self._rounds += 1
        beat = self._mesh, self._own_id, randomness.source.getrandbits(62), randomness.source.getrandbits(62)
        owners = await self._run((_BEAT, beat), (_OWNERS, [self._mesh]))
        self._silent_rounds = {row[:2]: self._silent_rounds.get(row[:2], -1) + 1 for row in owners}
        self._living = [owner for owner, _, _ in owners if self._is_living(owner)]
        self.epoch_of_nobody = next((epoch for owner, _, epoch in owners if owner == NOBODY), None)
        before, self._epoch = self._epoch, next(int(epoch) for owner, _, epoch in owners if owner == self._own_id)
        return self._epoch != before

    def is_cut_off(self) -> bool:
        """Return whether the mesh has lost an owner since the last heartbeat. That one may take this one for dead."""
        return not all(map(self._is_living, self._living))

    async def give_up(self, ids: Sequence[str]) -> None:
        """Leave waiting jobs to nobody. The own epoch changes too, so a reload follows even a late commit."""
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
        self._resting.append(await self._take_back() if self._takes % _LIST_ROUNDS == 0 else [])
        self._takes += 1
        taken = [*self._resting.popleft()]
        for (owner, heartbeat), rounds in self._silent_rounds.items():
            if rounds >= (SILENT_ROUNDS if self._is_living(owner) else GONE_ROUNDS):
                taken += await self._take_from(owner, heartbeat)
        if self.epoch_of_nobody is None:
            self.wanted.clear()
        return taken

    async def _take_from(self, owner: str, heartbeat: int) -> list[str]:
        gone = (self._mesh, owner)
        taken = []
        wanted: list[str] = []
        if owner == NOBODY:
            wanted = list(islice(self.wanted, MAX_MOVED))
            self.wanted = {}
        columns = f"kind, bool_or({_IS_TO_CANCEL}), bool_or(NOT {_IS_GIVEN_UP})"
        query = f"SELECT {columns} FROM peercore_jobs WHERE {_ITS_JOBS} GROUP BY kind"
        if not (kinds := await self._run((query, gone))):
            await self._run((_FORGET, (*gone, heartbeat)))
        if known := [kind for kind, _, is_for_all in kinds if (is_for_all or wanted) and self._knows(kind)]:
            heir = self._own_id, _mark_of(self._own_id), _mark_of(owner)
            take = _TAKE % (marks(known), marks(wanted) or "NULL")
            taken = await self._run((take, (*gone, heartbeat, *heir, *gone, *known, *wanted)))
        if any(is_to_cancel for kind, is_to_cancel, _ in kinds if kind not in known):
            outcome = encode_error("TaskCancelled", "the job was cancelled")
            await self._run((_CANCEL, (*gone, heartbeat, NOBODY, 0, _mark_of(owner), outcome, *gone)))
        return [job_id for (job_id,) in taken]

    async def _take_back(self) -> list[str]:
        lent = self._mesh, _mark_of(self._own_id), self._own_id
        kinds = await self._run((f"SELECT DISTINCT kind FROM peercore_jobs WHERE {_LENT}", lent))
        if not (known := [kind for (kind,) in kinds if self._knows(kind)]):
            return []
        rows = await self._run((_TAKE_BACK % marks(known), (self._mesh, *lent, self._own_id, *lent, *known)))
        return [job_id for (job_id,) in rows]


def _mark_of(peer_id: str) -> int:
    return -1 - int.from_bytes(hashlib.sha256(peer_id.encode()).digest()[:7], "big")
