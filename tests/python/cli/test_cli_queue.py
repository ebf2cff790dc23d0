"""The queue commands that read: ls, inspect, stats, export. What they show, and that they leave the file alone."""

import json
import shutil
import sqlite3

import pytest
from queue_command import COLUMNS, LATER, LONG_AGO, call, database, digest, insert, lines, make_file, mixed_file, rows

READING = [["ls"], ["ls", "--json"], ["stats"], ["stats", "--json"], ["export"], ["inspect"], ["inspect", "--json"]]


@pytest.fixture
def file(tmp_path):
    return mixed_file(tmp_path / "queue.db")


def words(command, file, message_id="p1"):
    """Return the words of a reading command on `file`."""
    name, *options = command
    return [name, file, *([message_id] if name == "inspect" else []), *options]


def listed(capsys, *arguments):
    assert call("ls", *arguments, "--json") == 0
    return [record["message_id"] for record in lines(capsys.readouterr().out)]


def test_ls_shows_a_line_for_each_message_in_order(capsys, file):
    assert call("ls", file) == 0
    header, *found = capsys.readouterr().out.splitlines()
    columns = ["message", "recipient", "type", "prio", "status", "failures", "created", "next", "try", "payload"]
    assert header.split() == columns
    assert [line.split()[0] for line in found] == ["p1", "p2", "d1", "f1", "f2", "x1"]
    assert found[1].split()[:6] == ["p2", "carol", "note", "1", "pending", "1/5"]
    assert LATER[:19] in found[1]
    assert found[0].endswith('{"text": "gr\\u00fc\\u00df"}')


def test_ls_counts_the_failure_that_was_the_last(capsys, tmp_path):
    given_up = {"status": "failed", "retry_count": 4, "max_retries": 5}
    call("ls", make_file(tmp_path / "queue.db", {"message_id": "f1", **given_up}))
    assert "5/5" in capsys.readouterr().out


def test_ls_of_an_empty_queue_prints_nothing(capsys, tmp_path):
    assert call("ls", make_file(tmp_path / "empty.db")) == 0
    assert capsys.readouterr() == ("", "")


def test_ls_as_json_has_every_column_as_stored(capsys, file):
    assert call("ls", file, "--json") == 0
    first = lines(capsys.readouterr().out)[0]
    stored = rows(file, ", ".join(COLUMNS))[0]
    assert [first[name] for name in COLUMNS] == list(stored)
    assert list(first)[: len(COLUMNS)] == COLUMNS
    assert {name: first[name] for name in set(first) - set(COLUMNS)} == {
        "failed_at": None, "lease_owner": None, "lease_until": None,
    }  # fmt: skip


@pytest.mark.integration
@pytest.mark.parametrize(
    ("options", "expected"),
    [
        (["--status", "failed"], ["f1", "f2"]),
        (["--status", "parked"], ["x1"]),
        (["--recipient", "carol"], ["p2", "f2"]),
        (["--recipient", "carol", "--status", "pending"], ["p2"]),
        (["--recipient", "nobody"], []),
        (["--older-than", "7d"], ["d1", "f1"]),
        (["--older-than", "2w", "--limit", "1"], ["d1"]),
        (["--older-than", "36500d"], []),
        (["--older-than", " 1.5 Days"], ["d1", "f1"]),
        (["--older-than", "1h 30min"], ["d1", "f1"]),
        (["--older-than", "1s5000w"], []),
        (["--status", "FAILED"], ["f1", "f2"]),
        (["--status", "dead"], ["f1", "f2"]),
        (["--limit", "0"], []),
        (["--limit", "4"], ["p1", "p2", "d1", "f1"]),
    ],
)
def test_filters_choose(options, expected, capsys, file):
    assert listed(capsys, file, *options) == expected
    assert call("export", file, *options) == 0
    assert [record["message_id"] for record in lines(capsys.readouterr().out)] == expected


def test_every_page_is_listed_once(capsys, tmp_path):
    count = 1501  # three pages and one message
    file = make_file(tmp_path / "long.db", *({"message_id": f"m{n}"} for n in range(count)))
    assert listed(capsys, file) == [f"m{n}" for n in range(count)]
    assert listed(capsys, file, "--limit", "1000") == [f"m{n}" for n in range(1000)]
    assert listed(capsys, file, "--limit", "1001")[-1] == "m1000"


def test_age_is_what_sql_makes_of_the_text_so_that_purge_deletes_what_ls_lists(capsys, tmp_path):
    file = make_file(
        tmp_path / "queue.db",
        {"message_id": "number", "created_at": 5},
        {"message_id": "words", "created_at": "once upon a time"},
        {"message_id": "none", "created_at": None},
        {"message_id": "blob", "created_at": b"2020"},
        {"message_id": "precise", "created_at": "2020-01-01 00:00:00.000001+00:00"},
        {"message_id": "plain", "created_at": LONG_AGO},
    )
    old = listed(capsys, file, "--older-than", "1d")
    assert old == ["number", "precise", "plain"]
    assert call("purge", file, "--older-than", "1d", "--status", "pending", "--yes") == 0
    assert [row[0] for row in rows(file)] == ["words", "none", "blob"]


@pytest.mark.parametrize("age", ["", "7", "d", "-1d", "1M", "1y", "1,5d", "1h30", "99999999999d", "٣d"])
def test_an_age_that_makes_no_sense_is_wrong_usage(age, capsys, file):
    assert call("ls", file, "--older-than", age) == 2
    assert capsys.readouterr().out == ""


def test_inspect_shows_all_of_a_message(capsys, file):
    with database(file) as connection:
        connection.execute(
            "INSERT INTO delivery_attempts (message_id, success, error_message) VALUES ('f1', 0, 'lost')"
        )
        connection.execute("INSERT INTO delivery_attempts (message_id, success) VALUES ('f1', 1)")
    assert call("inspect", file, "f1") == 0
    printed = capsys.readouterr().out
    for expected in ("message_id", "f1", "alice", "failed", "no route", '"n": 1', "lost", "delivered", LONG_AGO):
        assert expected in printed
    assert call("inspect", file, "f1", "--json") == 0
    shown = json.loads(capsys.readouterr().out)
    assert shown["message"]["error_message"] == "no route"
    assert [attempt["error_message"] for attempt in shown["attempts"]] == ["lost", None]


def test_inspect_takes_any_message_also_one_that_is_not_readable(capsys, tmp_path):
    file = make_file(
        tmp_path / "queue.db",
        {"message_id": "broken", "payload": '{"n": '},
        {"message_id": "tokens", "payload": '{"n": NaN}'},
        {"message_id": "deep", "payload": "[" * 100_000},
        {"message_id": "parked", "status": "parked"},
        {"message_id": "number", "created_at": 3.5},
    )
    for message_id in ("broken", "tokens", "deep", "parked", "number"):
        assert call("inspect", file, message_id) == 0
        printed = capsys.readouterr().out
        assert message_id in printed
        assert ("not JSON" in printed) is (message_id in ("broken", "deep"))


def test_inspect_of_an_unknown_message_fails(capsys, file):
    assert call("inspect", file, "no\x1bsuch") == 1
    assert capsys.readouterr() == ("", f"peercore queue inspect: no message 'no\\x1bsuch' in {file}\n")


def test_inspect_shows_who_delivers(capsys, file):
    with database(file) as connection:
        connection.execute(
            "CREATE TABLE peercore_leases (message INTEGER PRIMARY KEY, recipient_id TEXT NOT NULL, "
            "owner TEXT NOT NULL, until TEXT NOT NULL)"
        )
        connection.execute("INSERT INTO peercore_leases VALUES (1, 'bob', 'worker-7', ?)", [LATER])
    assert call("inspect", file, "p1") == 0
    printed = capsys.readouterr().out
    assert "worker-7" in printed
    assert LATER in printed


def test_stats_count_by_status_and_recipient(capsys, file):
    assert call("stats", file, "--json") == 0
    found = json.loads(capsys.readouterr().out)
    assert found.pop("oldest_pending") == rows(file, "created_at")[0][0]
    assert found == {
        "file": str(file),
        "bytes": file.stat().st_size,
        "total_messages": 6,
        "pending": 2,
        "delivered": 1,
        "failed": 2,
        "other": 1,
        "by_recipient": {"bob": 1, "carol": 1},
    }
    assert call("stats", file) == 0
    printed = capsys.readouterr().out.split()
    assert printed[printed.index("delivered") + 1] == "1"
    assert printed[printed.index("carol") + 1] == "1"


def test_stats_name_the_recipients_with_the_most_messages(capsys, tmp_path):
    waiting = [{"message_id": f"{n}-{k}", "recipient_id": f"r{n:02}"} for n in range(30) for k in range(n)]
    assert call("stats", make_file(tmp_path / "queue.db", *waiting)) == 0
    printed = capsys.readouterr().out
    assert "r29" in printed
    assert "r09" not in printed
    assert "and 9 more recipients" in printed


def test_stats_of_an_empty_queue(capsys, tmp_path):
    assert call("stats", make_file(tmp_path / "queue.db")) == 0
    assert "by recipient" not in capsys.readouterr().out


@pytest.mark.parametrize("command", READING, ids=" ".join)
def test_reading_commands_leave_the_file_and_its_folder_as_they_are(command, capsys, file):
    before, folder = digest(file), sorted(file.parent.iterdir())
    file.chmod(0o400)
    stamp = file.stat().st_mtime_ns
    assert call(*words(command, file)) == 0
    assert (digest(file), sorted(file.parent.iterdir()), file.stat().st_mtime_ns) == (before, folder, stamp)


@pytest.mark.parametrize("command", READING, ids=" ".join)
def test_reading_commands_make_no_file(command, capsys, tmp_path):
    missing = tmp_path / "folder" / "queue.db"
    assert call(*words(command, missing)) == 1
    name = command[0]
    assert capsys.readouterr() == ("", f"peercore queue {name}: no such file: {missing}\n")
    assert not missing.parent.exists()


def test_the_default_file_is_the_services_own(capsys, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    assert call("ls") == 1
    assert "no such file: data/offline_queue.db" in capsys.readouterr().err
    (tmp_path / "data").mkdir()
    mixed_file(tmp_path / "data" / "offline_queue.db")
    for arguments in (["ls"], ["stats"], ["export"], ["inspect", "p1"]):
        assert call(*arguments) == 0


@pytest.mark.integration
@pytest.mark.parametrize("command", [*READING, ["purge", "--all"], ["replay", "--all"]], ids=" ".join)
@pytest.mark.parametrize("kind", ["folder", "text", "foreign", "newer", "truncated"])
def test_what_is_no_queue_file_is_refused_and_left_alone(kind, command, capsys, tmp_path):
    path = tmp_path / "thing.db"
    if kind == "folder":
        path.mkdir()
    elif kind == "text":
        path.write_text("no database " * 100)
    else:
        with database(path) as connection:
            connection.executescript(
                {"newer": "PRAGMA user_version = 9"}.get(kind, "CREATE TABLE messages (body TEXT)")
            )
        if kind == "truncated":
            path.unlink()
            path.write_bytes(mixed_file(tmp_path / "whole.db").read_bytes()[:6000])
    before = None if kind == "folder" else digest(path)
    assert call(*words(command, path)) == 1
    printed = capsys.readouterr()
    assert printed.out == ""
    assert len(printed.err.splitlines()) == 1
    assert str(path) in printed.err
    assert kind == "folder" or digest(path) == before


def test_additional_columns_and_tables_of_others_do_not_matter(capsys, file):
    with database(file) as connection:
        connection.execute("ALTER TABLE messages ADD COLUMN colour TEXT")
        connection.execute("CREATE TABLE colours (name TEXT)")
        insert(connection, message_id="red", colour="red")
    assert listed(capsys, file)[-1] == "red"


def test_a_file_in_wal_mode_is_read(capsys, file):
    with database(file) as connection:
        assert connection.execute("PRAGMA journal_mode = wal").fetchone()[0] == "wal"
    before = digest(file)
    assert len(listed(capsys, file)) == 6
    assert digest(file) == before


def test_a_file_that_waits_for_recovery_is_left_alone_and_explained(capsys, file, tmp_path):
    crashed = tmp_path / "crashed.db"
    connection = sqlite3.connect(file, isolation_level=None)
    try:
        connection.execute("PRAGMA cache_size = 1")  # pages of the open transaction go to the file
        connection.execute("BEGIN IMMEDIATE")
        connection.execute("UPDATE messages SET payload = ?", ["x" * 20_000])
        shutil.copy(file, crashed)
        shutil.copy(f"{file}-journal", f"{crashed}-journal")
    finally:
        connection.close()
    before = digest(crashed)
    assert call("ls", crashed) == 1
    assert "a writer did not finish" in capsys.readouterr().err
    assert digest(crashed) == before
    assert call("purge", crashed, "--status", "delivered") == 0
    capsys.readouterr()
    assert listed(capsys, crashed) == ["p1", "p2", "f1", "f2", "x1"]


def test_help_of_every_command(capsys):
    assert call("--help") == 0
    commands = ("ls", "inspect", "stats", "replay", "purge", "export", "import")
    printed = capsys.readouterr().out
    assert all(f"  {name} " in printed for name in commands)
    assert "Examples:" in printed
    for name in commands:
        assert call(name, "--help") == 0
        assert "--json" in capsys.readouterr().out


@pytest.mark.parametrize(
    "arguments",
    [[], ["nonsense"], ["ls", "a", "b"], ["ls", "--limit", "-1"], ["inspect"], ["inspect", "a", "b", "c"], ["import"]],
    ids=" ".join,
)
def test_wrong_usage_ends_with_2_and_a_word_on_stderr(arguments, capsys):
    assert call(*arguments) == 2
    printed = capsys.readouterr()
    assert printed.err
    assert printed.out == ""


def test_a_locked_file_is_an_error_after_the_busy_wait(capsys, file, monkeypatch):
    from peercore.cli import queue_file

    whole = queue_file.PersistentOfflineQueue
    monkeypatch.setattr(
        queue_file, "PersistentOfflineQueue", lambda path, **options: whole(path, busy_timeout=0.05, **options)
    )
    holder = sqlite3.connect(file, isolation_level=None)
    try:
        holder.execute("BEGIN EXCLUSIVE")
        assert call("stats", file) == 1
    finally:
        holder.close()
    assert "locked" in capsys.readouterr().err
