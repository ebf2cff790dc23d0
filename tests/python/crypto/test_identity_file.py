"""An identity's file: who may read it, what may be in it, and what a failed write leaves behind."""

from __future__ import annotations

import base64
import errno
import os
import stat
from pathlib import Path
from typing import Any

import pytest

from peercore.identity import Identity

SEED = bytes(range(32))

# RFC 8410, section 10.3, and the public key of section 10.1.
PUBLISHED = (
    "-----BEGIN PRIVATE KEY-----\n"
    "MC4CAQAwBQYDK2VwBCIEINTuctv5E1hK1bbY8fdp+K06/nwoy/HU++CXqI9EdVhC\n"
    "-----END PRIVATE KEY-----\n"
)
PUBLISHED_PUBLIC_KEY = bytes.fromhex("19bf44096984cdfe8541bac167dc3b96c85086aa30b6b6cb0c5c38ad703166e1")


def written(path: Path, text: str, mode: int = 0o600) -> Path:
    path.write_text(text, encoding="utf-8")
    path.chmod(mode)
    return path


def test_a_saved_identity_is_loaded_again(tmp_path: Path) -> None:
    identity = Identity.create()
    identity.save(tmp_path / "key.pem")
    assert Identity.load(tmp_path / "key.pem") == identity
    assert Identity.load(str(tmp_path / "key.pem")).export_seed() == identity.export_seed()


def test_it_is_the_form_that_openssl_writes(tmp_path: Path) -> None:
    path = written(tmp_path / "key.pem", PUBLISHED)
    identity = Identity.load(path)
    assert identity.public_key == PUBLISHED_PUBLIC_KEY
    identity.save(tmp_path / "copy.pem")
    assert (tmp_path / "copy.pem").read_text(encoding="ascii") == PUBLISHED


@pytest.mark.parametrize("umask", [0o000, 0o022, 0o777])
def test_only_the_owner_may_read_it(tmp_path: Path, umask: int) -> None:
    before = os.umask(umask)
    try:
        Identity.create().save(tmp_path / "key.pem")
    finally:
        os.umask(before)
    assert stat.S_IMODE((tmp_path / "key.pem").stat().st_mode) == 0o600
    assert [path.name for path in tmp_path.iterdir()] == ["key.pem"]


def test_an_existing_file_is_kept_unless_asked(tmp_path: Path) -> None:
    first, second = Identity.create(), Identity.create()
    first.save(tmp_path / "key.pem")
    with pytest.raises(FileExistsError, match=r"File exists: '[^']*/key.pem'$"):
        second.save(tmp_path / "key.pem")
    with pytest.raises(FileNotFoundError, match=r"'[^']*/folder'$"):
        second.save(tmp_path / "folder" / "key.pem")
    assert Identity.load(tmp_path / "key.pem") == first
    second.save(tmp_path / "key.pem", overwrite=True)
    assert Identity.load(tmp_path / "key.pem") == second
    assert len(list(tmp_path.iterdir())) == 1


def test_overwriting_an_open_file_closes_it_to_others(tmp_path: Path) -> None:
    path = written(tmp_path / "key.pem", "anything", 0o644)
    Identity.create().save(path, overwrite=True)
    assert stat.S_IMODE(path.stat().st_mode) == 0o600


@pytest.mark.parametrize("mode", [0o640, 0o604, 0o660, 0o610, 0o602])
def test_a_file_open_to_others_is_refused(tmp_path: Path, mode: int) -> None:
    path = written(tmp_path / "key.pem", PUBLISHED, mode)
    with pytest.raises(PermissionError, match=f"mode {mode:04o}.*chmod 600"):
        Identity.load(path)


@pytest.mark.parametrize(
    "text",
    [
        "",
        "no key",
        PUBLISHED[:-30],
        PUBLISHED.replace("MC4C", "MC4D"),
        PUBLISHED.replace("MC4C", "MC4*"),
        PUBLISHED.replace("VhC\n", "Vg=\n"),
        PUBLISHED.replace("PRIVATE", "PUBLIC"),
        PUBLISHED + PUBLISHED,
        "x" * 100_000,
        "-----BEGIN PRIVATE KEY-----\n-----END PRIVATE KEY-----\n",
        "-----BEGIN PRIVATE KEY-----",
        "ÿ" * 50,
    ],
)
def test_other_content_is_refused_without_showing_it(tmp_path: Path, text: str) -> None:
    path = written(tmp_path / "key.pem", text)
    with pytest.raises(ValueError, match="no Ed25519 private key") as caught:
        Identity.load(path)
    assert "MC4" not in str(caught.value)
    assert caught.value.__cause__ is None


CERTIFICATE = "-----BEGIN CERTIFICATE-----\n" + "QUJD\n" * 2000 + "-----END CERTIFICATE-----\n"
# RFC 8410, section 10.3: the same key with an attribute and its public key.
WITH_PUBLIC_KEY = """-----BEGIN PRIVATE KEY-----
MHICAQEwBQYDK2VwBCIEINTuctv5E1hK1bbY8fdp+K06/nwoy/HU++CXqI9EdVhC
oB8wHQYKKoZIhvcNAQkJFDEPDA1DdXJkbGUgQ2hhaXJzgSEAGb9ECWmEzf6FQbrB
Z9w7lshQhqowtrbLDFw4rXAxZuE=
-----END PRIVATE KEY-----"""
FORMS = {
    "CRLF": PUBLISHED.replace("\n", "\r\n").encode(),
    "BOM": PUBLISHED.encode("utf-8-sig"),
    "text around": f"Bag Attributes\n  clé\n{PUBLISHED}ED25519 Private-Key:\npriv:\n  d4:ee\n".encode(),
    "certificates": (CERTIFICATE + PUBLISHED + CERTIFICATE).encode(),
    "with public key": WITH_PUBLIC_KEY.encode(),
    "DER": base64.b64decode(PUBLISHED.split("\n")[1]),
}


@pytest.mark.parametrize("form", FORMS)
def test_the_key_is_found_however_the_file_was_saved(tmp_path: Path, form: str) -> None:
    path = written(tmp_path / "key.pem", "")
    path.write_bytes(FORMS[form])
    assert Identity.load(path).public_key == PUBLISHED_PUBLIC_KEY


def test_utf_16_is_refused_with_advice(tmp_path: Path) -> None:
    path = written(tmp_path / "key.pem", "")
    path.write_text(PUBLISHED, "utf-16")
    with pytest.raises(ValueError, match=r"key\.pem.*save the file as UTF-8"):
        Identity.load_or_create(path)


def test_what_is_no_file_is_refused(tmp_path: Path) -> None:
    os.mkfifo(tmp_path / "pipe", 0o600)
    with pytest.raises(ValueError, match="not a regular file"):
        Identity.load(tmp_path / "pipe")
    with pytest.raises(ValueError, match="not a regular file"):
        Identity.load(tmp_path)
    with pytest.raises(FileNotFoundError):
        Identity.load(tmp_path / "missing")


@pytest.mark.parametrize("step", ["fsync", "link", "replace"])
def test_a_failed_save_leaves_the_folder_as_it_was(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, step: str) -> None:
    first = Identity.create()
    first.save(tmp_path / "key.pem")

    def fail(*args: Any, **kwargs: Any) -> None:
        raise OSError(28, "No space left on device")

    monkeypatch.setattr(os, step, fail)
    with pytest.raises(OSError, match="No space"):
        Identity.create().save(tmp_path / ("other.pem" if step == "link" else "key.pem"), overwrite=step != "link")
    monkeypatch.undo()
    assert [path.name for path in tmp_path.iterdir()] == ["key.pem"]
    assert Identity.load(tmp_path / "key.pem") == first


def test_a_missing_folder_is_an_error(tmp_path: Path) -> None:
    with pytest.raises(FileNotFoundError):
        Identity.create().save(tmp_path / "missing" / "key.pem")


def test_a_name_without_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    Identity.from_seed(SEED).save("key.pem")
    assert Identity.load("key.pem").export_seed() == SEED


def test_a_tilde_is_the_home_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    monkeypatch.chdir(tmp_path)
    made = Identity.load_or_create("~/node.pem")
    made.save(Path("~/copy.pem"))
    assert Identity.load("~/copy.pem") == Identity.load(tmp_path / "home" / "node.pem") == made
    assert [each.name for each in tmp_path.iterdir()] == ["home"]


def test_only_a_new_key_file_is_announced(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    made = Identity.load_or_create(tmp_path / "node.pem")
    Identity.load_or_create(tmp_path / "node.pem")
    assert caplog.messages == [f"Created the key file {tmp_path / 'node.pem'} for the new peer id {made.peer_id}."]


def test_a_full_disk_leaves_no_key_and_names_the_file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def no_room(descriptor: int) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(os, "fsync", no_room)
    with pytest.raises(OSError, match=r"No space left.*new\.pem'"):
        Identity.load_or_create(tmp_path / "new.pem")
    assert os.listdir(tmp_path) == []


@pytest.mark.parametrize("call", [Identity.load, Identity.load_or_create])
def test_the_text_of_a_key_is_no_path(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, call) -> None:
    monkeypatch.chdir(tmp_path)
    Identity.create().save("key.pem")
    text = Path("key.pem").read_text()
    with pytest.raises(ValueError, match="the text of a key") as caught:
        call(text)
    assert text.splitlines()[1] not in str(caught.value)
    assert os.listdir() == ["key.pem"]
