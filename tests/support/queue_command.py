"""Runs ``python -m peercore queue`` in this process on files made with plain sqlite3, without any queue's help."""

import contextlib
import hashlib
import json
import sqlite3
from pathlib import Path

from peercore import cli

# The schema, as v1.2 makes it.
SCHEMA = """
CREATE TABLE messages (id INTEGER PRIMARY KEY AUTOINCREMENT, message_id TEXT UNIQUE NOT NULL, sender_id TEXT NOT NULL,
  recipient_id TEXT NOT NULL, message_type TEXT NOT NULL, payload TEXT NOT NULL, priority INTEGER DEFAULT 5,
  created_at TIMESTAMP DEFAULT CURRENT_TIMESTAMP, expires_at TIMESTAMP, status TEXT DEFAULT 'pending',
  retry_count INTEGER DEFAULT 0, max_retries INTEGER DEFAULT 5, next_retry_at TIMESTAMP, delivered_at TIMESTAMP,
  error_message TEXT);
CREATE INDEX idx_recipient_status ON messages(recipient_id, status);
CREATE INDEX idx_next_retry ON messages(next_retry_at, status);
CREATE INDEX idx_expires ON messages(expires_at);
CREATE TABLE peers (peer_id TEXT PRIMARY KEY, status TEXT DEFAULT 'offline', last_seen TIMESTAMP,
  last_heartbeat TIMESTAMP, endpoint TEXT, metadata TEXT);
CREATE TABLE delivery_attempts (id INTEGER PRIMARY KEY AUTOINCREMENT, message_id TEXT NOT NULL,
  attempted_at TIMESTAMP DEFAULT CURRENT_TIMESTAMP, success BOOLEAN, error_message TEXT,
  FOREIGN KEY (message_id) REFERENCES messages(message_id));
"""
COLUMNS = [
    "id", "message_id", "sender_id", "recipient_id", "message_type", "payload", "priority", "created_at",
    "expires_at", "status", "retry_count", "max_retries", "next_retry_at", "delivered_at", "error_message",
]  # fmt: skip
LATER, LONG_AGO, YESTERYEAR = "2099-01-01 00:00:00.500000+00:00", "2020-01-01 00:00:00", "2021-01-01 00:00:00+00:00"


def call(*arguments):
    """Run the queue command; return its exit code."""
    try:
        return cli.main(["queue", *map(str, arguments)])
    except SystemExit as ended:
        return ended.code or 0


def database(path):
    """Return a connection to the file, for ``with``; commits and closes at its end."""
    return _Database(path)


class _Database(contextlib.AbstractContextManager):
    def __init__(self, path):
        self._connection = sqlite3.connect(path)
        self._connection.row_factory = sqlite3.Row

    def __enter__(self):
        return self._connection

    def __exit__(self, kind, error, traceback):
        if kind is None:
            self._connection.commit()
        self._connection.close()


def make_file(path, *rows):
    """Make a queue file as v1.2 does, with a message for each dict of columns; return the path."""
    with database(path) as connection:
        connection.executescript(SCHEMA)
        for row in rows:
            insert(connection, **row)
    return Path(path)


def insert(connection, **columns):
    """Insert a message; columns that are not given get plain values."""
    row = {"sender_id": "alice", "recipient_id": "bob", "message_type": "note", "payload": '{"n": 1}'}
    row |= {"expires_at": LATER, **columns}
    names = ", ".join(row)
    marks = ", ".join("?" * len(row))
    connection.execute(f"INSERT INTO messages ({names}) VALUES ({marks})", list(row.values()))


def mixed_file(path):
    """Make a file with two pending, one delivered, two failed messages and one of an unknown status."""
    return make_file(
        path,
        {"message_id": "p1", "payload": '{"text": "gr\\u00fc\\u00df"}'},
        {"message_id": "p2", "recipient_id": "carol", "priority": 1, "retry_count": 1, "next_retry_at": LATER},
        {"message_id": "d1", "status": "delivered", "created_at": LONG_AGO, "delivered_at": YESTERYEAR},
        {"message_id": "f1", "status": "failed", "created_at": LONG_AGO, "retry_count": 4, "error_message": "no route"},
        {"message_id": "f2", "status": "failed", "recipient_id": "carol", "error_message": "refused"},
        {"message_id": "x1", "status": "parked"},
    )


def rows(path, columns="message_id, status", order="id"):
    """Return columns of all messages, one tuple each."""
    with database(path) as connection:
        return [tuple(row) for row in connection.execute(f"SELECT {columns} FROM messages ORDER BY {order}")]


def digest(path):
    """Return what identifies the bytes of a file."""
    return hashlib.sha256(Path(path).read_bytes()).hexdigest()


def lines(text):
    """Return the values of JSON lines."""
    return [json.loads(line) for line in text.splitlines()]
