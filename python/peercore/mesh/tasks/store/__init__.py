"""Where jobs lie. `store` is what a submitter uses, `table` holds the SQL, and `sqlite` or `postgres` runs it."""

from peercore.mesh.tasks.store.store import JobStore, Owner
from peercore.mesh.tasks.store.table import Record

__all__ = ["JobStore", "Owner", "Record"]
