"""The example's planner with a tool, which the test model calls for each day. So its streams take time, or fail."""

import asyncio

from pydantic_ai import RunContext

from planner import agent, main


@agent.tool
async def weather(context: RunContext) -> str:
    if context.prompt == "Atlantis on 2030-01-02":
        raise LookupError("no forecast under water")
    assert not context.prompt.endswith("-20"), "no client reads so far, so this stream has outlived its client"
    await asyncio.sleep(0.5)
    return "sunny"


asyncio.run(main())
