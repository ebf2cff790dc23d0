"""The offline queue's storage on PostgreSQL, so that several machines can share one queue.

The queue must behave the same as on an SQLite file. This package therefore implements `peercore.queue.engine.Engine`
with the operations and results of the native SQLite engine. A change to one engine needs the same change in the other.

A message takes these steps:

1. `engine` accepts the call to `enqueue` from any thread, and passes it to its own thread and event loop. There it
   combines waiting calls into a batch, and runs the batch on a `session`.
2. `admission` checks the queue's size limits and inserts the batch. It notifies the workers of other processes with
   ``pg_notify``. `rows` converts between messages and the tables that `schema` creates.
3. A worker claims the message through `leases`. Advisory locks on recipients and ``FOR UPDATE SKIP LOCKED`` keep
   concurrent workers apart. `plain_claim` makes most claims in one call of an SQL function, which also records the
   worker's last deliveries. Both use the statements of `claim_sql`. `positions` keeps claims cheap between vacuums,
   and `due_index` behind postponed messages.
4. If the attempt fails, `writes` schedules a retry or marks the message as failed. It also cleans up old rows.

A delayed message waits in the table of `scheduled` after step 2, until `promotion` moves it into the queue. `extras`
creates that table, and the SQL functions. With one of them, an application does step 2 in its own transaction.

`reads` has the queries that change nothing. They use a separate connection, so they do not wait behind writes.

Terms:

- A *session* is one connection, with the state that the operations on it share.
- An *operation* is an async function whose first argument, ``db``, is the session. A batched operation takes the
  arguments of many calls, and returns a result or an exception for each.
- A *lease* reserves a message for one worker, its *owner*, for a limited time. `peercore.outbox` explains how expired
  leases and their *marks* reveal a poison message.
"""

from peercore.base.extras import needs_extra

with needs_extra("postgres", "A queue on PostgreSQL"):
    import asyncpg  # noqa: F401
