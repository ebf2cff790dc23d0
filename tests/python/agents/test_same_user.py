"""The proof that two processes run as the same user, in the form of each build."""

import os
import secrets

import pytest
from privileges import skip_unprivileged

from peercore.base.platform import same_user
from peercore.base.platform.same_user import is_proven, proving

NOBODY = 65534


@pytest.fixture
def folder(tmp_path, monkeypatch):
    """The directory of the POSIX build's proofs, which are then used on either build."""
    monkeypatch.setattr(same_user, "POSIX", True)
    monkeypatch.setattr(same_user, "_BASE", str(tmp_path))
    return tmp_path / f"peercore-proofs-{os.geteuid()}"


def test_a_proof_holds_for_its_name_and_during_its_block():
    name = f"peercore-{secrets.token_hex(8)}"
    assert not is_proven(name)
    with proving(name):
        assert (is_proven(name), is_proven(name), is_proven(f"{name}0")) == (True, True, False)
    assert not is_proven(name)


def test_the_file_is_removed_and_one_that_is_left_behind_proves_nothing(folder):
    with proving("name"):
        assert is_proven("name")
    assert not list(folder.iterdir())
    (folder / "name").touch()
    assert not is_proven("name")


@pytest.mark.parametrize("mode", [0o710, 0o701, 0o1777])
def test_a_directory_that_others_may_enter_proves_nothing(folder, mode):
    with proving("name"):
        folder.chmod(mode)
        assert not is_proven("name")


def test_a_link_in_place_of_the_directory_proves_nothing(folder):
    with proving("name"):
        folder.symlink_to(folder.rename(folder.with_name("elsewhere")))
        assert not is_proven("name")


@pytest.mark.parametrize("given_away", [".", "name"])
def test_what_another_user_owns_proves_nothing(folder, given_away):
    if os.geteuid() != 0:
        skip_unprivileged("only root can give a file away")
    with proving("name"):
        os.chown(folder / given_away, NOBODY, -1)
        assert not is_proven("name")
