"""How members that share a database find that one of them is gone, and take its jobs."""

from __future__ import annotations

from collections.abc import Callable

from peercore.base import randomness
from peercore.mesh.tasks.store.schema import marks
from peercore.mesh.tasks.store.table import JobTable

GONE_ROUNDS = 3
"""Without a heartbeat, until a member that the mesh has lost too is gone. One that is only cut off keeps its jobs."""
SILENT_ROUNDS = 60
"""The same for a living member. It may have lost the database, or run without it now."""

_ACTIVE = "(settled_at IS NULL OR request IS NOT NULL)"
_BEAT = """INSERT INTO peercore_job_owners VALUES (?, ?, ?, ?)
    ON CONFLICT (mesh, owner) DO UPDATE SET heartbeat = excluded.heartbeat"""
_OWNERS = "SELECT owner, heartbeat, epoch FROM peercore_job_owners WHERE mesh = ?"
_ITS_JOBS = f"mesh = ? AND owner = ? AND {_ACTIVE}"
_STILL_SILENT = "mesh = ? AND owner = ? AND heartbeat = ?"
_TAKE = f"""WITH gone AS (UPDATE peercore_job_owners SET epoch = epoch + 1 WHERE {_STILL_SILENT} RETURNING 1)
    UPDATE peercore_jobs SET owner = ? WHERE {_ITS_JOBS} AND kind IN (%s) AND EXISTS (SELECT FROM gone) RETURNING id"""
_FORGET = f"DELETE FROM peercore_job_owners WHERE {_STILL_SILENT}"
# Such as a job that is to be repeated long after its owner was forgotten.
_LIST_MISSING_OWNERS = f"""INSERT INTO peercore_job_owners SELECT DISTINCT mesh, owner, 0, CAST(? AS bigint)
    FROM peercore_jobs WHERE mesh = ? AND {_ACTIVE} ON CONFLICT DO NOTHING"""
_LIST_ROUNDS = 10


class Takeover:
    """Silence is counted in this member's own successful rounds, so neither clocks nor an outage make anybody gone."""

    def __init__(self, table: JobTable, is_living: Callable[[str], bool], knows: Callable[[str], bool]) -> None:
        self._run, self._mesh, self._own_id = table.backend.run, table.mesh, table.owner
        self._is_living, self._knows = is_living, knows
        self._silent_rounds: dict[tuple[str, int], int] = {}  # by owner and heartbeat
        self._epoch: int | None = None
        self._rounds = 0

    async def beat(self) -> bool:
        """Begin a round with a heartbeat. Return whether this member may have lost jobs since the last one."""
        if self._rounds % _LIST_ROUNDS == 0:
            await self._run((_LIST_MISSING_OWNERS, (randomness.source.getrandbits(62), self._mesh)))
        self._rounds += 1
        beat = self._mesh, self._own_id, randomness.source.getrandbits(62), randomness.source.getrandbits(62)
        owners = await self._run((_BEAT, beat), (_OWNERS, [self._mesh]))
        self._silent_rounds = {row[:2]: self._silent_rounds.get(row[:2], -1) + 1 for row in owners}
        before, self._epoch = self._epoch, next(int(epoch) for owner, _, epoch in owners if owner == self._own_id)
        return self._epoch != before

    async def take(self) -> list[str]:
        """Take the jobs of those who are gone, as far as this member knows their classes. Return their ids."""
        taken = []
        for (owner, heartbeat), rounds in self._silent_rounds.items():
            if rounds >= (SILENT_ROUNDS if self._is_living(owner) else GONE_ROUNDS):
                taken += await self._take_from(owner, heartbeat)
        return taken

    async def _take_from(self, owner: str, heartbeat: int) -> list[str]:
        gone = self._mesh, owner
        kinds = await self._run((f"SELECT DISTINCT kind FROM peercore_jobs WHERE {_ITS_JOBS}", gone))
        if not kinds:
            await self._run((_FORGET, (*gone, heartbeat)))
        if not (known := [kind for (kind,) in kinds if self._knows(kind)]):
            return []
        rows = await self._run((_TAKE % marks(known), (*gone, heartbeat, self._own_id, *gone, *known)))
        return [job_id for (job_id,) in rows]
