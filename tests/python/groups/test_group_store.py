"""The directory of the groups: upgrades that are interrupted, and what comes after its close."""

import os
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest
from node_pairs import identity
from waiting import SAFETY_S

from peercore.groups import GroupError
from peercore.groups.store import Store

OLD = Path(__file__).parents[2] / "data" / "release_0_6_0" / "groups_ann"

KILLED_AT_THE_END_OF_THE_UPGRADE = """
import os, pathlib, signal, sys
from peercore.groups import store

def upgrade_and_die(db, version, upgrade=store._upgrade):
    upgrade(db, version)
    os.kill(os.getpid(), signal.SIGKILL)

store._upgrade = upgrade_and_die
store.Store(pathlib.Path(sys.argv[1]), sys.argv[2])
"""


def content_of(folder):
    store = Store(folder, identity(1).peer_id)
    try:
        return repr(list(store.load())), store.load_last_seen()
    finally:
        store.close()


def test_an_upgrade_that_is_killed_loses_nothing(tmp_path):
    killed, whole = shutil.copytree(OLD, tmp_path / "killed"), shutil.copytree(OLD, tmp_path / "whole")
    command = [sys.executable, "-c", KILLED_AT_THE_END_OF_THE_UPGRADE, killed, identity(1).peer_id]
    assert subprocess.run(command, timeout=SAFETY_S, check=False).returncode == -signal.SIGKILL
    groups, last_seen = content_of(whole)
    assert "Batch(" in groups
    assert identity(2).peer_id in last_seen
    assert content_of(killed) == (groups, last_seen)


async def test_a_closed_store_writes_nothing(tmp_path, monkeypatch):
    store, written = Store(tmp_path, identity(1).peer_id), []
    store.close()
    monkeypatch.setattr(os, "pwrite", lambda *arguments: written.append(arguments))
    store.write_position(bytes(32), identity(2).peer_id, bytes(16), 1)  # its descriptor may be another file's by now
    assert not written
    with pytest.raises(GroupError, match="it is closed"):
        await store.delete(bytes(32))
