"""A mailbox and its clients, on real nodes."""

import asyncio
import base64
import contextlib
import os
import shutil
import sqlite3
import time
from pathlib import Path

import asyncpg
import pytest
from node_pairs import identity
from small_disk import small_disk
from waiting import until

from benchmarks import servers
from peercore import Node, cbor
from peercore.mailbox import Mailbox, MailboxClient, MailboxError, MailboxFull, NotAllowed, UnknownRecipient
from peercore.mailbox import backlog as backlog_module
from peercore.mailbox import box as box_module
from peercore.mailbox import client as client_module
from peercore.mailbox import server as server_module
from peercore.mailbox.envelope import REQUEST_TYPE, Letter, seal_letter
from peercore.node.errors import MessageTooLarge
from peercore.queue.offline_queue import PersistentOfflineQueue
from peercore.sealing import seal

MAILBOX, ALICE, BOB, CAROL, STRANGER = map(identity, range(1, 6))
SAMPLES = Path(__file__).parents[2] / "data/mailbox"
GUARD = next(SAMPLES.glob("*.cbor"))
DAY = 86_400


class Post:
    """A mailbox's place, which stays the same over restarts."""

    def __init__(self, folder):
        self.address, self.location, self.got = f"unix://{folder}/mailbox.socket", str(folder / "mail.db"), []

    @contextlib.asynccontextmanager
    async def mailbox(self, clock=None, **options):
        self.queue = PersistentOfflineQueue(self.location, clock=clock)
        allow = [each.peer_id for each in (ALICE, BOB, CAROL)]
        async with Node(MAILBOX, self.address) as node, Mailbox(node, self.queue, allow=allow, **options) as mailbox:
            yield mailbox
        stats = mailbox.get_stats()
        ends = sum(stats[name] for name in ("delivered", "dead", "expired", "purged", "waiting"))
        assert stats["stored"] + stats["found"] == ends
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

    async def store(self, *payloads, days_ago):
        """Leave notes for Bob, as a mailbox with default options did some days ago."""
        async with self.mailbox(lambda: time.time() - days_ago * DAY), self.client(ALICE) as alice:
            if not await self.queue.records(recipient_id=BOB.peer_id):  # or he would get that mail
                await self.register(BOB)
            for payload in payloads:
                await alice.send(BOB.peer_id, "note", payload)

    async def collect(self):
        async with self.client(BOB):
            await self.until_empty()
        return self.payloads

    async def until_empty(self):
        while await self.queue.records(recipient_id=BOB.peer_id):
            await asyncio.sleep(0.01)

    @property
    def payloads(self):
        return [each.payload for each in self.got]


@pytest.fixture
def post(tmp_path_factory):
    return Post(tmp_path_factory.mktemp("m"))


@pytest.fixture
def disk(post, tmp_path):
    with small_disk(tmp_path / "disk") as disk:
        post.location = str(disk.folder / "mail.db")
        yield disk


@pytest.fixture
def quick(monkeypatch):
    monkeypatch.setattr(backlog_module, "_MAX_RETRY_S", 0.01)
    monkeypatch.setattr(backlog_module, "_RETRIES_PER_S", 1000)
    monkeypatch.setattr(server_module, "_MAINTAIN_S", 0.01)


@pytest.fixture(params=["file", pytest.param("postgresql", marks=pytest.mark.integration)])
def any_post(request, post):
    with contextlib.ExitStack() as stack:
        if request.param == "postgresql":
            post.location = stack.enter_context(servers.postgres()).url
        yield post


@pytest.mark.integration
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


async def test_a_handler_that_fails_for_a_while_gets_everything_in_order(post, quick):
    failures = iter(range(20))

    def handler(message):
        if next(failures, None) is not None:
            raise ConnectionError("the database is restarting")
        post.got.append(message)

    async with post.mailbox() as mailbox, post.client(ALICE) as alice, post.client(BOB, handler) as bob:
        for number in range(5):
            await alice.send(BOB.peer_id, "note", number)
        await post.until_empty()
    assert post.payloads == list(range(5))
    assert (mailbox.get_stats()["delivered"], bob.get_stats()["received"], bob.get_stats()["unhandled"]) == (5, 5, 20)


async def test_bad_mail_takes_neither_the_turn_nor_the_quota_of_another_sender(post, quick):
    def handler(message):
        post.got.append(1 / message.payload)

    async with post.mailbox(max_messages=1), post.client(ALICE) as alice, post.client(CAROL) as carol:
        async with post.client(BOB, handler) as bob:
            await carol.send(BOB.peer_id, "note", 0)
            await until(lambda: bob.get_stats()["unhandled"] > 1)
            with pytest.raises(MailboxFull):
                await carol.send(BOB.peer_id, "note", 0)
            await alice.send(BOB.peer_id, "note", 1)
            await until(lambda: post.got == [1])
        async with post.client(BOB):
            await post.until_empty()
    assert post.got[1].payload == 0


async def test_mail_behind_a_failing_message_takes_no_quota_of_another_sender(post):
    async with post.mailbox(max_messages=3), post.client(ALICE) as alice, post.client(CAROL) as carol:
        async with post.client(BOB, lambda _: 1 / 0) as bob:
            for _ in range(3):
                await carol.send(BOB.peer_id, "note")
            await until(lambda: bob.get_stats()["unhandled"] > 1)
        for _ in range(3):
            await alice.send(BOB.peer_id, "note")


async def test_a_message_that_keeps_killing_its_recipient_lets_other_senders_pass(post):
    begun = asyncio.Event()

    async def never_ends(_):
        begun.set()
        await asyncio.Event().wait()

    async with post.mailbox(), post.client(ALICE) as alice, post.client(CAROL) as carol:
        await post.register(BOB)
        await carol.send(BOB.peer_id, "note", "deadly")
        await alice.send(BOB.peer_id, "note", "good")
        for _ in range(2):
            begun.clear()
            async with post.client(BOB, never_ends) as bob:
                await begun.wait()
                await bob.node.stop(timeout=0)
        async with post.client(BOB):
            await post.until_empty()
    assert post.payloads == ["good", "deadly"]


async def test_mail_without_a_handler_is_passed_and_comes_in_order_when_there_is_one(post):
    async with post.mailbox(), post.client(ALICE) as alice, post.client(BOB) as bob:
        for number in range(3):
            await alice.send(BOB.peer_id, "new type", number)
        await alice.send(BOB.peer_id, "note", "known")
        await until(lambda: post.got)
        bob.node.on("new type", post.got.append)
        await alice.send(BOB.peer_id, "new type", 3)
        await post.until_empty()
    assert post.payloads == ["known", 0, 1, 2, 3]


async def test_an_operator_may_replay_and_purge_while_it_runs(any_post, quick):
    post = any_post
    async with post.mailbox() as mailbox, post.client(ALICE) as alice:
        await post.register(BOB)
        await alice.send(BOB.peer_id, "note", "purged")
        await post.queue.purge(recipient_id=BOB.peer_id)
        await until(lambda: mailbox.get_stats()["purged"] == 1)
        await alice.send(BOB.peer_id, "note", "replayed")
        (row,) = await post.queue.records(recipient_id=BOB.peer_id)
        await post.queue._give_up(row["message_id"], "as release 0.6.0 did")
        await until(lambda: mailbox.get_stats()["waiting"] == 0)
        async with post.client(BOB):
            assert await post.queue.replay() == 1
            await post.until_empty()
    assert post.payloads == ["replayed"]


async def test_steps_of_the_mailboxs_clock_change_no_order_and_lose_nothing(post, quick):
    offset = 0
    async with post.mailbox(lambda: time.time() + offset), post.client(ALICE) as alice:
        await post.register(BOB)
        for step in (600, 0, 1e7, -600):
            offset = step
            await alice.send(BOB.peer_id, "note", step)
    async with post.mailbox(lambda: time.time() + offset):
        offset = 1e8
        async with post.client(BOB):
            await post.until_empty()
    assert post.payloads == [600, 0, 1e7, -600]


@pytest.mark.integration
@pytest.mark.linux_only("Reserving space for the queue's journal")
async def test_on_a_full_disk_it_refuses_new_mail_and_delivering_makes_room(post, disk):
    async with post.mailbox(), post.client(ALICE) as alice:
        await post.register(BOB)
        stored = []
        with pytest.raises(MailboxFull, match="disk is full"):  # noqa: PT012
            while True:
                await alice.send(BOB.peer_id, "note", payload := os.urandom(300_000))
                stored.append(payload)
        disk.fill()
        async with post.client(BOB):
            await post.until_empty()
            await alice.send(BOB.peer_id, "note", bytes(300_000))
            await post.until_empty()
    assert post.payloads == [*stored, bytes(300_000)]


@pytest.mark.integration
async def test_mailbox_and_client_start_on_a_full_disk_and_catch_up_when_there_is_room(post, disk, quick):
    async with post.mailbox(), post.client(ALICE) as alice:
        await post.register(BOB)
        for number in range(10):
            await alice.send(BOB.peer_id, "note", number)
        rows = await post.queue.records(recipient_id=BOB.peer_id)
    disk.fill()
    async with post.mailbox():
        with pytest.raises(MailboxFull, match="key"):
            await post.register(CAROL)
        async with post.client(BOB, directory=disk.folder / "bob") as bob:
            await until(lambda: len(post.got) == 10)
            disk.free()
            await post.until_empty()
        assert bob.get_stats()["replayed"] == 0
        await post.queue.import_records(rows)
        async with post.client(BOB, directory=disk.folder / "bob") as bob:
            await until(lambda: bob.get_stats()["replayed"] == 10)
    assert post.payloads == list(range(10))


async def test_a_message_that_was_stored_though_the_queue_raised_is_not_delivered(post, quick, caplog):
    async with post.mailbox(), post.client(ALICE) as alice, post.client(BOB):
        enqueue = post.queue.enqueue

        async def fail_after_the_commit(*arguments, **options):
            post.queue.enqueue = enqueue
            await enqueue(*arguments, **options)
            raise sqlite3.OperationalError("the server went away")

        post.queue.enqueue = fail_after_the_commit
        with pytest.raises(MailboxError, match="queue has failed") as refusal:
            await alice.send(BOB.peer_id, "note", "refused")
        await alice.send(BOB.peer_id, "note", "accepted")
        await post.until_empty()
    assert post.payloads == ["accepted"]
    assert "went away" not in str(refusal.value)
    assert [each.exc_info for each in caplog.records if "went away" in each.getMessage()] == [None]


@pytest.mark.integration
async def test_a_full_disk_of_postgresql_is_a_full_mailbox(post):
    with servers.postgres() as server:
        post.location = server.url
        async with post.mailbox(), post.client(ALICE) as alice:
            connection = await asyncpg.connect(server.url)
            await connection.execute(
                """CREATE FUNCTION no_room() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RAISE disk_full; END';
                CREATE TRIGGER no_room BEFORE INSERT ON peercore_messages EXECUTE FUNCTION no_room()"""
            )
            await connection.close()
            with pytest.raises(MailboxFull, match=r"its disk is full$"):
                await alice.send(ALICE.peer_id, "note")
            with pytest.raises(MailboxFull, match=r"its disk is full$"):
                await post.register(BOB)


@pytest.mark.parametrize("on_full", ["block", "drop_oldest"])
def test_a_queue_that_would_stall_or_drop_mail_is_refused(post, on_full):
    with pytest.raises(ValueError, match=f"on_full='{on_full}'"):
        Mailbox(Node(MAILBOX), PersistentOfflineQueue(post.location, on_full=on_full), [])


async def test_a_handler_that_does_not_return_is_logged(post, monkeypatch, caplog):
    monkeypatch.setattr(client_module, "_SLOW_HANDLER_S", 0.01)

    async def handler(message):
        await until(lambda: "has not returned" in caplog.text)
        post.got.append(message)

    async with post.mailbox(), post.client(BOB, handler) as bob:
        await bob.send(BOB.peer_id, "note")
        await until(lambda: post.got)


async def test_the_files_of_an_earlier_release_become_private(post, tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path))
    shutil.copy(SAMPLES / "queue_v1.db", post.location)
    os.chmod(post.location, 0o644)
    with contextlib.closing(sqlite3.connect(post.location)) as file:
        file.execute("PRAGMA journal_mode = WAL")
    async with post.mailbox():
        async with post.client(BOB, directory="~/bob"):
            await post.until_empty()
        files = [*Path(post.location).parent.glob("mail.db*"), *(tmp_path / "bob").iterdir()]
        assert [each.stat().st_mode & 0o777 for each in files] == [0o600] * 4


async def test_a_dead_letter_is_deleted_after_the_ttl(post, quick):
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


async def test_mail_waits_for_years_and_a_replayed_dead_letter_too(any_post, quick):
    post = any_post
    await post.store("waiting", "replayed", days_ago=1000)
    async with post.mailbox() as mailbox:
        _, row = await post.queue.records(recipient_id=BOB.peer_id)
        await post.queue._give_up(row["message_id"], "refused")
        await mailbox._maintain()
        assert await post.queue.replay() == 1
    async with post.mailbox(lambda: time.time() + 1000 * DAY):
        assert await post.collect() == ["waiting", "replayed"]


async def test_a_full_box_deletes_only_mail_of_30_days_the_oldest_first_and_says_so(any_post, caplog):
    post = any_post
    await post.store("oldest", "old", days_ago=31)
    await post.store("recent", days_ago=29)
    async with post.mailbox(max_messages=3) as mailbox, post.client(CAROL) as carol:
        await carol.send(BOB.peer_id, "note", "new")
        assert f"The box of {BOB.peer_id} is full, so 1 undelivered" in caplog.text
        assert len(await post.queue.records(recipient_id=BOB.peer_id)) == 3
        assert await post.collect() == ["old", "recent", "new"]
    assert mailbox.get_stats()["expired"] == 1
    await post.store("recent", days_ago=29)
    async with post.mailbox(max_messages=1), post.client(CAROL) as carol:
        with pytest.raises(MailboxFull):
            await carol.send(BOB.peer_id, "note")


async def test_a_full_box_deletes_as_many_bytes_as_it_needs_and_none_in_vain(post):
    await post.store(b"a" * 1000, b"b" * 1000, b"c" * 1000, days_ago=31)
    await post.store(b"d" * 1000, days_ago=0)
    async with post.mailbox(max_bytes=5600) as mailbox, post.client(ALICE) as alice:
        with pytest.raises(MailboxFull):
            await alice.send(BOB.peer_id, "note", bytes(5000))
        assert mailbox.get_stats()["waiting"] == 4
        await alice.send(BOB.peer_id, "note", b"e" * 2000)
        assert [each[:1] for each in await post.collect()] == [b"c", b"d", b"e"]


async def test_an_old_dead_letter_makes_room(post):
    await post.store("dead", days_ago=31)
    async with post.mailbox(max_messages=1) as mailbox, post.client(ALICE) as alice:
        (row,) = await post.queue.records(recipient_id=BOB.peer_id)
        await post.queue._give_up(row["message_id"], "refused")
        await alice.send(BOB.peer_id, "note", "new")
        assert await post.collect() == ["new"]
    assert mailbox.get_stats()["expired"] == 0


async def test_mail_ages_while_the_mailbox_runs_but_stays_while_its_handler_runs(post, monkeypatch):
    monkeypatch.setattr(box_module, "_EVICTABLE_DAYS", 0)
    begun = asyncio.Event()

    async def never_ends(_):
        begun.set()
        await asyncio.Event().wait()

    async with post.mailbox(max_messages=2), post.client(ALICE) as alice:
        async with post.client(BOB, never_ends) as bob:
            await alice.send(BOB.peer_id, "note", "running")
            await begun.wait()
            for payload in ("old", "new"):
                await alice.send(BOB.peer_id, "note", payload)
            await bob.node.stop(timeout=0)
        assert await post.collect() == ["running", "new"]


async def test_with_a_ttl_a_full_box_deletes_nothing(post):
    await post.store("old", days_ago=31)
    async with post.mailbox(max_messages=1, ttl=90 * DAY), post.client(ALICE) as alice:
        with pytest.raises(MailboxFull):
            await alice.send(BOB.peer_id, "note")


async def test_a_running_sender_forgets_the_ttl_of_a_mailbox_that_has_restarted_without_one(post):
    async with contextlib.AsyncExitStack() as clients:
        async with post.mailbox(ttl=DAY):
            await post.register(BOB)
            alice = await clients.enter_async_context(post.client(ALICE))
            await alice.send(BOB.peer_id, "note", "expires")
        await until(lambda: not alice.node.links)
        async with post.mailbox():
            await alice.send(BOB.peer_id, "note", "stays")
    async with post.mailbox(lambda: time.time() + 2 * DAY):
        assert await post.collect() == ["stays"]


async def test_an_expired_message_is_not_delivered_and_frees_its_quota(post, caplog):
    async with post.mailbox(max_messages=1) as mailbox, post.client(ALICE) as alice:
        await post.register(BOB)
        await alice.send(BOB.peer_id, "note", "old", ttl=0.01)
        await asyncio.sleep(0.02)
        await alice.send(BOB.peer_id, "note", "new")
        async with post.client(BOB):
            await post.until_empty()
    assert post.payloads == ["new"]
    assert mailbox.get_stats()["expired"] == 1
    assert "has expired undelivered" in caplog.text


async def test_a_mailbox_cannot_substitute_a_key(post):
    async with Node(MAILBOX, post.address) as node:
        node.on(REQUEST_TYPE, lambda _: ["ok", MAILBOX.public_key, 60.0])
        async with post.client(ALICE) as alice:
            with pytest.raises(MailboxError, match="not that of"):
                await alice.send(BOB.peer_id, "note")


async def test_a_mailbox_can_neither_forge_nor_replay(post, tmp_path, quick):
    letter = Letter(MAILBOX.peer_id, BOB.peer_id, bytes(8), 5, time.time() + 60, "note", cbor.encode("real"))
    real = seal_letter(ALICE, BOB.public_key, letter)
    later = letter._replace(number=6)
    invalid = [
        real[:-1],
        seal(BOB.public_key, ALICE.public_key + bytes(64) + cbor.encode(tuple(later))),
        seal_letter(ALICE, BOB.public_key, later._replace(recipient=CAROL.peer_id)),
        seal_letter(ALICE, BOB.public_key, later._replace(expires=float("nan"))),
        seal_letter(ALICE, BOB.public_key, later._replace(payload=b"\xff")),
    ]

    async def collect(*envelopes):
        for each in envelopes:
            await post.queue.enqueue(ALICE.peer_id, BOB.peer_id, "x", {"sealed": base64.b64encode(each).decode()})
        async with post.client(BOB, directory=tmp_path) as bob:
            await until(lambda: sum(bob.get_stats().values()) == len(envelopes))
            return {name: count for name, count in bob.get_stats().items() if count}

    async with post.mailbox() as mailbox:
        assert await collect(*invalid, real, real) == {"invalid": 5, "received": 1, "replayed": 1}
        await post.queue.enqueue(ALICE.peer_id, BOB.peer_id, "x", ["no envelope"])
        earlier = letter._replace(number=4, expires=1.0, payload=cbor.encode("from a slow clock"))
        assert await collect(real, seal_letter(ALICE, BOB.public_key, earlier)) == {"replayed": 1, "received": 1}
    assert post.payloads == ["real", "from a slow clock"]
    assert mailbox.get_stats()["dead"] == 6


async def test_mail_from_a_slow_clock_arrives_at_a_client_with_a_file_of_version_1(post, tmp_path):
    (tmp_path / GUARD.name).write_bytes(cbor.encode([1, {f"{ALICE.peer_id}/{'1' * 16}": [3, time.time() + 60]}]))
    letter = Letter(MAILBOX.peer_id, BOB.peer_id, bytes(8), 0, 1.0, "note", cbor.encode("from 1970"))
    sealed = base64.b64encode(seal_letter(ALICE, BOB.public_key, letter)).decode()
    async with PersistentOfflineQueue(post.location) as queue:
        await queue.enqueue(ALICE.peer_id, BOB.peer_id, "x", {"sealed": sealed})
    async with post.mailbox(), post.client(BOB, directory=tmp_path):
        await post.until_empty()
    assert post.payloads == ["from 1970"]


async def test_the_kept_files_of_version_1_open(post, tmp_path):
    shutil.copy(SAMPLES / "queue_v1.db", post.location)
    state = tmp_path / GUARD.name
    shutil.copy(GUARD, state)
    async with post.mailbox(), post.client(ALICE) as alice:
        await alice.send(BOB.peer_id, "note", "new")
        async with post.client(BOB, directory=tmp_path):
            await post.until_empty()
        state.write_bytes(b"\x82\x03\xa0")
        with pytest.raises(ValueError, match="version 3"):
            MailboxClient(Node(BOB), MAILBOX.peer_id, directory=tmp_path)
    assert post.payloads == ["waiting", "new"]
