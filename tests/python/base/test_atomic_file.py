import pytest

from peercore.base.atomic_file import atomic_write


def write(path, data, **options):
    with atomic_write(path, **options) as file:
        file.write(data)


def test_a_replaced_file_keeps_its_permissions(tmp_path):
    path = tmp_path / "file"
    write(path, b"old", mode=0o640)
    write(path, b"new")
    assert (path.read_bytes(), path.stat().st_mode & 0o777) == (b"new", 0o640)


def refuse(status):
    raise InterruptedError(f"{status.st_size} bytes")


@pytest.mark.parametrize(
    ("data", "options", "error", "text"),
    [
        ("no bytes", {}, TypeError, "bytes"),
        (b"new", {"overwrite": False}, FileExistsError, "file'$"),
        (b"new", {"before_rename": refuse}, InterruptedError, "3 bytes"),
    ],
)
def test_a_failure_leaves_the_old_file_and_nothing_else(tmp_path, data, options, error, text):
    path = tmp_path / "file"
    path.write_bytes(b"old")
    with pytest.raises(error, match=text):
        write(path, data, **options)
    assert [each.read_bytes() for each in tmp_path.iterdir()] == [b"old"]
