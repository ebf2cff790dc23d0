"""The archive, through which a node finds its members again after an outage."""

import pytest
from node_pairs import identity

from peercore import Node
from peercore.members import Members, records
from peercore.members.archive import Archive, Sighting

BEN = identity(2).peer_id


def record(version):
    return records.sign(identity(2), 1, version, bytes(8), [], {"test": version}).signed


def archive_of(members, saved):
    archive = Archive(members, lambda entry: Sighting(entry.signed, has_left=entry.status == "left"), lambda _: True)
    archive.load(saved)
    archive.start()
    return archive


@pytest.fixture
async def members():
    async with Node(identity(1), None) as node:
        Members.of(node).set_section("test", 0)
        yield Members.of(node)


async def test_saved_members_are_listed_and_a_damaged_record_is_skipped(members):
    archive = archive_of(members, {identity(3).peer_id: Sighting(b"damaged"), BEN: Sighting(record(1), has_left=True)})
    assert [(each.peer_id, each.status) for each in members.all()] == [(BEN, "left")]
    assert archive.absent([BEN, members.own.peer_id]) == [BEN]
    assert not archive.has_unsaved


@pytest.mark.parametrize("versions", [(1, 2), (2, 1)])
async def test_of_two_files_the_newer_record_counts_for_both(members, versions):
    archives = [archive_of(members, {BEN: Sighting(record(version))}) for version in versions]
    assert [each.seen[BEN].record for each in archives] == [record(2)] * 2
    assert [each.has_unsaved for each in archives] == [version == 1 for version in versions]


async def test_what_fails_to_be_written_or_changes_meanwhile_is_written_next(members):
    archive, written = archive_of(members, {}), []

    async def fail(changed):
        raise OSError("the disk is full")

    async def write(changed):
        written.append(changed[BEN].record)
        archive.remember(record(2))

    archive.remember(record(1))
    with pytest.raises(OSError, match="full"):
        await archive.save(fail)
    archive.load({})
    for _ in range(3):
        await archive.save(write)
    assert written == [record(1), record(2)]
