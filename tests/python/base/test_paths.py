"""The paths that users give."""

from __future__ import annotations

import os
import pwd
from pathlib import Path

import pytest

from peercore.base.paths import user_path


@pytest.fixture(autouse=True)
def _elsewhere(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HOME", "/home/ann")
    monkeypatch.chdir(tmp_path)


@pytest.mark.parametrize(
    "text",
    [
        "postgresql://app:secret@db/agents",
        Path("postgresql://db/agents"),
        Path("data") / "postgresql://app:secret@db/agents",
        ' "postgres://db/agents"\n',
        "DATABASE_URL=postgresql://db/agents",
        "jdbc:postgresql:agents",
        "redis+sentinel://a,b/main",
        "sqlite:///queue.db",
        "host=db dbname=agents",
        "host=/run/postgresql",
        "connect_timeout=5 host = db",
        "Server=db;Database=agents;Pwd=secret",
        "app:secret@db/agents",
        "db.internal:5432/agents",
        "[::1]:6379",
    ],
    ids=str,
)
def test_an_address_is_refused_and_not_shown(text: str | Path) -> None:
    with pytest.raises(ValueError, match="the file must be a path, but looks like the address of a server") as caught:
        user_path("the file", text)
    assert "secret" not in str(caught.value)


@pytest.mark.parametrize(
    "text",
    [
        *("queue.db", ":memory:", "postgres/queue.db", "/srv/host=a/queue.db", "user=alice/queue.db", "./host=db"),
        *("10.0.0.1:8000/queue.db", "ann@example.org.pem", "backup-2026-01-01T10:30:00.db", "a~/b", "~draft.db"),
    ],
)
def test_a_path_stays_as_it_is(text: str) -> None:
    assert user_path("the file", text) == text


def test_a_file_that_exists_is_no_address() -> None:
    Path("node:8000").touch()
    assert user_path("the file", "node:8000") == "node:8000"


@pytest.mark.parametrize("text", [Path("~/a"), "$HOME/a", "${HOME}/a", " ~/a", '"$HOME/a"', " /home/ann/a"], ids=str)
def test_the_home_folder_is_found_without_a_shell(text: str | Path) -> None:
    assert user_path("the file", text) == "/home/ann/a"


@pytest.mark.parametrize(
    ("first", "cause"), [("~nobody-at-all", "no such user"), ("$HOMES", "no variable"), ("${DATA}", "no variable")]
)
def test_what_cannot_be_expanded_is_refused_unless_it_exists(first: str, cause: str) -> None:
    with pytest.raises(ValueError, match=f"the file begins with .*{cause}"):
        user_path("the file", f"{first}/a")
    os.mkdir(first)
    assert user_path("the file", f"{first}/a") == f"{first}/a"


@pytest.mark.parametrize("text", ["~/a", "$HOME/a", " ~/a"])
def test_what_an_earlier_release_stored_there_is_found(text: str, caplog: pytest.LogCaptureFixture) -> None:
    os.makedirs(text)
    assert user_path("the file", text) == text
    assert "Move it to /home/ann/a" in caplog.text


@pytest.mark.parametrize(("text", "literal"), [("~", "~"), ("~/a", "~/a"), ("$HOME/a", "~/a")])
def test_without_a_home_a_tilde_is_rejected_unless_that_directory_exists(
    text: str, literal: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("HOME")
    monkeypatch.setattr(pwd, "getpwuid", {}.__getitem__)
    with pytest.raises(ValueError, match="HOME is not set"):
        user_path("the file", text)
    os.mkdir("~")
    assert user_path("the file", text) == literal
