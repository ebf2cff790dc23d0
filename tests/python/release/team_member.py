"""A mesh member of either release, as a program. It evaluates each line of its input, and stops when the input ends."""

import ast
import asyncio
import inspect
import itertools
import json
import logging
import sys
from contextlib import suppress
from pathlib import Path

import peercore
from peercore.agents import RpcError
from peercore.mesh.member_list import MemberList
from peercore.tasks import Task

PACE_S = 0.2


class Double(Task):
    number: int

    async def process(self):
        return 2 * self.number


class Load:
    """Uses every protocol, and writes what was acknowledged and what has arrived to a journal that outlasts the run."""

    def __init__(self, mesh, journal):
        self.mesh, self.journal, self.loops, self.is_ending = mesh, journal, [], False
        mesh.register_agent("echo", lambda method, params: params)
        mesh.on("number", lambda message: self.note("got", "mail", message.sender, message.payload))
        mesh.groups.on_message(lambda message: self.note("got", "group", *message.payload))
        mesh.tasks.serve(Double)

    def note(self, *entry):
        print(json.dumps(entry), file=self.journal, flush=True)

    async def begin(self, run):
        """Start the work. Each `run` on a folder has higher numbers than the last, so that one order covers all."""
        self.first = 1_000_000 * run
        self.space = await self.mesh.space("plan")
        await self.mesh.topics.subscribe("numbers", lambda message: self.note("got", "topic", *message.payload))
        others = [name for name in self.mesh.members if name != self.mesh.name]
        acts = [(act, name) for act in (self.call, self.mail) for name in others]
        acts += [(act, None) for act in (self.topic, self.group, self.event, self.task)]
        self.loops = [asyncio.create_task(self.repeat(*each)) for each in acts]

    async def end(self):
        self.is_ending = True
        await asyncio.gather(*self.loops)

    async def repeat(self, act, receiver):
        for number in itertools.count(self.first):
            if self.is_ending:
                return
            with suppress(RpcError):  # a call to a member that is down
                await act(receiver, number)
                self.note("sent", act.__name__, receiver, number)
            await asyncio.sleep(PACE_S)

    async def call(self, receiver, number):
        assert await self.mesh.call(f"{receiver}:echo", "echo", [number]) == [number]

    async def mail(self, receiver, number):
        await self.mesh.send(receiver, "number", number)

    async def topic(self, _, number):
        await self.mesh.topics.publish("numbers", [self.mesh.name, number], qos=1)

    async def group(self, _, number):
        await self.mesh.groups.all()[0].send([self.mesh.name, number])

    async def event(self, _, number):
        self.space.counter(self.mesh.name).add()
        await self.space.append("number", number)

    async def task(self, _, number):
        """Only the others may run it, so that it crosses between the releases."""
        others = [name for name in self.mesh.members if name != self.mesh.name]
        await self.mesh.tasks.submit(Double(number), id=str(number), where=others)

    async def results(self, numbers):
        return [await (await self.mesh.tasks.get(str(number))).result() for number in numbers]


def log_invalid_data():
    """A score recovers with time, and a lost call lowers it too. So the score itself would not tell."""
    lower_score = MemberList.lower_score

    def logged(members, peer_id):
        caller = Path(inspect.currentframe().f_back.f_code.co_filename)
        if caller.parent.name != "agents" or caller.name == "directory.py":
            logging.warning("%s has found invalid data from %s", caller, peer_id, exc_info=True)
        lower_score(members, peer_id)

    MemberList.lower_score = logged


async def main(journal, options):
    mesh = peercore.Mesh(listen="tcp://127.0.0.1:0", **options)
    load, names = Load(mesh, journal), set()
    mesh.on_member(lambda member: names.add((member.peer_id, member.name)))
    scope = {"mesh": mesh, "load": load, "names": names, "Double": Double, "peercore": peercore}
    async with mesh:
        while line := await asyncio.to_thread(sys.stdin.readline):
            value = eval(compile(line, "<input>", "eval", ast.PyCF_ALLOW_TOP_LEVEL_AWAIT), scope)
            print(json.dumps(await value if inspect.iscoroutine(value) else value, default=repr), flush=True)
        await load.end()


if __name__ == "__main__":
    log_invalid_data()
    with open(sys.argv[1], "a") as file:
        asyncio.run(main(file, json.loads(sys.argv[2])))
