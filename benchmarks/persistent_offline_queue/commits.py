"""How many commits a message takes, counted in the file."""

from __future__ import annotations

import itertools
from pathlib import Path

from peercore.bench.persistent_offline_queue import JOURNALS, enqueue_name
from peercore.bench.queue_sides import WAITING, WAL, Contender, QueueBench, together
from peercore.bench.report import Row

FSYNCS_PER_COMMIT = {"delete": 4, "wal": 1}
"""peercore's syncs per commit: the rollback journal twice, the database, and the journal's overwritten header; or the
WAL, of which a checkpoint, once per 1000 pages, takes three more. A connection's first commit also syncs the directory.
Counted with strace on SQLite 3.40."""
FSYNCS_V1_2 = {"delete": 4, "wal": 5}
"""The syncs per commit in v1.2, which closes the file each time. It removes the rollback journal without syncing the
folder, so a power loss can undo the commit. In WAL mode it has the only connection, so closing runs a checkpoint."""
_CHANGE_COUNTER = slice(24, 28)


def uses_wal(path: Path) -> bool:
    """Tell whether a queue file is in WAL mode."""
    with path.open("rb") as file:
        return file.read(20)[18] == 2


def commits_in(path: Path) -> int:
    """Return the number of commits a queue file has seen, read from the file itself.

    Rollback journal: the change counter in the header, moved by every writing transaction. WAL: the commit frames of
    the log as it is, which is all of them until the first checkpoint.
    """
    if not uses_wal(path):
        with path.open("rb") as file:
            return int.from_bytes(file.read(100)[_CHANGE_COUNTER], "big")
    wal = path.with_name(path.name + "-wal")
    return _commit_frames(wal.read_bytes()) if wal.exists() else 0


def _commit_frames(log: bytes) -> int:
    """Count frames that end a transaction: of the log's own salt, with the size of the database in pages."""
    page_size, salt = int.from_bytes(log[8:12], "big"), log[16:24]
    commits = 0
    for start in range(32, len(log) - 24 + 1, 24 + page_size):
        frame = log[start : start + 24]
        if frame[8:16] != salt:
            break
        commits += frame[4:8] != bytes(4)
    return commits


def commits_per_message(bench: QueueBench, contender: Contender) -> float:
    """Enqueue so few messages that a WAL still has all of them; return the commits for each."""
    run = bench.loop.run_until_complete
    messages = 3 * contender.waiting if contender.waiting > 1 else 100
    path = bench.disk.copy(bench.templates[contender.journal])
    queue = run(contender.open(path))
    before = commits_in(path)
    run(together(contender.work, queue, range(messages), contender.waiting))
    commits = commits_in(path) - before
    run(contender.close(queue))
    return commits / messages


def commit_rows(bench: QueueBench) -> list[Row]:
    """Commits per message on both sides, for each row of durable enqueue."""
    rows = []
    for journal, waiting in itertools.product(JOURNALS, (WAITING, 1)):
        ours, theirs = bench.pair(journal, waiting)
        # Each of v1.2's operations checkpoints the WAL, which leaves nothing to count.
        there = None if journal == WAL else commits_per_message(bench, theirs)
        note = f"fsyncs per commit: ours {FSYNCS_PER_COMMIT[journal]}, theirs {FSYNCS_V1_2[journal]}"
        name = f"{enqueue_name(journal, waiting)}: commits per message"
        rows.append(Row(name, "", theirs.name, commits_per_message(bench, ours), there, note=note))
    return rows
