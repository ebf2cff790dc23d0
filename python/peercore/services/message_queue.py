"""The in-memory queue of v1.2's `services.peer_service`.

v1.2 has no module of this name. It defines `QueuedMessage`, `ExponentialBackoff` and `MessageQueue` inside
``peer_service``. ``peercore.install("message_queue")`` replaces them there with the classes of this module.
"""

from __future__ import annotations

from peercore.queue.backoff import ExponentialBackoff
from peercore.queue.retry_messages import DeadLetter, QueuedMessage
from peercore.queue.retry_queue import MessageQueue, logger

__all__ = ["DeadLetter", "ExponentialBackoff", "MessageQueue", "QueuedMessage", "logger"]

# Pickles and reprs name this module, not the private ones.
for _public in (DeadLetter, ExponentialBackoff, MessageQueue, QueuedMessage):
    _public.__module__ = __name__
del _public
