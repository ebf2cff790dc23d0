"""The persistent queues that the parity tests run on, each with a folder and a clock of its own."""

from __future__ import annotations

import contextlib
import importlib
import sqlite3
from collections.abc import Awaitable, Iterable
from dataclasses import dataclass, field
from datetime import UTC, datetime
from pathlib import Path
from types import ModuleType, SimpleNamespace
from typing import Any

from peercore.bench.baseline import load_file

BASELINE = "baseline"
NATIVE = "native"
NATIVE_V1_2 = "native, compat v1.2"
SIDES = (BASELINE, NATIVE, NATIVE_V1_2)

NOW = 1_800_000_000.25
HOUR = 3600.0
DAY = 24 * HOUR

# v1.2's schema.
SCHEMA = (
    """CREATE TABLE messages (id INTEGER PRIMARY KEY AUTOINCREMENT, message_id TEXT UNIQUE NOT NULL,
      sender_id TEXT NOT NULL, recipient_id TEXT NOT NULL, message_type TEXT NOT NULL, payload TEXT NOT NULL,
      priority INTEGER DEFAULT 5,
      created_at TIMESTAMP DEFAULT CURRENT_TIMESTAMP, expires_at TIMESTAMP, status TEXT DEFAULT 'pending',
      retry_count INTEGER DEFAULT 0, max_retries INTEGER DEFAULT 5, next_retry_at TIMESTAMP, delivered_at TIMESTAMP,
      error_message TEXT)""",
    "CREATE INDEX idx_recipient_status ON messages(recipient_id, status)",
    "CREATE INDEX idx_next_retry ON messages(next_retry_at, status)",
    "CREATE INDEX idx_expires ON messages(expires_at)",
    """CREATE TABLE peers (peer_id TEXT PRIMARY KEY, status TEXT DEFAULT 'offline', last_seen TIMESTAMP,
      last_heartbeat TIMESTAMP, endpoint TEXT, metadata TEXT)""",
    """CREATE TABLE delivery_attempts (id INTEGER PRIMARY KEY AUTOINCREMENT, message_id TEXT NOT NULL,
      attempted_at TIMESTAMP DEFAULT CURRENT_TIMESTAMP, success BOOLEAN, error_message TEXT,
      FOREIGN KEY (message_id) REFERENCES messages(message_id))""",
)

_baseline = load_file(Path(__file__).parents[3] / "benchmarks" / "baseline" / "persistent_offline_queue.py")


class ManualClock:
    """Epoch seconds that only the test moves."""

    def __init__(self) -> None:
        self.now = NOW

    def __call__(self) -> float:
        return self.now


@dataclass
class Side:
    """One implementation: its module, and how to make its queues on `clock` in `folder`."""

    name: str
    module: ModuleType
    folder: Path
    clock: ManualClock = field(default_factory=ManualClock)
    made: list[Any] = field(default_factory=list)

    @property
    def path(self) -> Path:
        """The file of the queues that name no other."""
        return self.folder / "queue.db"

    @property
    def options(self) -> dict[str, Any]:
        """Options of this side's queues."""
        if self.name == BASELINE:
            return {}
        return {"clock": self.clock, **({"compat": "v1.2"} if self.name == NATIVE_V1_2 else {})}

    def queue(self, path: Path | None = None) -> Any:
        self.made.append(self.module.PersistentOfflineQueue(str(path or self.path), **self.options))
        return self.made[-1]

    async def close(self) -> None:
        """Close every queue that was made."""
        for queue in self.made:
            await queue.close()

    def execute(self, sql: str, *parameters: Any) -> list[Any]:
        """Run one statement on the file with plain sqlite3; its rows."""
        with contextlib.closing(sqlite3.connect(self.path)) as connection, connection:
            return connection.execute(sql, parameters).fetchall()

    def rows(self, columns: str, table: str = "messages") -> list[Any]:
        """The chosen columns of a table, in the order of its rows; without the tuple when it is one column."""
        found = self.execute(f"SELECT {columns} FROM {table} ORDER BY rowid")
        return found if "," in columns or columns == "*" else [value for (value,) in found]


def side(name: str, folder: Path) -> Side:
    """Make the side called `name`. The baseline reads the clock of the side made last."""
    if name != BASELINE:
        return Side(name, importlib.import_module("peercore.services.persistent_offline_queue"), folder)
    made = Side(name, _baseline, folder)
    vars(_baseline)["datetime"] = SimpleNamespace(now=lambda zone: datetime.fromtimestamp(made.clock.now, zone))
    return made


def moment(text_or_datetime: Any) -> datetime:
    """The time in a message, which v1.2 gives as text and ours as a datetime, as an aware datetime."""
    if isinstance(text_or_datetime, str):
        text_or_datetime = datetime.fromisoformat(text_or_datetime)
    return text_or_datetime if text_or_datetime.tzinfo else text_or_datetime.replace(tzinfo=UTC)


async def put(queue: Any, recipient: str = "bob", **options: Any) -> str:
    """Enqueue a message of which only what is given matters; its id."""
    return await queue.enqueue("alice", recipient, "note", {"n": 1}, **options)


def ids(messages: Iterable[Any]) -> list[str]:
    """The ids of the messages, in order."""
    return [message.message_id for message in messages]


async def outcome(action: Awaitable[Any]) -> Any:
    """Return the result of an awaitable, or the name of the exception it raises."""
    try:
        return await action
    except Exception as error:
        return type(error).__name__
