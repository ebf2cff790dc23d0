"""The benchmark of groups: the sender's CPU, with the other members in a second network namespace.

``python -m benchmarks.groups.parts`` is the sender, or with `members` all others.
"""

from __future__ import annotations

import asyncio
import json
import os
import subprocess
import sys
import tempfile
import time
from contextlib import AsyncExitStack, closing
from functools import partial

from benchmarks.namespaces import FAR, NEAR, Host, NoNamespaces, pair
from peercore import Identity, Node
from peercore.bench.child_environment import without_leak_check
from peercore.bench.harness import PEERCORE, Bench, Parts, installed
from peercore.bench.report import Row, compared
from peercore.bench.rounds import ResultsDiffer, Samples, Side, interleave
from peercore.groups import Group, Groups

MEMBERS, MESSAGES, BYTES = 50, 100, 1024
OPPONENT = "cryptography"
ON_DISK = "peercore with a directory"
_SETTLE_S = 7.0  # the new members choose their neighbours, which is no cost of the messages
_NAME = f"sender's CPU, {MESSAGES} messages of 1 KB to a group of {MEMBERS}, with receipts"
_NOTE = "the other side only encrypts and signs for each member; it sends nothing"


def fan_out_rows(bench: Bench) -> list[Row]:
    """Measure beside AES-GCM and an Ed25519 signature for each member."""
    try:
        with pair() as (near, far):
            command = near.command(sys.executable, "-m", __name__, far.namespace, str(bench.scale.wall_rounds))
            done = subprocess.run(command, stdout=subprocess.PIPE, env=without_leak_check(), check=True)
    except NoNamespaces as error:
        return [Row(_NAME, "ms", OPPONENT, absent="not measured", note=f"no network namespaces: {error}")]
    samples = json.loads(done.stdout)
    return [
        compared(_NAME, OPPONENT, samples, unit="ms", note=_NOTE),
        compared(f"{_NAME}, each on disk before the next", OPPONENT, samples, ON_DISK, "ms", _NOTE),
    ]


async def _send(team: Group, payloads: list[bytes]) -> float:
    start = time.process_time()
    receipts = [await team.send(payload) for payload in payloads]
    results = [await receipt.wait(60) for receipt in receipts]
    spent = time.process_time() - start
    if any(list(each.values()) != ["delivered"] * (MEMBERS - 1) for each in results):
        raise ResultsDiffer("a message has not reached every member")
    return spent * 1000


def _for_each_member(payloads: list[bytes]) -> float:
    from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
    from cryptography.hazmat.primitives.ciphers.aead import AESGCM

    key, ciphers = Ed25519PrivateKey.generate(), [AESGCM(os.urandom(32)) for _ in range(MEMBERS - 1)]
    start = time.process_time()
    for payload in payloads:
        for cipher in ciphers:
            key.sign(cipher.encrypt(os.urandom(12), payload, None))
    return (time.process_time() - start) * 1000


async def _open_group(stack: AsyncExitStack, peers: dict[str, str], directory: str | None) -> Group:
    node = await stack.enter_async_context(Node(Identity.create(), f"tcp://{NEAR}:0"))
    groups = await stack.enter_async_context(Groups(node, directory))
    for peer_id, address in peers.items():
        node.add_peer(peer_id, address)
    return await groups.create("team", peers)


def _samples(far: Host, rounds: int) -> Samples:
    payloads, stack = [os.urandom(BYTES) for _ in range(MESSAGES)], AsyncExitStack()
    command = far.command(sys.executable, "-m", __spec__.name, "members")
    with (
        subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as members,
        tempfile.TemporaryDirectory(dir=os.curdir) as folder,  # the system's may be in memory
        closing(asyncio.new_event_loop()) as loop,
    ):
        assert members.stdout is not None
        peers, run = json.loads(members.stdout.readline()), loop.run_until_complete
        sides = [Side(OPPONENT, partial(_for_each_member, payloads))] if installed(OPPONENT) else []
        try:
            for name, directory in ((PEERCORE, None), (ON_DISK, folder)):
                team = run(_open_group(stack, peers, directory))
                sides.append(Side(name, partial(lambda team: run(_send(team, payloads)), team)))
            run(asyncio.sleep(_SETTLE_S))
            return interleave(sides, rounds)
        finally:
            run(stack.aclose())


async def _be_members() -> None:
    async with AsyncExitStack() as stack:
        nodes = [Node(Identity.create(), f"tcp://{FAR}:0") for _ in range(MEMBERS - 1)]
        for node in nodes:
            await stack.enter_async_context(node)
            (await stack.enter_async_context(Groups(node, None))).on_message(lambda _: None)
        print(json.dumps({node.peer_id: node.addresses[0] for node in nodes}), flush=True)
        await asyncio.to_thread(sys.stdin.read)


BENCH = Bench
PARTS: Parts = {"fan_out": fan_out_rows}

if __name__ == "__main__":
    if sys.argv[1] == "members":
        asyncio.run(_be_members())
    else:
        print(json.dumps(_samples(Host(sys.argv[1]), int(sys.argv[2]))))
