"""What the tests of the delivery worker share."""

import asyncio

TIMEOUT_S = 30  # a safety net; every wait ends on a condition


def assert_nothing_left(queue):
    """No lease, no watcher, no task but the current one."""
    assert queue.leases() == []
    assert queue.watchers == 0
    assert [task for task in asyncio.all_tasks() if task is not asyncio.current_task()] == []


class Gate:
    """A send that waits inside until the gate is open."""

    def __init__(self):
        self.inside = []
        self.most = 0
        self.cancelled = []
        self._open = asyncio.Event()

    def open(self):
        self._open.set()

    async def send(self, message):
        self.inside.append(message.message_id)
        self.most = max(self.most, len(self.inside))
        try:
            await self._open.wait()
        except asyncio.CancelledError:
            self.cancelled.append(message.message_id)
            raise
        finally:
            self.inside.remove(message.message_id)
        return True
