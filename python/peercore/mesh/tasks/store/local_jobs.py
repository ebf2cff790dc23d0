"""Keeps a member from switching to PostgreSQL while its state directory has work left, which would then never run."""

from __future__ import annotations

from itertools import islice
from pathlib import Path

from peercore.mesh.member_list import logger
from peercore.mesh.tasks.store.sqlite import Sqlite
from peercore.mesh.tasks.store.table import JobTable

_MAX_NAMED = 10


async def check_none_is_left(folder: Path | None, mesh_id: bytes, peer_id: str) -> None:
    """Raise ValueError if the folder's own store has jobs that are still to run, or whose hooks are."""
    backend = Sqlite(folder)
    try:
        jobs = await JobTable(backend, mesh_id, peer_id).own_pending()
    except OSError as error:  # a file that this member no longer uses must not keep it from starting
        logger.warning("Cannot tell whether the state directory has unfinished jobs, which tasks_url hides: %s", error)
        return
    finally:
        await backend.close()

    if jobs:
        named = ", ".join(f"{job_id!r} ({state})" for job_id, state in islice(jobs.items(), _MAX_NAMED))
        more = f" and {len(jobs) - _MAX_NAMED} more" if len(jobs) > _MAX_NAMED else ""
        raise ValueError(
            f"the state directory {folder} has unfinished jobs, which would never run with tasks_url: {named}{more}. "
            "Run without tasks_url until they have ended. To abandon them, move jobs.db* and jobs/ out of the directory"
        )
