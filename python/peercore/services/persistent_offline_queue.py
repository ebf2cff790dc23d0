"""v1.2's `services.persistent_offline_queue`: keeps messages on disk until they are delivered.

Importing it configures no logging, opens no file and starts no thread.
"""

from __future__ import annotations

from inspect import isfunction

from peercore.queue.errors import MessageIdConflict, PayloadTooLarge, QueueFull, SchemaVersionError
from peercore.queue.handle import logger
from peercore.queue.messages import MessageStatus, PeerStatus, QueuedMessage, QueueStats
from peercore.queue.offline_queue import PersistentOfflineQueue, create_offline_queue
lazy from peercore.queue.delivery import DeliveryWorker
lazy from peercore.queue.http_delivery import HttpDeliveryWorker

__all__ = [
    "DeliveryWorker",
    "HttpDeliveryWorker",
    "MessageIdConflict",
    "MessageStatus",
    "PayloadTooLarge",
    "PeerStatus",
    "PersistentOfflineQueue",
    "QueueFull",
    "QueueStats",
    "QueuedMessage",
    "SchemaVersionError",
    "create_offline_queue",
    "logger",
]

# Pickles and reprs name this module, as in v1.2, not the private ones.
for _public in (
    MessageStatus,
    PeerStatus,
    PersistentOfflineQueue,
    QueueStats,
    QueuedMessage,
    create_offline_queue,
):
    _public.__module__ = __name__
for _base in PersistentOfflineQueue.__mro__[1:-1]:
    for _member in vars(_base).values():
        if isfunction(_member):  # warnings and tracebacks name the class that callers know
            _member.__qualname__ = f"{PersistentOfflineQueue.__name__}.{_member.__name__}"
del _public, _base, _member
