"""Imports the pool's exceptions without blocking the event loop.

`peercore.pool.errors` imports aiohttp, which takes half a second. Most processes never need it, so the pool imports it
only when it has an error to raise or needs aiohttp itself. Await `import_errors` before you use a name that is imported
lazily from that module.
"""

from __future__ import annotations

import asyncio
import importlib
from types import ModuleType

_imported: ModuleType | None = None


async def import_errors() -> ModuleType:
    """Return the module `peercore.pool.errors`. The first call imports it in a thread."""
    global _imported
    if _imported is None:
        _imported = await asyncio.to_thread(importlib.import_module, "peercore.pool.errors")
    return _imported
