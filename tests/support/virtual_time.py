"""An event loop on which waiting takes no time: its clock jumps to the next timer as soon as nothing else is to do."""

import asyncio
import selectors

EPOCH = 1_800_000_000.0  # seconds at which a virtual clock begins


class _JumpingSelector(selectors.DefaultSelector):
    def __init__(self, loop):
        super().__init__()
        self._loop = loop

    def select(self, timeout=None):
        found = super().select(0)
        if not found and timeout is None:
            raise RuntimeError("nothing is left to wait for: the test would hang")
        if not found and timeout > 0:
            self._loop.elapsed += timeout
        return found


class VirtualLoop(asyncio.SelectorEventLoop):
    """Also gives the wall clock that belongs to it: `now`, epoch seconds."""

    def __init__(self):
        self.elapsed = 0.0
        super().__init__(_JumpingSelector(self))

    def time(self):
        return self.elapsed

    def now(self):
        return EPOCH + self.elapsed


def run(main):
    """Run the coroutine function `main(clock)` in virtual time, where `clock()` gives epoch seconds."""
    loop = VirtualLoop()
    try:
        return loop.run_until_complete(main(loop.now))
    finally:
        loop.run_until_complete(_end_the_others())
        loop.close()


async def _end_the_others():
    tasks = asyncio.all_tasks() - {asyncio.current_task()}
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)
