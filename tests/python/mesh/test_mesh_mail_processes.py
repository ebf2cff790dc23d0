"""Mail while real processes are killed and frozen."""

import asyncio
import itertools
import signal
import sys

import pytest
from waiting import until

from peercore.mesh.mail.crashes import Crashes

pytestmark = pytest.mark.slow

PROGRAM = """
import asyncio, itertools, os, signal, sys
from peercore import Mesh

def note(number):
    os.write(1, b"%d\\n" % number)  # A kill can come between the two writes of an unbuffered print.

async def leave():
    sys.exit(3)

async def wait_for_signal(message):
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, sys.exit, 4)
    signal.raise_signal(signal.SIGTERM)
    await asyncio.Event().wait()

async def main(folder, ticket, role):
    mesh = Mesh(folder, join=ticket, listen="tcp://127.0.0.1:0", hub=role == "hub")
    mesh.on("note", lambda message: note(message.payload))
    mesh.on("exit", lambda message: sys.exit(3))
    mesh.on("exit in a task", lambda message: asyncio.gather(leave()))
    mesh.on("signal", wait_for_signal)
    async with mesh:
        for number in itertools.count() if role == "sender" else ():
            await mesh.send("server", "note", number)
            note(number)
        await asyncio.Event().wait()

asyncio.run(main(*sys.argv[1:]))
"""


class Child:
    """A member in a process of its own, which prints what it has handled or sent."""

    def __init__(self, server, root):
        self.server, self.root, self.process = server, root, None

    async def spawn(self, role):
        arguments = self.root / "child", await self.server.invite("child"), role
        with (self.root / "output").open("a") as output:
            self.process = await asyncio.create_subprocess_exec(
                sys.executable, "-c", PROGRAM, *arguments, stdout=output
            )

    async def start(self, role):
        await self.spawn(role)
        await until(lambda: "child" in self.server.members and self.server.members["child"].is_living)

    async def kill(self):
        if self.process and self.process.returncode is None:
            self.process.kill()
            await self.process.wait()

    def numbers(self):
        return [int(line) for line in (self.root / "output").read_text().split()]


@pytest.fixture
async def child(meshes, tmp_path):
    made = Child(await meshes.found(), tmp_path)
    yield made
    await made.kill()


async def test_a_receiver_that_freezes_and_is_killed_repeats_at_most_one_message(child):
    await child.start("receiver")
    sends = asyncio.gather(*(child.server.send("child", "note", number) for number in range(100)))
    await until(lambda: len(child.numbers()) >= 10)
    child.process.send_signal(signal.SIGSTOP)
    await asyncio.wait_for(sends, 30)
    await child.kill()
    await child.start("receiver")
    await until(lambda: 99 in child.numbers())
    assert [number for number, _ in itertools.groupby(child.numbers())] == list(range(100))
    assert len(child.numbers()) <= 101


async def test_an_exit_at_a_signal_is_no_crash_of_the_running_handler(child):
    await child.start("receiver")
    await child.server.send("child", "signal")
    assert await asyncio.wait_for(child.process.wait(), 60) == 4
    (crashes := Crashes(child.root / "child/mail")).open(lambda key: False)
    assert not crashes.counts


@pytest.mark.sampled(1)
@pytest.mark.parametrize("kind", ["exit", "exit in a task"])
async def test_a_message_whose_handler_exits_is_skipped_after_five_runs(child, kind):
    await child.start("receiver")
    await asyncio.gather(child.server.send("child", kind), child.server.send("child", "note", 1))
    for _ in range(5):
        assert await asyncio.wait_for(child.process.wait(), 60) == 3
        await child.spawn("receiver")
    await until(lambda: child.numbers() == [1])


async def test_a_killed_sender_loses_nothing_that_was_acknowledged(child):
    await child.start("sender")
    await until(lambda: len(child.numbers()) >= 20)
    await child.kill()
    got = []
    child.server.on("note", lambda message: got.append(message.payload))
    await child.start("receiver")
    await until(lambda: len(got) >= len(child.numbers()))
    assert got == list(range(len(got)))


async def test_a_killed_hub_loses_nothing_that_was_acknowledged(meshes, child):
    await child.start("hub")
    guest, got = await meshes.start(None, join=await child.server.invite()), []
    await until(guest.hubs.nearest)
    await asyncio.gather(*(guest.send("server", "note", number) for number in range(20)))
    await child.kill()
    await guest.stop()
    child.server.on("note", lambda message: got.append(message.payload))
    await child.start("hub")
    await until(lambda: got == list(range(20)))
