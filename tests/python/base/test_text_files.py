"""Users' text files are UTF-8, with or without a byte order mark, and with any line ending."""

from __future__ import annotations

from pathlib import Path

import pytest

from peercore.base.text_files import decode, read_text

TEXT = "seed = grün\n設定\n"


@pytest.mark.parametrize("ending", ["\n", "\r\n", "\r"])
@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
def test_encodings_and_line_endings_give_the_same_text(tmp_path: Path, encoding: str, ending: str) -> None:
    (tmp_path / "saved").write_bytes(TEXT.replace("\n", ending).encode(encoding))
    assert read_text(tmp_path / "saved", 1000) == TEXT


@pytest.mark.parametrize("ending", ["\n", "\r\n", "\r"])
def test_another_encoding_is_refused_with_its_line(ending: str) -> None:
    with pytest.raises(ValueError, match=r"line 2: b'\\xfc' is not UTF-8; save the file as UTF-8"):
        decode(f"seed{ending}grün".encode("cp1252"))


@pytest.mark.parametrize("encoding", ["utf-16", "utf-16-le", "utf-16-be", "utf-32"])
def test_a_wide_encoding_is_refused_with_or_without_a_byte_order_mark(tmp_path: Path, encoding: str) -> None:
    (tmp_path / "saved").write_text("A=1\n", encoding)
    with pytest.raises(ValueError, match="save the file as UTF-8"):
        read_text(tmp_path / "saved", 1000)


def test_the_size_is_bounded(tmp_path: Path) -> None:
    (tmp_path / "full").write_text("1234")
    assert read_text(tmp_path / "full", 4) == "1234"
    with pytest.raises(ValueError, match="longer than 4 bytes"):
        read_text("/dev/zero", 4)
