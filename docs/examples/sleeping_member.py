"""Mail for a member that sleeps: a hub keeps the messages, so sender and receiver need not be up together."""

import asyncio
import tempfile
from pathlib import Path

from peercore import Mesh
from peercore.mailbox import MailMessage


async def main(state: Path) -> None:
    async with Mesh(state / "hub", create=True, name="hub", hub=True, listen="tcp://127.0.0.1:0") as hub:
        # A member needs its ticket only once. Its folder then holds its key and the addresses of the others.
        async with Mesh(state / "laptop", join=await hub.invite("laptop"), listen=None):
            print("the laptop has joined, and goes to sleep")

        async with Mesh(state / "builder", join=await hub.invite("builder"), listen=None) as builder:
            for number, outcome in enumerate(["passed", "failed", "passed"], 1):
                # This returns when the message is on the hub's disk. Only the laptop can decrypt it.
                await builder.send("laptop", "build", {"number": number, "outcome": outcome})
        print("the builder has stopped, and the hub holds", hub.get_stats()["mail_waiting"], "messages")

        laptop = Mesh(state / "laptop", listen=None)

        @laptop.on("build", retries=3)
        def show(mail: MailMessage) -> None:
            print(f"{mail.sender}: build {mail.payload['number']} {mail.payload['outcome']}")

        print("the laptop wakes up")
        async with laptop:
            await laptop.catch_up()  # This returns when all waiting mail has been handled.
        print("the laptop has read its messages")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as folder:
        asyncio.run(main(Path(folder)))
