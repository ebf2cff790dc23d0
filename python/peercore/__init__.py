"""Networking for Python agents, on a C++ core. The package contains two products.

The *services* are drop-in replacements for those of the "Peer Communication Protocol v1.2", an existing Python package
named ``services`` that is called *v1.2* here. They are a registry, a message router, a rate limiter, a connection pool
and a persistent queue. New code imports them from `peercore.services`. An application that is built on v1.2 (a *stack*)
makes one call before anything imports a service::

    import peercore

    peercore.install()                       # all services; install("rate_limiter") replaces only one
    from services.rate_limiter import ...    # now peercore's module, and so is the bare ``rate_limiter``

The *mesh* connects processes, its *members*, which call each other by name and share messages, state and jobs. Start
with `Mesh`, or with `SyncMesh` if you do not use asyncio.

Two calls show how the subpackages fit together:

- For ``limiter.check_rate_limit(key)``, the import hook in ``overlay`` has supplied ``services/rate_limiter.py``. That
  module exports the limiter from ``ratelimit``, which keeps its token buckets in the extension module ``_core``.
- For ``mesh.call(target, method)``, ``mesh`` chooses among the members that ``members`` reports as alive. ``agents``
  makes the request, and ``node`` sends it as CBOR over a *link*, an encrypted connection to the other member's `Node`.
  A node is known by its *peer id*, which is derived from the public key of its `Identity`.

Importing this package configures no logging, opens no file, starts no thread and does not load the native core.
"""

import contextlib
import importlib
from typing import Any

from peercore.base import submodules
from peercore.overlay import OverlayError, install, installed, uninstall
lazy from peercore.identity import Identity
lazy from peercore.mesh.mesh import Mesh
lazy from peercore.mesh.sync_mesh import SyncMesh
lazy from peercore.node.message import Message
lazy from peercore.node.node import Node
lazy from peercore.node.relay import Relay

# A wheel bundles SQLite, but should share Python's library where it can, so that the process has only one copy.
# The library that is loaded first is used, and every import of the core leads through this module.
with contextlib.suppress(ImportError):
    importlib.import_module("_sqlite3")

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

__version__: str


def __getattr__(name: str) -> Any:
    """Load ``__version__`` and the submodules on first use, so that ``import peercore`` stays fast."""
    if name == "__version__":
        from peercore import _core

        version = globals()["__version__"] = _core.build_info()["version"]
        return version
    return submodules.load(__name__, name)


def __dir__() -> list[str]:
    return submodules.names(__name__)
