"""What the last release offered is still there, and what any release stored still opens."""

import asyncio
import json
import pkgutil
import shutil
from datetime import datetime
from pathlib import Path

import pytest

from peercore import Identity, Node
from peercore.groups import Groups
from peercore.mailbox import Mailbox, MailboxClient
from peercore.services.multi_hop_router import MultiHopRouter
from peercore.services.persistent_offline_queue import PersistentOfflineQueue
from peercore.services.registry import ServiceRegistry
from tests.python.release import surface

DATA = Path(__file__).parents[2] / "data"
POSITIONAL = ("POSITIONAL_ONLY", "POSITIONAL_OR_KEYWORD")
PURGE = "peercore.services.persistent_offline_queue:PersistentOfflineQueue.purge"
# The breaks since the last release. Each has an upgrade step in the changelog.
INTENDED_BREAKS = {
    "peercore.mailbox:Mailbox: the default of ttl was 259200.0, is None",
    *(
        f"{PURGE}: the default of {name} was None, is ..."
        for name in ("status", "recipient_id", "older_than", "message_ids")
    ),
}


def breaks(released, present):
    """Yield each way in which a call that fitted the released description does not fit the present one."""
    for key in released.keys() - {"parameters"}:
        if present.get(key) != released[key]:
            yield f"{key} was {released[key]!r}, is {present.get(key)!r}"
    if "parameters" not in released:
        return
    old, new = released["parameters"], present.get("parameters", [])
    by_name = {name: (kind, default) for name, kind, default in new}
    for position, (name, kind, default) in enumerate(old):
        if kind.startswith("VAR_"):
            if kind not in [each[1] for each in new]:
                yield f"*{name} is gone"
        elif name not in by_name:
            yield f"{name} is gone"
        elif kind in POSITIONAL and (new[position:] or [[None]])[0][:2] not in ([name, kind], [name, POSITIONAL[1]]):
            yield f"{name} has moved"
        elif default not in ("required", by_name[name][1]):
            yield f"the default of {name} was {default}, is {by_name[name][1]}"
    for name, kind, default in new:
        if default == "required" and not kind.startswith("VAR_") and name not in [each[0] for each in old]:
            yield f"{name} is new and required"


@pytest.mark.parametrize(
    ("changed", "found"),
    [
        (lambda a, b=1, c=2: None, []),
        (lambda a: None, ["b is gone"]),
        (lambda a, *, b=1: None, ["b has moved"]),
        (lambda a, b=2: None, ["the default of b was 1, is 2"]),
        (lambda a, b=1, *, c: None, ["c is new and required"]),
    ],
)
def test_the_comparison_tells_a_break_from_an_addition(changed, found):
    assert list(breaks(surface.describe(lambda a, b=1: None), surface.describe(changed))) == found


def test_a_release_records_only_what_the_api_reference_lists():
    names = surface.public_names()
    assert {"peercore:Mesh.send", "peercore.cbor:encode", "peercore.mesh.member_list:Member"} <= names.keys()
    assert [name for name in names if "JobStore" in name or ":MemberList" in name] == []


def test_the_commands_include_actions_and_subcommands_behind_an_argument():
    commands = surface.commands()
    assert ("mesh", "jobs", "repeat") in commands
    assert "--follow" in commands["mesh", "space", "log"]
    assert [words for words in commands if words[:2] == ("mesh", "space") and len(words) > 3] == []


def broken_names(lines):
    for name, released in lines:
        if name != "$":
            present = surface.describe(pkgutil.resolve_name(name))
            yield from (f"{name}: {what}" for what in breaks(released, present))


def broken_commands(lines):
    present = surface.commands()
    for words, flags in (released for name, released in lines if name == "$"):
        command = " ".join(["peercore", *words])
        if tuple(words) in present:
            yield from (f"{command}: {flag} is gone" for flag in flags if flag not in present[tuple(words)])
        else:
            yield f"{command} is gone"


def test_the_names_and_commands_of_the_last_release_take_the_calls_that_they_took():
    [recorded] = DATA.glob("release_*/surface.lines")
    split = (line.split(" ", 1) for line in recorded.read_text("utf-8").splitlines())
    lines = [(name, json.loads(described)) for name, described in split]
    assert {*broken_names(lines), *broken_commands(lines)} == INTENDED_BREAKS


@pytest.fixture
def files(tmp_path):
    shutil.copytree(DATA / "release_0_5_9", tmp_path / "release")
    return Path(shutil.copytree(DATA / "release_0_6_0", tmp_path / "release", dirs_exist_ok=True))


def test_its_key_file_opens(files):
    (files / "identity.pem").chmod(0o600)
    assert Identity.load(files / "identity.pem").export_seed() == bytes(range(32))


def test_its_registry_file_opens(files):
    agents = ServiceRegistry(str(files)).list_all()
    assert [(each.entity_id, each.entity_name, each.endpoint, each.capabilities) for each in agents] == [
        ("alice", "Alice", "http://127.0.0.1:8001", ["sum", "chat"]),
        ("bjørn", "Bjørn 漢", "tcp://127.0.0.1:7400", []),
    ]


async def test_its_queue_file_opens(files):
    async with PersistentOfflineQueue(str(files / "queue.db")) as queue:
        stats, waiting = await queue.get_stats(), await queue.mark_peer_online("bob")
    assert (stats.pending, stats.delivered, stats.failed) == (2, 1, 1)
    assert {each.message_id: each.payload for each in waiting} == {
        "urgent": {"n": 2},
        "waiting": {"n": 1, "text": "grün"},
    }


async def test_its_multi_hop_file_opens(files):
    sent = asyncio.Queue()

    class Router(MultiHopRouter):
        async def _send_to_peer(self, peer_id, message):
            sent.put_nowait(message)
            return True

    written = datetime.fromisoformat("2026-12-27T05:18:00+00:00").timestamp()
    router = Router("me", str(files / "multi_hop.json"), clock=lambda: written)
    router.add_route("far", "hop", 2, ["hop", "far"])
    await router.start()
    messages = [await asyncio.wait_for(sent.get(), 10) for _ in range(2)]
    await router.stop()
    assert [each["payload"] for each in messages] == [{"type": "note", "n": n} for n in range(2)]


def node_of(seed, *listen):
    return Node(Identity.from_seed(bytes([seed]) * 32), *listen)


async def test_its_groups_open_with_their_members_and_undelivered_messages(files):
    inbox = asyncio.Queue()
    async with node_of(1) as ann, node_of(2) as ben:
        ann.add_peer(ben.peer_id, ben.addresses[0])
        async with (
            Groups(ann, directory=files / "groups_ann") as anns,
            Groups(ben, directory=files / "groups_ben") as bens,
        ):
            bens.on_message(lambda message: inbox.put_nowait(message.payload))
            (team,) = anns.all()
            assert team.members == bens.all()[0].members == {ann.peer_id: "owner", ben.peer_id: "admin"}
            await team.send("new")
            arrived = [await asyncio.wait_for(inbox.get(), 20) for _ in range(4)]
    assert arrived == [{"missed": 0}, {"missed": 1}, {"missed": 2}, "new"]


async def test_its_groups_deliver_messages_and_copies_whose_epochs_have_fingerprints(tmp_path):
    files = shutil.copytree(DATA / "release_0_10_0", tmp_path / "release")
    inbox = asyncio.Queue()
    async with node_of(2) as ben, node_of(3) as cyd:
        ben.add_peer(cyd.peer_id, cyd.addresses[0])
        async with Groups(ben, directory=files / "groups_ben"), Groups(cyd, directory=files / "groups_cyd") as cyds:
            cyds.on_message(lambda message: inbox.put_nowait(message.payload))
            arrived = {await asyncio.wait_for(inbox.get(), 60) for _ in range(2)}
    assert arrived == {"from Ann", "from Ben"}


async def test_its_mailbox_delivers_what_it_holds_to_its_client(files):
    inbox = asyncio.Queue()
    async with node_of(4) as post, node_of(1, None) as ann, node_of(2, None) as ben:
        ben.on("note", lambda message: inbox.put_nowait(message.payload))
        for node in (ann, ben):
            node.add_peer(post.peer_id, post.addresses[0])
        async with (
            PersistentOfflineQueue(str(files / "mailbox.db")) as queue,
            Mailbox(post, queue, allow=[ann.peer_id, ben.peer_id]),
            MailboxClient(ann, post.peer_id) as client,
        ):
            await client.send(ben.peer_id, "note", "new")  # Ben's registration is in the file too
            async with MailboxClient(ben, post.peer_id, directory=files / "mailbox_ben"):
                arrived = [await asyncio.wait_for(inbox.get(), 20) for _ in range(4)]
    assert arrived == [{"waiting": 0}, {"waiting": 1}, {"waiting": 2}, "new"]
