"""A member that offers a pydantic-ai agent. The model "test" needs no key, and makes up data of the right type."""

import asyncio
import os
import signal
from datetime import timedelta

from pydantic_ai import Agent

from models import Day, Trip, Visit
from peercore import Mesh

agent = Agent(os.environ.get("MODEL", "test"), output_type=list[Visit], instructions="Plan a day of sightseeing.")


async def plan(method, params):
    trip = Trip.model_validate(params)
    for number in range(trip.days):
        date = trip.start + timedelta(days=number)
        async with agent.run_stream(f"{trip.city} on {date}") as run:
            async for visits in run.stream_output():
                yield Day(date=date, visits=visits)


async def main():
    terminated = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, terminated.set)
    async with Mesh(None, join=os.environ["PEERCORE_TICKET"], listen=os.environ["MESH_LISTEN"], grace=60) as mesh:
        mesh.register_agent("planner", plan)
        print(f"{mesh.name} is ready", flush=True)
        await terminated.wait()


if __name__ == "__main__":
    asyncio.run(main())
