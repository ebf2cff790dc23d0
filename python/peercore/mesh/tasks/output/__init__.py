"""Streams the items that a task emits to readers, which can resume after a disconnect.

Items such as a model's tokens are too many to store, so they stay in the memory of the worker. The job's row says only
where they are. One item passes through these files:

1. The task calls `Task.emit`, or yields (generators.py). Its `Attempt` appends the item to a `Buffer` (buffers.py).
2. The attempt reports its first item and its total to the job's owner, which stores them as an `OutputLocation`.
3. `Job.events` runs a `Reader` (reader.py), which follows that location from one attempt to the next.
4. The reader's `Subscription` (client.py) asks the worker (server.py) for the items, over a stream of their own
   (channel.py). The application gets each as a `JobEvent` with a cursor (events.py).

docs/internals/formats/tasks.md defines the messages.
"""
