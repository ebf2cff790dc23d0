"""The offline queue on PostgreSQL, with the operations and results of the native engine.

The `engine` takes calls from any thread and runs them on a `session`. The operations are in `admission` (enqueue),
`leases` (what workers need), `writes` and `reads`; `rows` converts between messages and the tables of `schema`.
"""

from peercore.base.extras import needs_extra

with needs_extra("postgres", "A queue on PostgreSQL"):
    import asyncpg  # noqa: F401
