"""What doctor says about SQLite: the linked version, a second copy in the process, the WAL-reset bug."""

import json
import sqlite3
import types

import pytest

from peercore import _core, cli
from peercore.cli import sqlite_copies


def build(version):
    return {"libraries": ["zlib 1.2", f"SQLite {version}"]}


def doctor(capsys, *options):
    with pytest.raises(SystemExit) as ended:
        cli.main(["doctor", *options])
    return ended.value.code or 0, capsys.readouterr().out


def test_the_core_says_which_sqlite_it_uses():
    assert sqlite_copies.linked(_core.build_info()) == sqlite3.sqlite_version


def test_this_process_has_one_sqlite():
    assert sqlite_copies.one_copy(sqlite3.sqlite_version)
    assert sqlite_copies._address("_sqlite3") == sqlite_copies._address("peercore._core") is not None


def test_doctor_shows_the_linked_version(capsys):
    code, printed = doctor(capsys, "--verbose")
    assert code == 0
    assert f"SQLite {sqlite3.sqlite_version}" in printed


def test_another_version_is_a_warning_and_no_failure(capsys, monkeypatch):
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


def test_two_libraries_of_one_version_are_two_copies(monkeypatch):
    monkeypatch.setattr(sqlite_copies, "_address", {"_sqlite3": 1, "peercore._core": 2}.get)
    assert not sqlite_copies.one_copy(sqlite3.sqlite_version)


def test_where_the_address_is_hidden_the_version_decides(monkeypatch):
    monkeypatch.setattr(sqlite_copies, "_address", {"peercore._core": 2}.get)
    assert sqlite_copies.one_copy(sqlite3.sqlite_version)
    assert not sqlite_copies.one_copy("3.7.0")


def test_an_address_is_unknown_where_nothing_can_be_asked(monkeypatch):
    assert sqlite_copies._address("no_such_module") is None
    assert sqlite_copies._address("sys") is None
    monkeypatch.setattr(sqlite_copies.importlib, "import_module", lambda name: types.SimpleNamespace(__file__="/none"))
    assert sqlite_copies._address("anything") is None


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
