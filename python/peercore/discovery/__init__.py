"""Finding nodes by id or capability, with no central registry: docs/how-to/discovery.md."""

from peercore.discovery.discovery import Discovery
from peercore.discovery.records import Record

__all__ = ["Discovery", "Record"]
