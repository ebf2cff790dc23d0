"""Persistent storage for jobs, so that they survive a crash of the member that submitted them.

Jobs are kept in SQLite, either in the member's state directory (its *folder*) or in memory, or in a PostgreSQL database
that several members share. One job passes through these files:

1. The submitter calls `JobStore.add` (store.py), which batches concurrent writes into one transaction.
2. table.py builds the SQL for the tables in schema.py. With a folder, spec_files.py moves a large job to a file.
3. A backend, sqlite.py or postgres.py, runs the transaction off the event loop.
4. `JobStore.save` writes each later change. A day after the job is settled, its row is deleted. If it has failed,
   archive.py keeps a copy for the command line.
5. After a restart, the store hands the unsettled jobs back to the submitter. With PostgreSQL, another member takes them
   over if the submitter stays away (takeover.py).

schedule_table.py stores the state of periodic tasks, and key_table.py the order of the jobs that share a key.
local_jobs.py rejects a switch to PostgreSQL that would strand the folder's jobs.
docs/internals/formats/jobs.md defines the tables. The files use these terms:

- owner: the member that schedules a job. Only the owner may update the job's state.
- request: "cancel" or "repeat", which anyone may write into a job's row for the owner to carry out.
- kind: the name of the task's class.
- spec, state, outcome: a job's immutable part, its mutable part, and its result or error. All are opaque bytes here.
- inputs: the jobs whose results a job needs.
- settled: the job has ended, and its `success` or `failure` hook has run.
- round: the store's periodic step, twice a second, which writes a heartbeat and looks for requests and dead owners.
- epoch: a number for each owner that changes when it loses jobs, and so tells it to reload.
- given up: released by an owner that has no worker for the job. The stored owner is then ``"nobody"``.
"""

from peercore.mesh.tasks.store.store import JobStore, Owner
from peercore.mesh.tasks.store.table import Record

__all__ = ["JobStore", "Owner", "Record"]
