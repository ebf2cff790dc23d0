"""v1.2's `services.registry`, native package's version (contract: distributed_registry, section 4).

Importing it configures no logging, opens no file and starts no thread.
"""

from __future__ import annotations

import os
import threading
from typing import Optional

from peercore.base.logs import get_logger
from peercore.registry.service_info import ServiceInfo
from peercore.registry.service_registry import ServiceRegistry

__all__ = ["ServiceInfo", "ServiceRegistry", "get_registry", "logger", "reset_global_registry"]

logger = get_logger("services.registry")

_global_registry: Optional[ServiceRegistry] = None  # noqa: UP045
_making = threading.Lock()


def get_registry() -> ServiceRegistry:
    """The process's registry, made on first use as `ServiceRegistry()`: always the same object."""
    global _global_registry
    with _making:
        if _global_registry is None:
            _global_registry = ServiceRegistry()
        return _global_registry


def _renew_lock() -> None:
    global _making
    _making = threading.Lock()


os.register_at_fork(after_in_child=_renew_lock)  # another thread of the parent may have had it


def reset_global_registry() -> None:
    """Let the next `get_registry` make a new one. What the old one has is saved; whoever holds it can go on with it."""
    global _global_registry
    _global_registry = None


# What others see, pickle above all, is where v1.2 had it; how the parts are laid out is this package's own affair.
for _public in (ServiceInfo, ServiceRegistry):
    _public.__module__ = __name__
del _public
