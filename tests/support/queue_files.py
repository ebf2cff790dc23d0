"""v1.2 queue files written and read with plain sqlite3, and what the tests of the queue share."""

import contextlib
import os
import sqlite3
import uuid
from datetime import UTC, datetime

TIMEOUT_S = 60  # a safety net; every wait ends on a condition
NOW = 1_800_000_000.0  # 2027-01-15 08:00:00 UTC
HOUR = 3600.0
DAY = 24 * HOUR

# The schema's statements, as v1.2 leaves them in `sqlite_master`.
TABLES = (
    """CREATE TABLE messages (id INTEGER PRIMARY KEY AUTOINCREMENT, message_id TEXT UNIQUE NOT NULL,
  sender_id TEXT NOT NULL, recipient_id TEXT NOT NULL, message_type TEXT NOT NULL, payload TEXT NOT NULL,
  priority INTEGER DEFAULT 5, created_at TIMESTAMP DEFAULT CURRENT_TIMESTAMP, expires_at TIMESTAMP,
  status TEXT DEFAULT 'pending', retry_count INTEGER DEFAULT 0, max_retries INTEGER DEFAULT 5,
  next_retry_at TIMESTAMP, delivered_at TIMESTAMP, error_message TEXT)""",
    """CREATE TABLE peers (peer_id TEXT PRIMARY KEY, status TEXT DEFAULT 'offline', last_seen TIMESTAMP,
  last_heartbeat TIMESTAMP, endpoint TEXT, metadata TEXT)""",
    """CREATE TABLE delivery_attempts (id INTEGER PRIMARY KEY AUTOINCREMENT, message_id TEXT NOT NULL,
  attempted_at TIMESTAMP DEFAULT CURRENT_TIMESTAMP, success BOOLEAN, error_message TEXT,
  FOREIGN KEY (message_id) REFERENCES messages(message_id))""",
)
INDICES = (
    "CREATE INDEX idx_recipient_status ON messages(recipient_id, status)",
    "CREATE INDEX idx_next_retry ON messages(next_retry_at, status)",
    "CREATE INDEX idx_expires ON messages(expires_at)",
)
COLUMNS = [
    *("id", "message_id", "sender_id", "recipient_id", "message_type", "payload", "priority", "created_at"),
    *("expires_at", "status", "retry_count", "max_retries", "next_retry_at", "delivered_at", "error_message"),
]


class WallClock:
    """Epoch seconds that only the test moves."""

    def __init__(self, now=NOW):
        self.now = now

    def __call__(self):
        return self.now

    def advance(self, seconds):
        self.now += seconds


def text_of(epoch_s):
    """The time as v1.2's adapter writes it."""
    return datetime.fromtimestamp(epoch_s, UTC).isoformat(" ")


def created_text_of(epoch_s):
    """The time as CURRENT_TIMESTAMP writes it."""
    return datetime.fromtimestamp(epoch_s, UTC).strftime("%Y-%m-%d %H:%M:%S")


def moment(epoch_s):
    """The time as an aware datetime."""
    return datetime.fromtimestamp(epoch_s, UTC)


def execute(path, sql, *parameters):
    """Run one statement in a transaction of its own; its rows."""
    with contextlib.closing(sqlite3.connect(path, timeout=TIMEOUT_S)) as connection, connection:
        return connection.execute(sql, parameters).fetchall()


def create_file(path):
    """Make an empty v1.2 queue file."""
    if is_url(path):
        return path
    path.parent.mkdir(parents=True, exist_ok=True)
    with contextlib.closing(sqlite3.connect(path)) as connection, connection:
        for statement in (*TABLES, *INDICES):
            connection.execute(statement)
    return path


def insert_rows(path, rows):
    """Insert messages as v1.2 could have left them, in order; each a dict of columns, the rest filled in. Their ids."""
    plain = {"sender_id": "alice", "recipient_id": "bob", "message_type": "note", "payload": '{"n": 1}'}
    plain |= {"created_at": created_text_of(NOW), "expires_at": text_of(NOW + 72 * HOUR)}
    rows = [{"message_id": str(uuid.uuid4()), **plain, **row} for row in rows]
    if is_url(path):
        from queue_servers import store_records

        store_records(path, rows)
    else:
        with contextlib.closing(sqlite3.connect(path, timeout=TIMEOUT_S)) as connection, connection:
            _insert(connection, rows)
    return [row["message_id"] for row in rows]


def _insert(connection, rows):
    for row in rows:
        marks = ", ".join("?" * len(row))
        connection.execute(f"INSERT INTO messages ({', '.join(row)}) VALUES ({marks})", tuple(row.values()))


def is_url(path):
    """Whether the queue is on a server. `create_file`, `insert_rows` and `rows_of` take those too."""
    return str(path).startswith("postgresql://")


def _copy_in_memory(url):
    from queue_servers import records_of

    connection = sqlite3.connect(":memory:")
    connection.execute(f"CREATE TABLE messages ({', '.join(COLUMNS)}, failed_at)")
    _insert(connection, [{name: each[name] for name in (*COLUMNS, "failed_at")} for each in records_of(url)])
    return connection


def insert_row(path, **columns):
    """Insert one message as v1.2 could have left it; its message id."""
    return insert_rows(path, [columns])[0]


def rows_of(path, where="1", *parameters):
    """The messages in the file as dicts, in the order in which they were put in."""
    connection = _copy_in_memory(path) if is_url(path) else sqlite3.connect(path, timeout=TIMEOUT_S)
    with contextlib.closing(connection):
        connection.row_factory = sqlite3.Row
        found = connection.execute(f"SELECT * FROM messages WHERE {where} ORDER BY id", parameters).fetchall()
    return [dict(row) for row in found]


def row_of(path, message_id):
    """The message's row as a dict, or None."""
    return next(iter(rows_of(path, "message_id = ?", message_id)), None)


def update_row(path, message_id, **columns):
    """Change columns of a message behind the queue's back."""
    for name, value in columns.items():
        execute(path, f"UPDATE messages SET {name} = ? WHERE message_id = ?", value, message_id)


def schema_of(path):
    """Every table, index and column of the file, free of layout."""
    found = execute(path, "SELECT type, name, tbl_name, sql FROM sqlite_master ORDER BY type, name")
    return [(kind, name, table, " ".join((sql or "").split()).lower()) for kind, name, table, sql in found]


def columns_of(path, table="messages"):
    """The names of the table's columns, in order."""
    return [row[1] for row in execute(path, f"PRAGMA table_info({table})")]


def pragma(path, name):
    """The value of a pragma of the file."""
    return execute(path, f"PRAGMA {name}")[0][0]


def files_of(path):
    """The database and its journals."""
    return sorted(each.name for each in path.parent.iterdir() if each.name.startswith(path.name))


def open_files(folder):
    """What this process holds open below `folder`."""
    held = []
    for number in os.listdir("/proc/self/fd"):
        with contextlib.suppress(OSError):
            target = os.readlink(f"/proc/self/fd/{number}")
            if target.startswith(str(folder)):
                held.append(target)
    return sorted(held)


def open_handle_count():
    """How many files, pipes and sockets this process holds open."""
    return len(os.listdir("/proc/self/fd")) - 1


def thread_count():
    """How many threads the operating system runs for this process, native ones too."""
    return len(os.listdir("/proc/self/task"))


async def put(queue, recipient="bob", payload=None, **options):
    """Enqueue a message of which only what is given matters; its id."""
    return await queue.enqueue("alice", recipient, "note", {"n": 1} if payload is None else payload, **options)


async def pending(queue, recipient="bob", limit=1_000_000):
    """The ids of the recipient's pending messages, in order."""
    return [message.message_id for message in await queue._get_pending_messages_for_test(recipient, limit)]


@contextlib.contextmanager
def write_lock(path):
    """Hold the file as another process that writes does."""
    connection = sqlite3.connect(path, timeout=TIMEOUT_S, isolation_level=None)
    try:
        connection.execute("BEGIN IMMEDIATE")
        yield connection
    finally:
        with contextlib.suppress(sqlite3.OperationalError):
            connection.execute("ROLLBACK")
        connection.close()
