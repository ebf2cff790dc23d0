"""Queues that keep messages until their recipients can be reached. Import the classes from `peercore.services`.

`PersistentOfflineQueue` must not lose a message once `enqueue` has returned. It replaces the queue of v1.2, the
original Python services, whose processes may use the same SQLite file at the same time. A message takes these steps:

1. `offline_queue` receives the call to `enqueue`, and `codec` validates and converts the arguments.
2. `handle`, a base class of the queue, opens the *engine* on first use. That is the storage backend, whose interface is
   in `engine`. `location` decides between `file_engine`, which is SQLite in the C++ core, and `postgres`.
3. The engine commits concurrent writes together, on its own thread. The queue then wakes its delivery workers.
4. A `DeliveryWorker` (`delivery`) claims the message and calls the application's send function. `peercore.outbox` runs
   that loop, and reaches the engine through `QueueStore` in `offline_queue`. `http_delivery` has a worker whose
   send function posts webhooks.
5. The result is recorded. A failed send is retried with exponential backoff, and `postponement` decides which failures
   do not count as attempts. While the queue cannot be written, `full_disk` keeps leases and results in memory. A
   worker's `expiry` can make dead letters of the messages that expire instead.

`inspection` and `records` let operators list, replay and export messages. `engines` looks after the open engines at
exit and around a fork. `internals` is what peercore's other packages use beyond the public methods. `retry_queue`,
`retry_messages` and `backoff` form `MessageQueue`, a separate in-memory queue.

Terms:

- A *lease* reserves a message for one worker, its *owner*, for a limited time. It expires if the worker crashes, and
  the message is then redelivered.
- A *dead letter* is a message that has failed for good. It stays in the queue with the status ``failed``.
- A *record* is a message's row as a dict.
- A *ticket* identifies a call to the engine, so that a cancelled caller can withdraw it before it runs.
"""
