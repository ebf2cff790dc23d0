"""The chat example's task, with faults that a test controls.

The model stalls after three words while a file named `stall` exists. In a conversation whose id is a small number, each
turn's first attempt loses the checkpointer after as many writes as the id's last digit says. A message in capitals is
then never answered, as if its turn had been stopped there.
"""

import asyncio
import itertools
from contextlib import suppress
from contextvars import ContextVar
from uuid import UUID

import agent
import anyio
from fake_model import FakeModel
from langgraph.checkpoint.postgres.aio import AsyncPostgresSaver

writes_left = ContextVar("writes_left")


class StallingModel(FakeModel):
    async def _astream(self, *arguments, **options):
        words = 0
        async for chunk in super()._astream(*arguments, **options):
            yield chunk
            words += 1
            while words == 3 and await anyio.Path("stall").exists():
                await asyncio.sleep(0.02)


def failing(write):
    async def write_or_fail(*arguments, **options):
        if next(writes_left.get()) <= 0:
            raise OSError("injected failure")
        return await write(*arguments, **options)

    return write_or_fail


class Turn(agent.Turn):
    async def process(self):
        number = UUID(self.conversation).int
        writes_left.set(itertools.count(number % 10, -1) if number < 100 and self.attempt == 1 else itertools.repeat(1))
        print(f"Attempt {self.attempt} in {self.conversation}", flush=True)
        if self.text.isupper():
            with suppress(OSError):
                await super().process()
            await self.emit("stuck")
            await asyncio.Event().wait()
        answer = await super().process()
        assert await super().process() == answer  # as after a crash that loses only the result
        return answer


agent.model = StallingModel(seconds_per_word=0.002)
AsyncPostgresSaver.aput = failing(AsyncPostgresSaver.aput)
AsyncPostgresSaver.aput_writes = failing(AsyncPostgresSaver.aput_writes)
