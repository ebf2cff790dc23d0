"""A fleet of sensors without a broker: all join with one ticket, and a dashboard subscribes to their topics."""

import asyncio
from contextlib import AsyncExitStack

from peercore import Mesh
from peercore.topics import TopicMessage

LOCAL = "tcp://127.0.0.1:0"  # Without `listen`, a member listens on all interfaces.
ROOMS = {"cellar": 12.5, "kitchen": 21.0, "office": 19.5}


async def main() -> None:
    async with Mesh(None, create=True, name="house", listen=LOCAL) as house, AsyncExitStack() as running:
        ticket = await house.invite("sensor", uses=None)  # Any number of members may join with this ticket.
        sensors = {}
        for room, degrees in ROOMS.items():
            sensors[room] = await running.enter_async_context(Mesh(None, join=ticket, listen=LOCAL))
            # With retain=True, the mesh keeps the last message of a topic for those who subscribe later.
            await sensors[room].topics.publish(f"temperature/{room}", degrees, qos=1, retain=True)

        async with Mesh(None, join=await house.invite("dashboard"), listen=None) as dashboard:
            readings: asyncio.Queue[TopicMessage] = asyncio.Queue()
            await dashboard.topics.subscribe("temperature/+", readings.put_nowait, qos=1)  # "+" matches one level.

            retained = [await readings.get() for _ in ROOMS]
            for reading in sorted(retained, key=lambda reading: reading.topic):
                print(f"last known: {reading.topic} {reading.payload}")

            await sensors["kitchen"].topics.publish("temperature/kitchen", 24.5, qos=1, retain=True)
            reading = await readings.get()
            print(f"new: {reading.topic} {reading.payload}")


if __name__ == "__main__":
    asyncio.run(main())
