"""A long past makes a member neither slow nor careless."""

import socket
import sqlite3
from contextlib import closing

import pytest
from waiting import until

from benchmarks.mesh.past import add_past, found_pair
from peercore import Identity
from peercore.members import Members
from peercore.mesh.roster import bucket_of

pytestmark = pytest.mark.integration

GONE = 80


@pytest.fixture
async def add_gone(meshes):
    """Makes the folders "founder" and "neighbour", whose first start has verified a past."""
    folders = meshes.root / "founder", meshes.root / "neighbour"
    with socket.socket() as refusing:
        refusing.bind(("127.0.0.1", 0))
        address = f"tcp://127.0.0.1:{refusing.getsockname()[1]}"
        await found_pair(*folders)
        await add_past(folders, GONE, address, are_removed=False)
        await (await meshes.start("founder")).stop()
        yield lambda count: add_past(folders, count, address, are_removed=False)


def flip_a_bit(meshes, table, offset):
    with closing(sqlite3.connect(meshes.root / "founder/mesh.db", isolation_level=None)) as db:
        query = f"SELECT rowid, record FROM {table} WHERE instr(record, CAST('worker-7' AS BLOB)) LIMIT 1"
        number, record = db.execute(query).fetchone()
        damaged = bytearray(record)
        damaged[offset] ^= 1
        db.execute(f"UPDATE {table} SET record = ? WHERE rowid = ?", (bytes(damaged), number))


async def test_a_start_verifies_only_what_another_process_has_stored(meshes, add_gone, monkeypatch):
    checks, verify = [], Identity.verify
    monkeypatch.setattr(Identity, "verify", staticmethod(lambda *given: checks.append(given) or verify(*given)))

    async def checks_of_a_start():
        checks.clear()
        await (await meshes.start("founder")).stop()
        return len(checks)

    assert await checks_of_a_start() < 5
    await add_gone(20)
    assert 20 * 6 <= await checks_of_a_start() < 20 * 6 + 5
    assert await checks_of_a_start() < 5


@pytest.mark.parametrize("table", ["statements", "notes"])
@pytest.mark.parametrize(("offset", "cause"), [(-20, "signature .* is wrong"), (-70, "does not match its id")])
async def test_damage_to_a_verified_statement_is_noticed(meshes, add_gone, table, offset, cause):
    flip_a_bit(meshes, table, offset)
    with pytest.raises(OSError, match=f"a statement is damaged: .*{cause}"):
        await meshes.start("founder")


async def test_a_damaged_record_is_never_taken_for_verified(meshes, add_gone):
    flip_a_bit(meshes, "records", -20)
    await add_gone(20)  # so the list is written again
    for _ in range(2):
        founder = await meshes.start("founder")
        assert len(founder.members) == GONE + 22
        assert sum(each.version is None for each in founder.members.values()) == 1
        await founder.stop()


async def test_members_that_were_not_seen_leaving_are_sought_first(meshes, add_gone):
    with closing(sqlite3.connect(meshes.root / "founder/mesh.db", isolation_level=None)) as db:
        (oldest,) = db.execute("SELECT peer_id FROM records ORDER BY rowid").fetchone()
        db.execute("UPDATE records SET has_left = 0 WHERE peer_id = ?", (oldest,))
    founder = await meshes.start("founder")
    assert next(iter(founder._address_book.contacts("", {}))) == oldest


async def test_a_comparison_lists_only_the_buckets_that_differ(meshes, add_gone):
    founder, neighbour = await meshes.start("founder"), await meshes.start("neighbour")
    await until(lambda: Members.of(founder.node).neighbours)
    before, known = founder._roster.digest, founder._roster.stored().keys()
    await founder.invite("new")
    (new,) = founder._roster.stored().keys() - known
    buckets, ids = await neighbour.node.request(founder.node.peer_id, "peercore.mesh.2.compare", before)
    assert buckets == [bucket_of(new)]
    assert set(ids) == {each for each in (*known, new) if bucket_of(each) == bucket_of(new)}
    assert neighbour._roster.digest == founder._roster.digest
