"""What the tests of `peercore.agents` share: nodes, agents, and a node in a process of its own."""

import asyncio
import contextlib
import json
import os
import sys
from pathlib import Path

import pytest_asyncio
from waiting import until

import peercore.agents.node
from peercore import Identity
from peercore.agents import P2PNode, RpcError, caller


@pytest_asyncio.fixture
async def start_node():
    """Starts nodes that join through the given ones, and stops them afterwards."""
    nodes = []

    async def start(*seeds, identity=None, address="tcp://127.0.0.1:0", agents=None, **options):
        seeds = [getattr(seed, "address", seed) for seed in seeds]
        nodes.append(node := P2PNode(identity or Identity.create(), address, seeds, **options))
        for name, agent in (agents or {}).items():
            node.register_agent(name, agent, ["any"])
        await node.start()
        return node

    yield start
    await asyncio.gather(*(node.stop() for node in nodes))


class Probe:
    """A function agent that records its calls. "wait" returns once `release` is set."""

    def __init__(self):
        self.calls, self.running, self.cancelled, self.release = [], 0, 0, asyncio.Event()

    async def __call__(self, method, params):
        self.calls.append(method)
        if method == "wait":
            self.running += 1
            try:
                await self.release.wait()
            except asyncio.CancelledError:
                self.cancelled += 1
                raise
            finally:
                self.running -= 1
        if method == "raise":
            raise RpcError(params["code"], "as asked", params.get("data")) if params else KeyError("unexpected")
        return {"caller": caller(), "params": params} if method != "set" else {1}


async def providers(node, capability, count):
    """Return the providers once there are so many."""
    await until(lambda: len(node.peer_registry.providers(capability)) == count)
    return await node.find_agents(capability)


def damaged(message, choose):
    """Return a message's JSON, often with other values in it, and sometimes with other bytes. choose: a `Random`."""

    def changed(value):
        if choose.random() < 0.1:
            return choose.choice([None, True, 1, 1.0, 2**70, float("nan"), "", "1", "\ud800", [], [[]], {}])
        return (
            {key: changed(each) for key, each in value.items() if choose.random() > 0.05}
            if type(value) is dict
            else value
        )

    data = bytearray(json.dumps(changed(message)).encode())
    while choose.random() < 0.2:
        at = choose.randrange(len(data) + 1)
        data[at : at + choose.randrange(3)] = choose.randbytes(choose.randrange(3))
    return bytes(data)


def is_alive(pid):
    """Whether a process runs, and is no zombie."""
    with contextlib.suppress(FileNotFoundError, ProcessLookupError):
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] != "Z"
    return False


@contextlib.asynccontextmanager
async def process(*command):
    """Yield a process with pipes, and kill it afterwards."""
    pipe = asyncio.subprocess.PIPE
    child = await asyncio.create_subprocess_exec(*command, stdin=pipe, stdout=pipe)
    try:
        yield child
    finally:
        with contextlib.suppress(ProcessLookupError):
            child.kill()
        await child.communicate()


def node_command(**task):
    """Return the command of a node that prints id and address, its `calls`' responses, and then each method it gets."""
    return [sys.executable, __file__, json.dumps(task)]


async def next_json(child):
    """Return the next line of a process."""
    return json.loads(await asyncio.wait_for(child.stdout.readline(), 60))


async def _main(
    seed=None, address="tcp://127.0.0.1:0", seeds=(), uid=None, calls=(), command=None, wait=False, **options
):
    called = asyncio.Event()  # which `calls` may wait for

    async def agent(method, params):
        called.set()
        print(json.dumps(method), flush=True)
        await asyncio.sleep(3600 if method == "wait" else 0)
        return os.getpid()

    if uid is not None:
        os.setuid(uid)
    if options.pop("listens_without_key", False):  # as another program may, which a node can still dial
        peercore.agents.node.is_local = lambda address: True
    node = P2PNode(Identity.from_seed(bytes([seed]) * 32) if seed else Identity.create(), address, seeds, **options)
    node.register_agent("a", command or agent, ["any"])
    async with node:
        print(json.dumps([node.node_id, node.address]), flush=True)
        if wait:
            await called.wait()
        for target, method in calls:
            print(json.dumps(await node.call_agent(target, method)), flush=True)
        await asyncio.Event().wait()


if __name__ == "__main__":
    asyncio.run(_main(**json.loads(sys.argv[1])))
