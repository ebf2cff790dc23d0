"""Every command reads a path as a shell's user means it, also where no shell has expanded it."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from peercore import Identity, cli

pytestmark = pytest.mark.integration


@pytest.fixture
def home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Return the home folder. The working folder is another one, and empty."""
    for name in ("home", "here"):
        (tmp_path / name).mkdir()
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    monkeypatch.chdir(tmp_path / "here")
    return tmp_path / "home"


def call(*words: str) -> int:
    try:
        return cli.main(words)
    except SystemExit as ended:
        return int(ended.code or 0)


def test_a_tilde_is_the_home_folder(home: Path, capsys: pytest.CaptureFixture[str]) -> None:
    key = Identity.load_or_create(home / "laptop.pem")
    assert call("agent", "id", "--identity=~/laptop.pem") == 0
    assert capsys.readouterr().out == key.peer_id + "\n"
    (home / "registry.json").write_text('{"services": []}')
    assert call("registry", "ls", "~/registry.json") == 0
    assert call("registry", "show", "~/registry.json", "nobody") == 1
    assert "no agent" in capsys.readouterr().err
    assert os.listdir() == []


def test_a_path_that_must_exist_is_looked_for_in_the_home_folder(
    home: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    (home / "file").touch()
    assert call("doctor", "~/file") == 2
    assert "is a file" in capsys.readouterr().err


def test_a_leading_dot_keeps_a_tilde(home: Path) -> None:
    assert call("agent", "id", "--identity", "./~/key.pem") == 0
    assert (os.listdir(home), os.listdir("~")) == ([], ["key.pem"])


@pytest.mark.parametrize(
    ("word", "cause"),
    [("postgresql://app:secret@db/keys", "address"), ("host=db password=secret", "address"), ("", "empty")],
)
def test_what_is_no_path_is_wrong_usage(word: str, cause: str, home: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert call("agent", "id", "--identity", word) == 2
    said = capsys.readouterr().err.splitlines()[-1]
    assert "--identity" in said
    assert cause in said
    assert "secret" not in said
    assert os.listdir() == []


def test_a_new_key_file_is_announced_on_stderr(home: Path) -> None:
    command = [sys.executable, "-m", "peercore", "agent", "id", "--identity", "~/new.pem"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=True)
    assert done.stderr == f"Created the key file {home / 'new.pem'} for the new peer id {done.stdout.strip()}.\n"
