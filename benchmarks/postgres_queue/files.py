"""``queue export`` and ``queue import`` on a file, beside `sqlite3` and `json`. Those check nothing."""

from __future__ import annotations

import asyncio
import json
import sqlite3
import tempfile
import time
from collections.abc import Callable
from contextlib import closing, redirect_stdout
from functools import partial
from pathlib import Path

from benchmarks.postgres_queue.workloads import Peercore
from peercore.bench.report import Row, compared
from peercore.bench.rounds import ResultsDiffer, Side, interleave
from peercore.cli import queue as commands
from peercore.cli.queue_lines import import_lines

PLAIN = "sqlite3 and json"
EXPORT = "queue export"
IMPORT = "queue import into a file"


async def _create(file: Path, count: int) -> None:
    async with Peercore.open(str(file)) as queue:
        await queue.fill([f"agent-{number % 100}" for number in range(count)], {"task": "summarize", "text": "x" * 200})


def _export(file: Path, lines: Path) -> None:
    with lines.open("w") as output, redirect_stdout(output):
        commands.export(str(file))


def _plain_export(file: Path, lines: Path) -> None:
    with lines.open("w") as output, closing(sqlite3.connect(file)) as database:
        cursor = database.execute("SELECT * FROM messages ORDER BY id")
        names = [column[0] for column in cursor.description]
        output.writelines(json.dumps(dict(zip(names, row, strict=True))) + "\n" for row in cursor)


def _import(file: Path, lines: Path) -> None:
    import_lines(file, str(lines), dry_run=False)


def _plain_import(file: Path, lines: Path) -> None:
    with lines.open() as source, closing(sqlite3.connect(file)) as database, database:
        names = [column[1] for column in database.execute("PRAGMA table_info(messages)") if column[1] != "id"]
        insert = f"INSERT INTO messages ({', '.join(names)}) VALUES (:{', :'.join(names)})"
        database.executemany(insert, map(json.loads, source))


def file_rows(count: int, rounds: int) -> list[Row]:
    """Return both rows, in CPU time for each message."""

    def timed(work: Callable[[Path, Path], None], file: Path) -> float:
        began = time.process_time_ns()
        work(file, lines)
        return (time.process_time_ns() - began) / count

    def import_into_new_file(work: Callable[[Path, Path], None]) -> float:
        with tempfile.TemporaryDirectory() as own:
            asyncio.run(_create(target := Path(own, "target.db"), 0))
            took = timed(work, target)
            with closing(sqlite3.connect(target)) as database:
                if database.execute("SELECT count(*) FROM messages").fetchone() != (count,):
                    raise ResultsDiffer("the export and the import have not copied all messages")
            return took

    with tempfile.TemporaryDirectory() as folder:
        source, lines = Path(folder, "source.db"), Path(folder, "lines.jsonl")
        asyncio.run(_create(source, count))
        sides = [Side("peercore", partial(timed, _export, source)), Side(PLAIN, partial(timed, _plain_export, source))]
        exports = interleave(sides, rounds)
        _export(source, lines)
        works = {"peercore": _import, PLAIN: _plain_import}
        imports = interleave([Side(name, partial(import_into_new_file, work)) for name, work in works.items()], rounds)
    return [compared(IMPORT, PLAIN, imports), compared(EXPORT, PLAIN, exports)]
