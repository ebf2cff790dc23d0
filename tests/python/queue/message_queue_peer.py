"""Who a MessageQueue's tests send to, and how they wait."""

import asyncio
import threading


class Peer:
    """Send functions of every kind; each notes that it was called."""

    def __init__(self):
        self.calls = []

    async def coroutine(self, target_id, message_type, payload):
        self.calls.append((target_id, message_type, payload, threading.current_thread() is threading.main_thread()))
        await asyncio.sleep(0)
        return True

    def plain(self, target_id, message_type, payload):
        self.calls.append((target_id, message_type, payload, threading.current_thread() is threading.main_thread()))
        return True

    async def __call__(self, *arguments):
        return await self.coroutine(*arguments)
