"""v1.2's `services.dht.kbucket`."""

from peercore.http_dht.table import KBucket
from peercore.http_dht.types import K

__all__ = ["K", "KBucket"]
