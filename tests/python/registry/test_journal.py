"""What workers of release 0.6.0 have left in their journal is taken in."""

import shutil
from pathlib import Path

from agents import add, ids, made, stored, stored_ids

from peercore.registry.journal import Journal

DATA = Path(__file__).parents[2] / "data/registry"
REMOVAL = b'[1, "0123456789ab", "removed", "naive", "2027-01-01T00:00:00+00:00", null]\n'


def test_a_journal_that_a_killed_worker_left_is_taken_in_but_for_its_damaged_lines(tmp_path):
    shutil.copy(DATA / "v1_2.json", tmp_path / "registry.json")
    damaged = b"\0\0\n" + REMOVAL.replace(b"[1,", b"[2,") + b"7\n"
    (tmp_path / "registry.journal").write_bytes(damaged + (DATA / "1.journal").read_bytes() + b'[1, "torn')
    registry = made(tmp_path)
    assert ids(registry.list_all()) == ["agent-1", "naive", "new"]
    assert registry.force_save_sync()
    assert ids(made(tmp_path).list_all()) == ["agent-1", "naive", "new"]
    assert stored(tmp_path)["services"][0]["last_heartbeat"] == "2026-01-02T03:10:01+00:00"
    assert not (tmp_path / "registry.journal").exists()


def test_the_journal_does_not_bring_back_an_agent_that_was_removed_since(tmp_path):
    shutil.copy(DATA / "1.journal", tmp_path / "registry.journal")
    one, other = made(tmp_path), made(tmp_path)
    assert one.unregister("new")
    add(other, "a")
    assert stored_ids(tmp_path) == ids(one.list_all()) == ["a"]


def test_a_line_that_a_full_disk_cut_off_does_not_cost_the_next(tmp_path):
    (tmp_path / "registry.journal").write_bytes(REMOVAL[:40] + REMOVAL.replace(b"naive", b"whole"))
    assert [change.entity_id for change in Journal(tmp_path / "registry.json").changes] == ["whole"]


def test_a_journal_stays_if_a_running_worker_has_added_to_it_during_the_save(tmp_path):
    path = tmp_path / "registry.journal"
    path.write_bytes(REMOVAL)
    journal = Journal(tmp_path / "registry.json")
    path.write_bytes(2 * REMOVAL)
    journal.discard()
    assert path.read_bytes() == 2 * REMOVAL
