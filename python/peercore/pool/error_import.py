"""The exceptions' module, imported beside the event loop: it brings aiohttp, which takes half a second."""

from __future__ import annotations

import asyncio
import importlib
from types import ModuleType

_imported: ModuleType | None = None


async def import_errors() -> ModuleType:
    """Return `peercore.pool.errors`. The first time it is imported in another thread, and the loop goes on meanwhile.

    Call it only when there is something to raise: most processes never need it."""
    global _imported
    if _imported is None:
        _imported = await asyncio.to_thread(importlib.import_module, "peercore.pool.errors")
    return _imported
