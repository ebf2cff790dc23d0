"""v1.2's `services.dht.kbucket`. It re-exports the routing table's bucket class and the bucket size ``K``."""

from peercore.http_dht.table import KBucket
from peercore.http_dht.types import K

__all__ = ["K", "KBucket"]
