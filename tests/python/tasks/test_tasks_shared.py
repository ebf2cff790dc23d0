"""Jobs in PostgreSQL: their authors, owners that are gone, and rows that are lost."""

import asyncio
import sqlite3
from contextlib import closing
from unittest.mock import Mock, patch

import pytest
from queue_servers import pgbouncer, sql
from task_steps import Step
from waiting import until

from peercore import Mesh
from peercore.errors import RetryLater, TaskFailed
from peercore.mesh.tasks import authors, dispatcher, recovery, remote_worker, tasks
from peercore.mesh.tasks.store import store
from peercore.tasks import Task


class Refund(Task):
    amount: int

    async def process(self):
        return self.submitter

    def success(self, result):
        Step.team.hooks.append((self.mesh.name, self.submitter))


@pytest.fixture
def join(team, queue_url, monkeypatch):
    monkeypatch.setattr(store, "ROUND_S", 0.02)
    monkeypatch.setattr(store, "_RELOAD_ROUNDS", ())  # they would make up for any reload that is missing
    for module in (dispatcher, remote_worker):
        monkeypatch.setattr(module, "PAUSE_S", 0.05)
    return lambda name, tasks_url=queue_url: team.meshes.join(team.boss, name, tasks_url=tasks_url)


def owned_by(mesh):
    return list(mesh.tasks._submitter.jobs)


def refusals_to(mesh):
    return [why for each in mesh.tasks._submitter.dispatcher.workers.values() for _, why in each.refusals.values()]


@pytest.mark.parametrize("has_folder", [True, False])
async def test_allow_must_admit_the_author_and_the_new_owner(team, join, queue_url, has_folder):
    heir, ticket = await join("heir"), await team.boss.invite("author")
    author = await (join("intern") if has_folder else team.meshes.start(None, join=ticket, tasks_url=queue_url))
    await author.tasks.submit(Refund(1), id="a")
    await author.stop()
    worker = await team.worker(cls=Refund, allow=["heir"])
    await until(lambda: refusals_to(heir))
    assert refusals_to(heir) == [f"its allow= does not admit their author, {author.name}"]
    worker.tasks.serve(Refund, allow=[author.name])
    await until(lambda: heir.tasks._submitter.dispatcher.workers[worker.node.peer_id].verdicts.denied)
    worker.tasks.serve(Refund, allow=[author.name, "heir"])
    assert await (await heir.tasks.get("a")).result() == author.name
    await until(lambda: team.hooks == [("heir", author.name)])


async def test_a_job_without_a_signature_passes_no_allow_until_its_author_takes_it_back(team, join, queue_url):
    author = await join("author")
    await author.tasks.submit(Refund(1), id="a")
    await author.stop()
    sql(queue_url, "UPDATE peercore_jobs SET extra = NULL")  # as in the rows that release 0.7.0 has stored
    heir = await join("heir")
    await team.worker(cls=Refund, allow=["author", "heir"])
    await until(lambda: refusals_to(heir))
    assert refusals_to(heir) == ["its allow= does not admit their author, who is unknown"]
    await author.start()
    assert await (await author.tasks.get("a")).result() == "author"


async def test_polls_of_another_members_jobs_read_neither_fields_nor_an_old_result(team, join, monkeypatch):
    async def count_bytes(query):
        rows = await read(query)
        sizes.append(sum(len(value) for row in rows for value in row if isinstance(value, bytes)))
        return rows

    async def largest_poll():
        await until(lambda: len(sizes) > 5)
        sizes.clear()
        await until(lambda: len(sizes) > 5)
        return max(sizes)

    owner, reader, history, sizes = await join("owner"), await join("reader"), "x" * 100_000, []
    read = reader.tasks._store._backend.read
    monkeypatch.setattr(reader.tasks._store._backend, "read", count_bytes)
    await owner.tasks.submit(Step(history), id="turn")
    turn = await reader.tasks.get("turn")
    summary = await reader.tasks.submit(Step("summary"), after=[turn])
    assert 0 < await largest_poll() < 200
    await team.worker()
    assert await summary.result() == ["summary", "worker", 1, [history, "worker", 1]]

    async with owner.tasks._store._serving:  # the request stays pending
        repeating = asyncio.create_task(turn.repeat())
        sizes.clear()
        assert 0 < await largest_poll() < 200
    await repeating
    assert await turn.result() == [history, "worker", 1]


async def test_a_signature_holds_only_for_its_job(team):
    host = team.tasks._host
    signature = authors.sign(host, "a", "Refund", b"1")
    assert authors.verify(host, signature, "a", "Refund", b"1") == (team.boss.node.peer_id, "boss")
    for job in (("b", "Refund", b"1"), ("a", "Other", b"1"), ("a", "Refund", b"2")):
        with pytest.raises(ValueError, match="has signed"):
            authors.verify(host, signature, *job)
    for damaged in ([signature[0][:-64] + bytes(64), []], [b"", []], [1], None):
        with pytest.raises(ValueError):  # noqa: PT011
            authors.verify(host, damaged, "a", "Refund", b"1")


async def test_an_author_takes_its_waiting_jobs_back_also_from_a_second_heir(team, join):
    await team.worker()
    author, first = await join("author"), await join("first")
    await author.tasks.submit(Step("running", True), id="running")
    await author.tasks.submit(Refund(1), id="waiting")
    await until(lambda: team.running)
    await author.stop()
    await until(lambda: len(owned_by(first)) == 2)
    second = await join("second")
    await first.stop()
    await until(lambda: len(owned_by(second)) == 2)
    await author.start()
    await until(lambda: (owned_by(author), owned_by(second)) == (["waiting"], ["running"]))
    await team.worker("strict", cls=Refund, allow=["author"])
    assert await (await second.tasks.get("waiting")).result() == "author"


@pytest.mark.parametrize("is_session_new", [False, True])
async def test_an_owner_without_a_heartbeat_starts_no_job_that_was_taken_over(team, join, monkeypatch, is_session_new):
    owner, heir, worker = await join("owner"), await join("heir"), await team.worker()
    owners_dispatcher, owners_store = owner.tasks._submitter.dispatcher, owner.tasks._store
    monkeypatch.setattr(heir.tasks._store._takeover, "_knows", lambda kind: kind == "Step")
    may_get, usual = Mock(return_value=False), remote_worker.RemoteWorker.may_get
    monkeypatch.setattr(
        remote_worker.RemoteWorker,
        "may_get",
        lambda self, lane: may_get() if self._wire is owner.tasks._wire else usual(self, lane),
    )
    taken, kept = await owner.tasks.submit(Step("a"), id="a"), await owner.tasks.submit(Refund(1))
    await until(lambda: any(each.ready_at < owners_store._confirmed_at for each in owners_dispatcher.workers.values()))
    with patch.object(owners_store._takeover, "beat", side_effect=OSError("no connection")):
        await (await heir.tasks.get("a")).result()
        await until(lambda: not worker.tasks._worker._held)
        if is_session_new:  # as after a freeze, when a takeover needs only a few rounds
            monkeypatch.setattr(store, "SILENT_ROUNDS", 10**9)
            owners_dispatcher.call_roll()
        with patch.object(owners_dispatcher, "_on_offer", wraps=owners_dispatcher._on_offer) as on_offer:
            may_get.return_value = True
            worker.tasks.serve(Refund)
            await until(lambda: on_offer.called)
        assert (taken.status, kept.status) == ("waiting", "waiting")
        assert "PostgreSQL has not confirmed" in owners_dispatcher.why_waiting(owner.tasks._submitter.jobs[kept.id])
    assert await kept.result() == "owner"
    await taken.result()
    assert team.starts == ["a"]


async def test_cancel_needs_neither_the_owner_nor_the_class(team, join):
    await team.worker()
    owner, admin = await join("owner"), await join("admin")
    admin.tasks._store._takeover._knows = lambda kind: False
    await owner.tasks.submit(Step("a", True), id="a")
    await until(lambda: team.running)
    await owner.stop()
    assert await (await admin.tasks.get("a")).cancel()
    await until(lambda: not team.running)
    await owner.start()
    await until(lambda: team.hooks == [("a", "TaskCancelled")])
    assert team.starts == ["a"]


async def test_another_members_job_is_repeated(team, join):
    await team.worker()
    owner, admin = await join("owner"), await join("admin")
    await (await owner.tasks.submit(Step("a"), id="a")).result()
    await (job := await admin.tasks.get("a")).repeat()
    await job.result()
    assert team.starts == ["a", "a"]


async def test_a_lost_request_is_made_again(team, join, monkeypatch):
    async def lose_every_other(job_id, request, key=None):
        requests.append(request)
        return len(requests) % 2 == 1 or await store_request(job_id, request, key)

    monkeypatch.setattr(tasks, "_CANCEL_AGAIN_S", 0.3)
    owner, admin = await join("owner"), await join("admin")
    requests, store_request = [], admin.tasks._store.request
    monkeypatch.setattr(admin.tasks._store, "request", lose_every_other)
    await owner.tasks.submit(Step("a"), id="a")
    job = await admin.tasks.get("a")
    assert await job.cancel()
    requests.clear()
    await job.repeat()
    assert job.status == "waiting"


@pytest.mark.parametrize("has_pooler", [False, True])
async def test_lost_commits_are_made_up_for_after_a_new_connection(team, join, queue_url, postgres_server, has_pooler):
    with pgbouncer(postgres_server, "transaction") as pooler:
        owner = await join("owner", queue_url.replace(postgres_server.url, pooler.url) if has_pooler else queue_url)
        first = await owner.tasks.submit(Step("a"))
        last = await owner.tasks.submit(Step("b"), after=[first])
        sql(queue_url, "DELETE FROM peercore_jobs")
        owner.tasks._store._backend._loop.call_soon_threadsafe(owner.tasks._store._backend._session.abort)
        await until(lambda: len(sql(queue_url, "SELECT FROM peercore_jobs")) == 2)
        await team.worker()
        assert await last.result() == ["b", "worker", 1, ["a", "worker", 1]]
        await owner.stop()


async def test_a_lost_job_of_an_absent_owner_fails_with_those_that_follow_it(team, join, queue_url, monkeypatch):
    monkeypatch.setattr(recovery, "_MISSING_POLLS", 3)
    owner, other = await join("owner"), await join("other")
    other.tasks._store._takeover._knows = lambda kind: False
    await owner.tasks.submit(Step("a"), id="a")
    await owner.stop()
    lost = await other.tasks.get("a")
    follower = await other.tasks.submit(Step("b"), after=[lost])
    sql(queue_url, "DELETE FROM peercore_jobs WHERE id = 'a'")
    for error in await asyncio.gather(lost.result(), follower.result(), return_exceptions=True):
        assert isinstance(error, TaskFailed)
        assert "the store has lost the job 'a'" in str(error)


async def test_a_job_without_hooks_that_was_cancelled_for_its_owner_is_settled(join, queue_url):
    class Plain(Task):
        def process(self): ...

    owner, admin = await join("owner"), await join("admin")
    admin.tasks._store._takeover._knows = lambda kind: False
    await owner.tasks.submit(Plain(), id="a")
    await owner.stop()
    assert await (await admin.tasks.get("a")).cancel()
    await owner.start()
    await until(lambda: sql(queue_url, "SELECT FROM peercore_jobs WHERE settled_at IS NOT NULL"))


async def test_a_get_that_overtakes_the_submit_follows_the_job_to_another_owner(team, join, queue_url, monkeypatch):
    async def return_late(*arguments):
        existing = await insert(*arguments)
        handles.append(await owner.tasks.get("a"))
        return existing

    owner, heir = await join("owner"), await join("heir")
    insert, handles = owner.tasks._store._table.insert, []
    monkeypatch.setattr(owner.tasks._store._table, "insert", return_late)
    handles.append(await owner.tasks.submit(Refund(1), id="a"))
    sql(queue_url, f"UPDATE peercore_jobs SET owner = '{heir.node.peer_id}'")
    sql(queue_url, "UPDATE peercore_job_owners SET epoch = epoch + 1")
    await until(lambda: not owned_by(owner))
    await team.worker(cls=Refund)
    await until(lambda: [each.status for each in handles] == ["done", "done"])


@pytest.mark.parametrize("remedy", ["finish", "abandon"])
async def test_tasks_url_is_rejected_while_the_state_directory_has_work_left(tmp_path, queue_url, remedy):
    class Remind(Task):
        async def process(self):
            return None

        def success(self, result):
            if self.id == "hooked" and is_down:
                raise RetryLater(1000)

    is_down = True
    local = Mesh(tmp_path, create=True, listen=None)
    local.tasks.serve(Remind)
    async with local:
        for job_id in ("settled", "repeated", "hooked"):
            await (await local.tasks.submit(Remind(), id=job_id)).result()
        for number in range(10):
            await local.tasks.submit(Remind(), id=f"later-{number}", delay=1000)
    with closing(sqlite3.connect(tmp_path / "jobs.db", autocommit=True)) as db:
        db.execute("UPDATE peercore_jobs SET request = 'repeat' WHERE id = 'repeated'")

    shared = Mesh(tmp_path, listen=None, tasks_url=queue_url)
    with pytest.raises(ValueError, match="would never run with tasks_url") as rejection:
        await shared.start()
    assert ": 'repeated' (to be repeated), 'hooked' (its hook is due), 'later-0' (waiting), " in str(rejection.value)
    assert "'later-7' (waiting) and 2 more." in str(rejection.value)

    if remedy == "finish":
        is_down = False
        async with local:
            for number in range(10):
                await (await local.tasks.get(f"later-{number}")).cancel()
            await (await local.tasks.get("repeated")).result()
    else:
        for path in tmp_path.glob("jobs.db*"):
            path.unlink()
    async with shared:
        assert (tmp_path / "jobs.db").exists() is (remedy == "finish")


async def test_a_damaged_local_store_does_not_keep_a_member_with_tasks_url_from_starting(tmp_path, queue_url, caplog):
    mesh = Mesh(tmp_path, create=True, listen=None, tasks_url=queue_url)
    async with mesh:
        (tmp_path / "jobs.db").write_bytes(b"damaged" * 1000)
    async with mesh:
        assert "Cannot tell whether the state directory has unfinished jobs" in caplog.text
