"""``python -m benchmarks.mesh.mail_end mesh FOLDER [TICKET]`` or ``… jetstream URL``: a sender, a receiver or a hub.

It responds to each line of JSON, which names a method and its arguments, with the result.
"""

from __future__ import annotations

import asyncio
import json
import sys
from typing import Any

from peercore.base.waiting import poll_until

_TEXT = "x" * 190


class End:
    """Sends numbered messages of about 200 bytes, and checks that they come in order."""

    def __init__(self) -> None:
        self._sent = self._handled = self._awaited = 0
        self._done = asyncio.Event()

    async def send_one(self, text: str) -> None:
        """Return when a message is safe."""
        raise NotImplementedError

    async def send(self, count: int, at_once: int) -> None:
        """Send so many, with `at_once` of them in flight."""

        async def repeat() -> None:
            while self._sent < end:
                self._sent += 1
                await self.send_one(f"{self._sent:010}{_TEXT}")

        end = self._sent + count
        await asyncio.gather(*(repeat() for _ in range(at_once)))

    def handle(self, text: str) -> None:
        """Count a message that is the next one. Any other makes `expect` wait for ever."""
        self._handled += int(text[:10]) == self._handled + 1
        if self._handled == self._awaited:
            self._done.set()

    async def expect(self, count: int) -> None:
        """Wait until so many more are handled."""
        self._awaited += count
        self._done.clear()
        if self._handled < self._awaited:
            await asyncio.wait_for(self._done.wait(), 300)


class MeshEnd(End):
    """The founder is a hub only if its folder is called so."""

    def __init__(self, folder: str, ticket: str | None = None) -> None:
        from peercore import Mesh

        super().__init__()
        options: dict[str, Any] = {"listen": "tcp://127.0.0.1:0", "shared_memory": False, "hub": folder.endswith("hub")}
        mesh = Mesh(folder, create=not ticket, join=ticket, name=folder.rpartition("/")[2], **options)
        mesh.on("note", lambda message: self.handle(message.payload))
        self._mesh, self.start, self.stop, self.invite = mesh, mesh.start, mesh.stop, mesh.invite

    async def send_one(self, text: str) -> None:
        """As `Mesh.send`."""
        await self._mesh.send("receiver", "note", text)

    async def empty(self) -> None:
        """Wait until this member holds no more mail."""
        await poll_until(lambda: not self._mesh.get_stats()["mail_waiting"], interval=0.1)


class JetStreamEnd(End):
    """A stream in files, with a durable consumer that acknowledges each message."""

    def __init__(self, url: str) -> None:
        super().__init__()
        self._url = url

    async def start(self) -> None:
        """Connect, and make the stream."""
        import nats

        self._client = await nats.connect(self._url)
        self._stream, self.stop = self._client.jetstream(), self._client.close
        await self._stream.add_stream(name="notes", subjects=["note"])

    async def subscribe(self) -> None:
        """Become the receiver."""

        async def handle(message: Any) -> None:
            self.handle(message.data.decode())
            await message.ack()

        await self._stream.subscribe("note", durable="receiver", cb=handle, manual_ack=True)

    async def send_one(self, text: str) -> None:
        """Publish, and wait for the server's acknowledgement."""
        await self._stream.publish("note", text.encode())


async def _main(kind: str, *arguments: str) -> None:
    end: Any = {"mesh": MeshEnd, "jetstream": JetStreamEnd}[kind](*arguments)
    await end.start()
    while line := await asyncio.to_thread(sys.stdin.readline):
        method, *values = json.loads(line)
        print(json.dumps(await getattr(end, method)(*values)), flush=True)
    await end.stop()


if __name__ == "__main__":
    asyncio.run(_main(*sys.argv[1:]))
