"""v1.2's `services.registry`: a registry of the agents on one host, kept in a file.

Importing it configures no logging, opens no file and starts no thread.
"""

from __future__ import annotations

import sys
from typing import Optional

from peercore.base.fork import reset_after_fork
from peercore.base.logs import get_logger
from peercore.base.marked_lock import MarkedLock
from peercore.registry.service_info import ServiceInfo
from peercore.registry.service_registry import ServiceRegistry

__all__ = ["ServiceInfo", "ServiceRegistry", "get_registry", "logger", "reset_global_registry"]

logger = get_logger("services.registry")

_global_registry: Optional[ServiceRegistry] = None  # noqa: UP045
_making = MarkedLock()


def get_registry() -> ServiceRegistry:
    """Return the process's registry. The first call creates it as ``ServiceRegistry()``."""
    global _global_registry
    with _making:
        if _global_registry is None:
            _global_registry = ServiceRegistry()
        return _global_registry


def _renew_lock(_module: object) -> None:
    global _making
    _making = MarkedLock()


reset_after_fork(sys.modules[__name__], _renew_lock)  # another thread of the parent may have held the lock


def reset_global_registry() -> None:
    """Make the next `get_registry` create a new registry. The old registry stays usable, and keeps saving."""
    global _global_registry
    _global_registry = None


# Pickles name the public module, not the one that defines the class.
for _public in (ServiceInfo, ServiceRegistry):
    _public.__module__ = __name__
del _public
