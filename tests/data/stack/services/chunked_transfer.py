"""Of v1.2's chunk manager, only the private attributes that other modules can name."""

import asyncio


class ChunkManager:
    def __init__(self, timeout_seconds=300):
        self.timeout_seconds = timeout_seconds
        self._lock = asyncio.Lock()
        self._send_buffers = {}
        self._pending_resend = {}
        self._ack_waiters = {}
