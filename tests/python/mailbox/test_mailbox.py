"""A mailbox and its clients, on real nodes."""

import asyncio
import base64
import contextlib
import shutil
import time
from pathlib import Path

import pytest
from node_pairs import identity
from waiting import until

from benchmarks import servers
from peercore import Node, cbor
from peercore.mailbox import Mailbox, MailboxClient, MailboxError, MailboxFull, NotAllowed, UnknownRecipient
from peercore.mailbox import client as client_module
from peercore.mailbox import server as server_module
from peercore.mailbox.envelope import REQUEST_TYPE, Letter, seal_letter
from peercore.node.errors import MessageTooLarge
from peercore.queue.offline_queue import PersistentOfflineQueue
from peercore.sealing import seal

MAILBOX, ALICE, BOB, CAROL, STRANGER = map(identity, range(1, 6))
SAMPLES = Path(__file__).parents[2] / "data/mailbox"
GUARD = next(SAMPLES.glob("*.cbor"))


class Post:
    """A mailbox's place, which stays the same over restarts."""

    def __init__(self, folder):
        self.address, self.location, self.got = f"unix://{folder}/mailbox.socket", str(folder / "mail.db"), []

    @contextlib.asynccontextmanager
    async def mailbox(self, **options):
        self.queue = PersistentOfflineQueue(self.location)
        allow = [each.peer_id for each in (ALICE, BOB, CAROL)]
        async with Node(MAILBOX, self.address) as node, Mailbox(node, self.queue, allow=allow, **options) as mailbox:
            yield mailbox
        await self.queue.close()

    @contextlib.asynccontextmanager
    async def client(self, who, handler=None, **options):
        async with Node(who, None) as node:
            node.add_peer(MAILBOX.peer_id, self.address)
            node.on("note", handler or self.got.append)
            async with MailboxClient(node, MAILBOX.peer_id, **options) as client:
                yield client

    async def register(self, who):
        async with self.client(who):
            pass

    async def until_empty(self):
        while await self.queue.records(recipient_id=BOB.peer_id):
            await asyncio.sleep(0.01)

    @property
    def payloads(self):
        return [each.payload for each in self.got]


@pytest.fixture
def post(tmp_path_factory):
    return Post(tmp_path_factory.mktemp("m"))


@pytest.fixture(params=["file", "postgresql"])
def any_post(request, post):
    with contextlib.ExitStack() as stack:
        if request.param == "postgresql":
            post.location = stack.enter_context(servers.postgres()).url
        yield post


async def test_messages_wait_sealed_over_a_restart_arrive_in_order_and_are_deleted(any_post):
    post = any_post
    payloads = ["secret", bytes(5 << 20), *range(30), {1: b"\0"}]
    async with post.mailbox():
        await post.register(BOB)
    async with post.mailbox(), post.client(ALICE) as alice:
        await asyncio.gather(*(alice.send(BOB.peer_id, "note", each) for each in payloads))
        first = await anext(aiter(post.queue.iter_pending(BOB.peer_id)))
        assert not any(word in base64.b64decode(first.payload["sealed"]) for word in (b"secret", b"note"))
    async with post.mailbox(), post.client(BOB):
        await post.until_empty()
        assert (await post.queue.get_stats()).by_recipient == {}
    assert post.payloads == payloads
    assert {(each.sender, each.type, each.verified) for each in post.got} == {(ALICE.peer_id, "note", True)}


async def test_clients_go_on_after_the_mailbox_has_restarted(post):
    async with contextlib.AsyncExitStack() as clients:
        async with post.mailbox():
            alice, _ = [await clients.enter_async_context(post.client(each)) for each in (ALICE, BOB)]
        async with post.mailbox():
            await alice.send(BOB.peer_id, "note", 1)
            await until(lambda: post.payloads == [1])


async def test_a_message_whose_handler_was_cut_off_comes_again_and_holds_up_no_other_recipient(post):
    begun = asyncio.Event()

    async def never_ends(_):
        begun.set()
        await asyncio.Event().wait()

    async with post.mailbox(), post.client(ALICE) as alice:
        async with post.client(BOB, never_ends) as bob:
            await alice.send(BOB.peer_id, "note", "for bob")
            await begun.wait()
            await alice.send(ALICE.peer_id, "note", "for alice")
            await until(lambda: post.got)
            await bob.node.stop(timeout=0)
        async with post.client(BOB):
            await until(lambda: post.payloads == ["for alice", "for bob"])


async def test_a_message_whose_handler_keeps_failing_becomes_a_dead_letter_that_can_be_replayed(post, monkeypatch):
    monkeypatch.setattr(client_module, "_RETRY_DELAYS_S", (0, 0))

    def handler(message):
        post.got.append(message)
        return 1 / (len(post.got) > 3)

    async with post.mailbox(), post.client(ALICE) as alice, post.client(BOB, handler):
        for number in (0, 1):
            await alice.send(BOB.peer_id, "note", number)
        await until(lambda: post.payloads == [0, 0, 0, 1])
        (dead,) = await post.queue.dead_letters()
        await post.queue.replay(message_ids=[dead.message_id])
        await until(lambda: post.payloads == [0, 0, 0, 1, 0])


async def test_a_dead_letter_is_deleted_after_the_ttl(post, monkeypatch):
    monkeypatch.setattr(server_module, "_CLEANUP_S", 0.01)
    async with post.mailbox(ttl=60):
        row = {"sender_id": "a", "message_type": "x", "payload": {}, "status": "failed"}
        old = {**row, "message_id": "old", "recipient_id": BOB.peer_id, "created_at": time.time() - 70}
        await post.queue.import_records([old, {**row, "message_id": "new", "recipient_id": CAROL.peer_id}])
        await post.until_empty()
        assert [each.message_id for each in await post.queue.dead_letters()] == ["new"]


async def test_a_client_may_leave_while_its_mail_is_arriving(post):
    async with post.mailbox(), post.client(ALICE) as alice, Node(BOB, None) as bob:
        bob.add_peer(MAILBOX.peer_id, post.address)
        bob.on("*", post.got.append)
        await post.register(BOB)
        for number in range(40):
            await alice.send(BOB.peer_id, "note", number)
        while (count := len(post.got)) < 40:
            async with MailboxClient(bob, MAILBOX.peer_id):
                await until(lambda: len(post.got) > count)
    assert post.payloads == list(range(40))


async def test_each_refusal_has_its_name(post):
    async with post.mailbox(max_bytes=1000) as mailbox, post.client(ALICE) as alice:
        with pytest.raises(NotAllowed, match=STRANGER.peer_id):
            await post.register(STRANGER)
        with pytest.raises(NotAllowed, match=STRANGER.peer_id):
            await alice.send(STRANGER.peer_id, "note")
        with pytest.raises(UnknownRecipient, match="never registered"):
            await alice.send(BOB.peer_id, "note")
        with pytest.raises(MessageTooLarge, match="1000"):
            await alice.send(ALICE.peer_id, "note", bytes(1000))
        for request in (None, ["register", BOB.public_key], ["put", ALICE.peer_id, b"", float("nan")]):
            assert (await alice.node.request(MAILBOX.peer_id, REQUEST_TYPE, request))[0] == "invalid"
        assert mailbox.get_stats()["refused_unknown_recipient"] == 1


@pytest.mark.parametrize("quota", [{"max_messages": 2}, {"max_bytes": 3000}])
async def test_a_quota_holds_over_a_restart_and_for_one_recipient(post, quota):
    async with post.mailbox(**quota), post.client(ALICE) as alice:
        await post.register(BOB)
        await post.register(CAROL)
        sends = [alice.send(BOB.peer_id, "note", bytes(1000)) for _ in range(3)]
        assert [type(each) for each in await asyncio.gather(*sends, return_exceptions=True)][1:] == [
            type(None),
            MailboxFull,
        ]
    async with post.mailbox(**quota), post.client(ALICE) as alice:
        with pytest.raises(MailboxFull, match="quota"):
            await alice.send(BOB.peer_id, "note", bytes(1000))
        await alice.send(CAROL.peer_id, "note", bytes(1000))
        async with post.client(BOB):
            await post.until_empty()
        await alice.send(BOB.peer_id, "note", bytes(1000))


async def test_an_expired_message_is_not_delivered_and_frees_its_quota(post, monkeypatch):
    monkeypatch.setattr(server_module, "_RECOUNT_S", 0.0)
    async with post.mailbox(max_messages=1), post.client(ALICE) as alice:
        await post.register(BOB)
        await alice.send(BOB.peer_id, "note", "old", ttl=0.01)
        await asyncio.sleep(0.02)
        await alice.send(BOB.peer_id, "note", "new")
        async with post.client(BOB):
            await post.until_empty()
    assert post.payloads == ["new"]


async def test_a_mailbox_cannot_substitute_a_key(post):
    async with Node(MAILBOX, post.address) as node:
        node.on(REQUEST_TYPE, lambda _: ["ok", MAILBOX.public_key, 60.0])
        async with post.client(ALICE) as alice:
            with pytest.raises(MailboxError, match="not that of"):
                await alice.send(BOB.peer_id, "note")


async def test_a_mailbox_can_neither_forge_nor_replay(post, tmp_path):
    letter = Letter(MAILBOX.peer_id, BOB.peer_id, bytes(8), 5, time.time() + 60, "note", cbor.encode("real"))
    real = seal_letter(ALICE, BOB.public_key, letter)
    later = letter._replace(number=6)
    invalid = [
        real[:-1],
        seal(BOB.public_key, ALICE.public_key + bytes(64) + cbor.encode(tuple(later))),
        seal_letter(ALICE, BOB.public_key, later._replace(recipient=CAROL.peer_id)),
        seal_letter(ALICE, BOB.public_key, later._replace(expires=1.0)),
        seal_letter(ALICE, BOB.public_key, later._replace(payload=b"\xff")),
    ]

    async def collect(*envelopes):
        for each in envelopes:
            await post.queue.enqueue(ALICE.peer_id, BOB.peer_id, "x", {"sealed": base64.b64encode(each).decode()})
        async with post.client(BOB, directory=tmp_path) as bob:
            await until(lambda: sum(bob.get_stats().values()) == len(envelopes))
            return {name: count for name, count in bob.get_stats().items() if count}

    async with post.mailbox():
        assert await collect(*invalid, real, real) == {"invalid": 5, "received": 1, "replayed": 1}
        assert await collect(real) == {"replayed": 1}
    assert post.payloads == ["real"]


async def test_the_kept_files_of_version_1_open(post, tmp_path):
    shutil.copy(SAMPLES / "queue_v1.db", post.location)
    state = tmp_path / GUARD.name
    shutil.copy(GUARD, state)
    async with post.mailbox(), post.client(ALICE) as alice:
        await alice.send(BOB.peer_id, "note", "new")
        async with post.client(BOB, directory=tmp_path):
            await post.until_empty()
        state.write_bytes(b"\x82\x02\xa0")
        with pytest.raises(ValueError, match="version 2"):
            MailboxClient(Node(BOB), MAILBOX.peer_id, directory=tmp_path)
    assert post.payloads == ["waiting", "new"]
