"""``topic pub``, ``topic sub`` and ``mailbox serve``, as processes."""

import asyncio
import contextlib
import json
import subprocess
import sys

import pytest
from node_pairs import identity
from waiting import until

from peercore import Node
from peercore.mailbox import MailboxClient

pytestmark = pytest.mark.integration

PROGRAM = [sys.executable, "-m", "peercore"]


def run(*words):
    return subprocess.run([*PROGRAM, *words], capture_output=True, text=True, timeout=60)


@contextlib.contextmanager
def serving(*words):
    with subprocess.Popen([*PROGRAM, *words], stdout=subprocess.PIPE, text=True) as process:
        try:
            yield process, json.loads(process.stdout.readline())
        finally:
            process.kill()


def test_sub_prints_what_pub_publishes_and_retains():
    with serving("topic", "sub", "a/#") as (first, about):
        join = ["--join", about["addresses"][0]]
        done = run("topic", "pub", "a/b", '{"n": 1}', "--retain", "--join", "unix:///nonexistent", *join)
        assert (done.returncode, "cannot join through unix:///nonexistent" in done.stderr) == (0, True)
        live = json.loads(first.stdout.readline())
        late = run("topic", "sub", "+/b", "--count", "1", *join)
        assert live == {"topic": "a/b", "payload": {"n": 1}, "sender": live["sender"], "retained": False}
        assert json.loads(late.stdout.splitlines()[1]) == live | {"retained": True}
        first.terminate()
        assert first.wait() == 0


@pytest.mark.slow
def test_pub_fails_where_no_node_has_topics():
    with serving("node") as (_, about):
        done = run("topic", "pub", "t", "1", "--join", about["addresses"][0])
    assert (done.returncode, "no node with topics" in done.stderr) == (1, True)


async def test_what_a_mailbox_has_accepted_survives_kill_9(tmp_path):
    alice, bob, got = Node(identity(2), None), Node(identity(3), None), []
    words = ["mailbox", "serve", str(tmp_path / "mail.db"), "--identity", str(tmp_path / "key.pem")]
    words += ["--allow", alice.peer_id, "--allow", bob.peer_id]
    bob.on("note", got.append)
    with serving(*words) as (_, about):
        for node in (bob, alice):
            node.add_peer(about["peer_id"], about["addresses"][0])
            async with node, MailboxClient(node, about["peer_id"]) as client:
                if node is alice:
                    await asyncio.gather(*(client.send(bob.peer_id, "note", number) for number in range(5)))
    with serving(*words) as (_, about):
        bob.add_peer(about["peer_id"], about["addresses"][0])
        async with bob, MailboxClient(bob, about["peer_id"]):
            await until(lambda: [each.payload for each in got] == list(range(5)))
