"""The past that the benchmark of a mesh's history makes up."""

from __future__ import annotations

import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

from benchmarks.mesh.past import OPTIONS, add_past, found_pair
from peercore import Mesh

pytestmark = [pytest.mark.integration, pytest.mark.extended]

SIZES = {"statements": "record", "notes": "record", "promised_names": "name", "records": "has_left", "uses": "ticket"}


def sizes_of_rows(folder: Path) -> dict[str, list[int]]:
    with closing(sqlite3.connect(folder / "mesh.db")) as db:
        return {
            table: sorted(size for (size,) in db.execute(f"SELECT length({column}) FROM {table}"))
            for table, column in SIZES.items()
        }


@pytest.mark.parametrize("are_removed", [False, True])
async def test_the_signed_past_is_what_a_real_join_leaves(tmp_path: Path, are_removed: bool) -> None:
    signed, real = ((tmp_path / each / "founder", tmp_path / each / "neighbour") for each in ("signed", "real"))
    await found_pair(*signed)
    await add_past(signed, 1, "memory://nobody", are_removed=are_removed)
    await found_pair(*real)
    async with Mesh(real[0], **OPTIONS) as founder:
        async with Mesh(tmp_path / "worker", join=await founder.invite("worker-0"), name="worker-0", **OPTIONS):
            pass
        if are_removed:
            await founder.remove("worker-0")
    assert sizes_of_rows(signed[0]) == sizes_of_rows(real[0])
