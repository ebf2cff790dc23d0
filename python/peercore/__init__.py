"""Native core for Python agent stacks: drop-in replacements for the Peer Communication Protocol v1.2 services.

In an existing stack, before anything imports a service::

    import peercore

    peercore.install()                       # every service that exists here; install("rate_limiter") for one
    from services.rate_limiter import ...    # now the native module, and so is the bare ``rate_limiter``

In new code import the service itself: ``from peercore.services.rate_limiter import TokenBucketRateLimiter``.

Importing this package configures no logging, opens no file, starts no thread and does not load the native core.
"""

import contextlib
import importlib
from typing import TYPE_CHECKING, Any

from peercore.base import submodules
from peercore.overlay import OverlayError, install, installed, uninstall

# A wheel bundles SQLite, but should share Python's library where it can, so that the process has only one copy.
# The library that is loaded first is used, and every import of the core leads through this module.
with contextlib.suppress(ImportError):
    importlib.import_module("_sqlite3")

if TYPE_CHECKING:
    from peercore.identity import Identity
    from peercore.mesh.mesh import Mesh
    from peercore.mesh.sync_mesh import SyncMesh
    from peercore.node.message import Message
    from peercore.node.node import Node
    from peercore.node.relay import Relay

__all__ = [
    "Identity",
    "Mesh",
    "Message",
    "Node",
    "OverlayError",
    "Relay",
    "SyncMesh",
    "__version__",
    "install",
    "installed",
    "uninstall",
]

_CLASSES = {
    "Identity": "peercore.identity",
    "Mesh": "peercore.mesh.mesh",
    "Message": "peercore.node.message",
    "Node": "peercore.node.node",
    "Relay": "peercore.node.relay",
    "SyncMesh": "peercore.mesh.sync_mesh",
}
"""Class -> its module."""

__version__: str


def __getattr__(name: str) -> Any:
    """Give ``__version__`` (str), the classes and the modules on first use, so that a plain import stays quick."""
    if name == "__version__":
        from peercore import _core

        version = globals()["__version__"] = _core.build_info()["version"]
        return version
    if name in _CLASSES:
        found = globals()[name] = getattr(importlib.import_module(_CLASSES[name]), name)
        return found
    return submodules.load(__name__, name)


def __dir__() -> list[str]:
    return submodules.names(__name__)
