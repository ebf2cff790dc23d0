"""What doctor says about SQLite: the linked version, a second copy in the process, the WAL-reset bug."""

import json
import sqlite3

import pytest

from peercore import _core, cli
from peercore.cli import sqlite_copies
from peercore.queue import file_engine


def build(version):
    return {"libraries": ["zlib 1.2", f"SQLite {version}"]}


def doctor(capsys, *options):
    with pytest.raises(SystemExit) as ended:
        cli.main(["doctor", *options])
    return ended.value.code or 0, capsys.readouterr().out


def test_the_core_says_which_sqlite_it_uses():
    assert sqlite_copies.linked(_core.build_info()) == sqlite3.sqlite_version


def test_doctor_shows_the_linked_version(capsys):
    code, printed = doctor(capsys, "--verbose")
    assert code == 0
    assert f"SQLite {sqlite3.sqlite_version}" in printed


def test_two_copies_without_ofd_locks_are_a_warning_and_no_failure(capsys, monkeypatch):
    monkeypatch.setattr(file_engine, "IS_SAFE_WITH_SQLITE3", False)
    info = _core.build_info() | build("3.99.0")
    monkeypatch.setattr(_core, "build_info", lambda: info)
    code, printed = doctor(capsys, "--json")
    report = json.loads(printed)
    assert (code, report["ok"]) == (0, True)
    (warning,) = report["warnings"]
    assert "two copies of SQLite" in warning
    assert "3.99.0" in warning
    assert sqlite3.sqlite_version in warning
    assert "warning" in doctor(capsys)[1]


@pytest.mark.parametrize(
    ("version", "affected"),
    [
        ("3.6.23", False),
        ("3.7.0", True),
        ("3.40.1", True),
        ("3.44.5", True),
        ("3.44.6", False),
        ("3.45.0", True),
        ("3.50.6", True),
        ("3.50.7", False),
        ("3.51.0", True),
        ("3.51.2", True),
        ("3.51.3", False),
        ("3.53", False),
        ("4.0.0", False),
    ],
)
def test_versions_with_the_wal_reset_bug(version, affected):
    assert sqlite_copies.wal_can_corrupt(version) is affected
    assert any("WAL-reset" in warning for warning in sqlite_copies.warnings(build(version))) is affected


def test_without_a_core_there_is_nothing_to_say():
    assert sqlite_copies.warnings({}) == []
