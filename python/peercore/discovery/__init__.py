"""Finds nodes by peer id or by capability, without a central registry.

docs/advanced/discovery.md shows how to use it.
"""

from peercore.discovery.discovery import Discovery
from peercore.discovery.records import Record

__all__ = ["Discovery", "Record"]
