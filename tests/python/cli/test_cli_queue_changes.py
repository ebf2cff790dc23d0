"""The queue commands that change a file: replay, purge, import. What they change, and when they refuse."""

import io
import json
import sqlite3
import sys

import pytest
from queue_command import LATER, LONG_AGO, call, database, digest, insert, make_file, mixed_file, rows


@pytest.fixture
def file(tmp_path):
    return mixed_file(tmp_path / "queue.db")


def statuses(path):
    return dict(rows(path))


def answer(capsys, *arguments):
    """Run a command with --json and return the one object it prints."""
    assert call(*arguments, "--json") == 0
    return json.loads(capsys.readouterr().out)


class Terminal(io.StringIO):
    """Somebody at the keyboard who types this."""

    def isatty(self):
        return True


# ---- replay


def test_replay_makes_failed_messages_pending_again(capsys, file):
    assert call("replay", file, "--all") == 0
    assert capsys.readouterr().out == "2 messages are pending again.\n"
    assert [name for name, status in statuses(file).items() if status == "pending"] == ["p1", "p2", "f1", "f2"]
    with database(file) as connection:
        f1 = connection.execute("SELECT * FROM messages WHERE message_id = 'f1'").fetchone()
        assert f1["retry_count"] == 0
        assert f1["expires_at"] > LONG_AGO


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        (["--id", "f1"], {"f1"}),
        (["--id", "f1", "--id", "f2"], {"f1", "f2"}),
        (["--recipient", "carol"], {"f2"}),
        (["--recipient", "carol", "--id", "f1"], set()),
        (["--recipient", ""], set()),
        (["--id", "d1", "--id", "p1"], set()),
    ],
)
def test_replay_of_some(options, expected, capsys, file):
    before = statuses(file)
    done = answer(capsys, "replay", file, *options)
    assert done == {"file": str(file), "replayed": len(expected), "dry_run": False}
    assert statuses(file) == before | dict.fromkeys(expected, "pending")


def test_replay_dry_run_changes_nothing(capsys, file):
    before = digest(file)
    assert answer(capsys, "replay", file, "--all", "--dry-run")["replayed"] == 2
    assert call("replay", file, "--id", "f1", "--dry-run") == 0
    assert capsys.readouterr().out == "1 message would be pending again.\n"
    assert digest(file) == before
    assert call("replay", file, "--id", "f1") == 0
    assert capsys.readouterr().out == "1 message is pending again.\n"


# ---- purge


@pytest.mark.parametrize(
    ("options", "gone"),
    [
        (["--status", "failed"], {"f1", "f2"}),
        (["--status", "parked"], {"x1"}),
        (["--recipient", "carol"], {"p2", "f2"}),
        (["--older-than", "30d"], {"d1", "f1"}),
        (["--older-than", "30d", "--status", "failed"], {"f1"}),
        (["--all"], {"p1", "p2", "d1", "f1", "f2", "x1"}),
        (["--recipient", "nobody"], set()),
        (["--recipient", ""], set()),
        (["--id", "p1"], {"p1"}),
        (["--id", "p1", "--id", "f2", "--id", "p1"], {"p1", "f2"}),
        (["--id", "p1", "--id", "f2", "--status", "failed"], {"f2"}),
    ],
)
def test_purge_deletes_what_the_filters_name(options, gone, capsys, file):
    before = statuses(file)
    expected = {}
    for name in gone:
        expected[before[name]] = expected.get(before[name], 0) + 1
    done = answer(capsys, "purge", file, *options)
    deleted = {status: count for status, count in done.pop("deleted").items() if count}
    assert deleted == expected
    assert done == {"file": str(file), "total": len(gone), "dry_run": False}
    assert set(statuses(file)) == set(before) - gone


@pytest.mark.parametrize("unknown", ["p9", ""])
def test_purge_names_an_unknown_id_and_deletes_the_others(unknown, capsys, file):
    assert call("purge", file, "--id", unknown, "--id", "p1", "--id", "p1", "--dry-run") == 1
    assert capsys.readouterr().out == "1 message (1 pending) would be deleted.\n"
    assert call("purge", file, "--id", unknown, "--id", "p1") == 1
    assert f"skipped {unknown!r}: there is no such message" in capsys.readouterr().err
    assert set(statuses(file)) == {"p2", "d1", "f1", "f2", "x1"}


def test_purge_says_what_it_did(capsys, file):
    assert call("purge", file, "--older-than", "30d") == 0
    assert capsys.readouterr().out == "2 messages (1 delivered, 1 failed) deleted.\n"
    assert call("purge", file, "--older-than", "30d") == 0
    assert capsys.readouterr().out == "0 messages deleted.\n"


def test_purge_dry_run_changes_nothing_and_does_not_ask(capsys, file, monkeypatch):
    monkeypatch.setattr(sys, "stdin", Terminal(""))
    before = digest(file)
    assert answer(capsys, "purge", file, "--all", "--dry-run")["total"] == 6
    assert call("purge", file, "--status", "failed", "--dry-run", "--compact") == 0
    assert capsys.readouterr().out == "2 messages (2 failed) would be deleted.\n"
    assert digest(file) == before


@pytest.mark.parametrize("command", ["purge", "replay"])
@pytest.mark.parametrize("options", [[], ["--dry-run"], ["--all", "--recipient", "bob"], ["--all", "--id", "f1"]])
def test_all_messages_are_changed_only_when_somebody_says_all(command, options, capsys, file):
    before = digest(file)
    assert call(command, file, *options) == 2
    assert "--all" in capsys.readouterr().err
    assert digest(file) == before


@pytest.mark.parametrize(("typed", "code", "left"), [("y\n", 0, 4), ("n\n", 1, 6), ("\n", 1, 6), ("", 1, 6)])
def test_purge_asks_on_a_terminal(typed, code, left, capsys, file, monkeypatch):
    monkeypatch.setattr(sys, "stdin", Terminal(typed))
    assert call("purge", file, "--status", "failed") == code
    assert f"Delete 2 messages (2 failed) from {file}?" in capsys.readouterr().err
    assert len(rows(file)) == left


def test_purge_does_not_ask_with_yes(capsys, file, monkeypatch):
    monkeypatch.setattr(sys, "stdin", Terminal(""))
    assert call("purge", file, "--status", "failed", "--yes") == 0
    assert capsys.readouterr().err == ""
    assert len(rows(file)) == 4


def test_purge_can_make_the_file_smaller(capsys, tmp_path):
    path = make_file(
        tmp_path / "queue.db", *({"message_id": f"m{n}", "payload": '"' + "x" * 2000 + '"'} for n in range(200))
    )
    size = path.stat().st_size
    assert call("purge", path, "--all") == 0
    assert path.stat().st_size == size
    assert call("purge", path, "--all", "--compact") == 0
    assert path.stat().st_size < size / 4
    with database(path) as connection:
        insert(connection, message_id="after")
        assert connection.execute("PRAGMA integrity_check").fetchone()[0] == "ok"


@pytest.mark.parametrize("arguments", [["purge", "--all"], ["replay", "--all"]], ids=" ".join)
def test_a_missing_file_is_not_made(arguments, capsys, tmp_path):
    missing = tmp_path / "folder" / "queue.db"
    assert call(arguments[0], missing, *arguments[1:]) == 1
    assert "no such file" in capsys.readouterr().err
    assert not missing.parent.exists()


# ---- export and import


def exported(capsys, path, *options):
    assert call("export", path, *options) == 0
    return capsys.readouterr().out


def without_row_ids(text):
    return [{**json.loads(line), "id": None} for line in text.splitlines()]


def test_import_takes_back_what_export_wrote(capsys, file, tmp_path):
    with database(file) as connection:
        insert(connection, message_id="späte\x1b", payload='{"n": NaN}', priority=None, max_retries=None)
        insert(connection, message_id="broken", payload="{", created_at="2026-01-02 03:04:05.000006+00:00")
    text = exported(capsys, file)
    copy, source = tmp_path / "copy.db", tmp_path / "lines.jsonl"
    source.write_text(text)
    assert call("import", copy, source) == 0
    assert capsys.readouterr().out == "8 messages added, 0 already there.\n"
    assert without_row_ids(exported(capsys, copy)) == without_row_ids(text)
    assert call("import", copy, source) == 0
    assert capsys.readouterr().out == "0 messages added, 8 already there.\n"
    assert answer(capsys, "import", file, source) == {
        "file": str(file), "added": 0, "already_there": 8, "dry_run": False,
    }  # fmt: skip


def test_import_reads_standard_input_and_takes_part_of_a_file(capsys, file, tmp_path, monkeypatch):
    text = exported(capsys, file, "--status", "failed")
    copy = make_file(tmp_path / "copy.db", {"message_id": "f1", "status": "pending"}, {"message_id": "own"})
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(b"\n" + text.encode() + b"\n")))
    assert call("import", copy, "-") == 0
    assert capsys.readouterr().out == "1 message added, 1 already there.\n"
    assert rows(copy) == [("f1", "pending"), ("own", "pending"), ("f2", "failed")]


def test_import_into_the_default_file(capsys, file, tmp_path, monkeypatch):
    (tmp_path / "lines.jsonl").write_text(exported(capsys, file))
    monkeypatch.chdir(tmp_path)
    assert call("import", "lines.jsonl") == 0
    assert len(rows(tmp_path / "data" / "offline_queue.db")) == 6


def test_import_dry_run_changes_and_makes_nothing(capsys, file, tmp_path):
    source = tmp_path / "lines.jsonl"
    source.write_text(exported(capsys, file) * 2)
    copy = make_file(tmp_path / "copy.db", {"message_id": "d1"})
    before = digest(copy)
    assert call("import", copy, source, "--dry-run") == 0
    assert capsys.readouterr().out == "5 messages would be added, 7 already there.\n"
    assert digest(copy) == before
    assert answer(capsys, "import", tmp_path / "new.db", source, "--dry-run")["added"] == 6
    assert not (tmp_path / "new.db").exists()


@pytest.mark.parametrize("options", [[], ["--dry-run"]])
def test_import_refuses_other_content_under_a_known_id(options, capsys, file, tmp_path):
    source = tmp_path / "lines.jsonl"
    source.write_text(exported(capsys, file))
    copy = make_file(tmp_path / "copy.db", {"message_id": "f2", "recipient_id": "carol", "payload": '"other"'})
    before = rows(copy)
    assert call("import", copy, source, *options) == 1
    printed = capsys.readouterr()
    assert printed.out == ""
    assert "f2" in printed.err
    assert rows(copy) == before


@pytest.mark.integration
@pytest.mark.parametrize(
    "wrong",
    [
        "{",
        "[1]",
        '"text"',
        "{}",
        '{"message_id": 5}',
        '{"message_id": "m", "payload": {"$hex": "zz"}}',
        "[" * 100_000,
        b"\xff\xfe",
    ],
    ids=["cut", "list", "text", "no id", "id is a number", "bad hex", "deep", "no UTF-8"],
)
@pytest.mark.parametrize("options", [[], ["--dry-run"]])
def test_import_of_a_wrong_line_names_it_and_takes_nothing(options, wrong, capsys, file, tmp_path):
    good = exported(capsys, file).encode()
    source = tmp_path / "lines.jsonl"
    source.write_bytes(good + (wrong if isinstance(wrong, bytes) else wrong.encode()) + b"\n" + good)
    copy = make_file(tmp_path / "copy.db")
    assert call("import", copy, source, *options) == 1
    printed = capsys.readouterr()
    assert printed.out == ""
    assert len(printed.err.splitlines()) == 1
    assert f"{source}, line 7" in printed.err
    assert rows(copy) == []


@pytest.mark.parametrize(
    "change",
    [{"nonsense": 1}, {"payload": None}, {"priority": [1]}, {"sender_id": {"a": 1}}, {"priority": 2**70}],
    ids=str,
)
def test_import_of_a_record_that_does_not_fit_takes_nothing(change, capsys, file, tmp_path):
    record = json.loads(exported(capsys, file).splitlines()[0])
    source = tmp_path / "lines.jsonl"
    source.write_text(json.dumps(record) + "\n" + json.dumps({**record, "message_id": "second", **change}) + "\n")
    copy = make_file(tmp_path / "copy.db")
    assert call("import", copy, source) == 1
    assert len(capsys.readouterr().err.splitlines()) == 1
    assert rows(copy) == []


def test_import_of_a_missing_file_fails_and_makes_no_queue(capsys, tmp_path):
    assert call("import", tmp_path / "new.db", tmp_path / "missing.jsonl") == 1
    assert "missing.jsonl" in capsys.readouterr().err
    assert not (tmp_path / "new.db").exists()


@pytest.mark.integration
@pytest.mark.parametrize(
    "odd",
    [
        {"expires_at": 12.5},
        {"created_at": b"\x00\xff"},
        {"payload": b"\x00\xff"},
        {"payload": "{broken"},
        {"sender_id": b"alice"},
        {"status": None},
        {"priority": "high", "max_retries": float("inf")},
    ],
    ids=str,
)
@pytest.mark.parametrize("of_0_5", [False, True])
def test_import_takes_whatever_export_writes(capsys, tmp_path, odd, of_0_5):
    path = make_file(tmp_path / "queue.db", {"message_id": "m", **odd})
    source = tmp_path / "lines.jsonl"
    assert call(*(["ls", "--json"] if of_0_5 else ["export"]), path) == 0  # release 0.5 exported what `ls` lists
    source.write_text(capsys.readouterr().out)
    assert call("import", tmp_path / "copy.db", source) == 0
    assert (f"line 1: {next(iter(odd))} is" in capsys.readouterr().err) == of_0_5
    assert rows(tmp_path / "copy.db", "*") == rows(path, "*")


@pytest.mark.parametrize("odd", [{"attempts": 3}, {"attempts": [{}]}, {"recipient_offline": "no"}], ids=str)
def test_import_refuses_a_history_that_it_cannot_read(capsys, tmp_path, odd):
    (tmp_path / "lines").write_text(json.dumps(TYPED | odd))
    assert call("import", tmp_path / "queue.db", tmp_path / "lines") == 1
    assert f"line 1: {next(iter(odd))} is" in capsys.readouterr().err


def test_import_refuses_an_export_that_was_edited_wrongly(capsys, file, tmp_path):
    source = tmp_path / "lines.jsonl"
    source.write_text(exported(capsys, file).replace('"pending"', '"pendign"'))
    assert call("import", tmp_path / "copy.db", source) == 1
    assert "status is 'pendign'" in capsys.readouterr().err


TYPED = {"message_id": "m", "sender_id": "alice", "recipient_id": "bob", "message_type": "note", "payload": "{}"}
NOON = "2031-01-31 12:00:00+00:00"


@pytest.mark.integration
@pytest.mark.parametrize(
    ("column", "typed", "stored"),
    [
        ("expires_at", "2031-01-31T12:00:00Z", NOON),
        ("expires_at", "2031-01-31 07:00:00-05:00", NOON),
        ("expires_at", "2031-01-31t17:30+0530", NOON),
        ("expires_at", "2031-01-31 12:00:00 UTC", NOON),
        ("expires_at", "2031-01-31T12:00:00.123456789Z", "2031-01-31 12:00:00.123456+00:00"),
        ("expires_at", 1927627200, NOON),
        ("expires_at", "1927627200000", NOON),
        ("expires_at", 1927627200.5, "2031-01-31 12:00:00.500000+00:00"),
        ("expires_at", "", None),
        ("created_at", "2031-01-31", "2031-01-31 00:00:00+00:00"),
        ("status", " Pending", "pending"),
        ("status", "DEAD", "failed"),
        ("priority", "1", 1),
        ("priority", 1.5, 1.5),
        ("retry_count", "2.0", 2),
        ("payload", {"é": [1]}, '{"é": [1]}'),
        ("recipient_id", 7, "7"),
    ],
    ids=str,
)
def test_import_stores_a_value_as_it_was_meant(tmp_path, column, typed, stored):
    (tmp_path / "lines").write_text(json.dumps({**TYPED, column: typed}))
    assert call("import", tmp_path / "queue.db", tmp_path / "lines") == 0
    assert rows(tmp_path / "queue.db", column) == [(stored,)]


def test_import_gives_columns_that_are_left_out_their_defaults(tmp_path):
    (tmp_path / "lines").write_text(json.dumps(TYPED))
    assert call("import", tmp_path / "queue.db", tmp_path / "lines") == 0
    columns = "priority, status, retry_count, max_retries, length(created_at), expires_at"
    assert rows(tmp_path / "queue.db", columns) == [(5, "pending", 0, 5, 19, None)]


@pytest.mark.integration
@pytest.mark.parametrize(
    ("column", "typed"),
    [
        ("expires_at", "01/02/2031"),
        ("expires_at", "2031-02-30 00:00:00"),
        ("expires_at", "2031-01-31 12:00:00 EST"),
        ("expires_at", 20310131),
        ("expires_at", 72),
        ("expires_at", False),
        ("status", "pendng"),
        ("priority", True),
        ("priority", float("nan")),
        ("priority", "1,5"),
        ("retry_count", 1.5),
        ("payload", "hello"),
        ("message_id", "first"),
    ],
    ids=str,
)
def test_import_refuses_a_value_with_its_line_and_takes_nothing(capsys, tmp_path, monkeypatch, column, typed):
    monkeypatch.setattr("peercore.cli.queue_lines._BATCH_ROWS", 1)
    records = [{**TYPED, "message_id": "first", "sender_id": "eve"}, {**TYPED, column: typed}]
    (tmp_path / "lines").write_text("\n\n".join(map(json.dumps, records)))
    assert call("import", tmp_path / "queue.db", tmp_path / "lines") == 1
    said = capsys.readouterr().err
    assert f"line 3: {column}" in said
    assert repr(typed) in said
    assert not (tmp_path / "queue.db").exists()


@pytest.mark.integration
@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
@pytest.mark.parametrize("form", ["lines", "array", "indented"])
def test_import_reads_files_as_editors_and_tools_save_them(tmp_path, monkeypatch, encoding, form):
    monkeypatch.setattr("peercore.base.json_stream._CHUNK_BYTES", 7)
    records = [{**TYPED, "message_id": name, "priority": 12345} for name in ("é", "😀")]
    parts = [records] if form == "array" else records
    text = "\n\n".join(json.dumps(part, ensure_ascii=False, indent=2 if form == "indented" else None) for part in parts)
    (tmp_path / "lines").write_text(f"\n{text}\n", encoding, newline="\r\n")
    assert call("import", tmp_path / "queue.db", tmp_path / "lines") == 0
    assert rows(tmp_path / "queue.db", "message_id, priority") == [("é", 12345), ("😀", 12345)]


@pytest.mark.parametrize("encoding", ["utf-16", "utf-16-le", "utf-16-be"])
def test_import_refuses_utf_16(capsys, tmp_path, encoding):
    (tmp_path / "wide").write_text(json.dumps(TYPED), encoding)
    assert call("import", tmp_path / "queue.db", tmp_path / "wide") == 1
    error = capsys.readouterr().err
    assert "wide, line 1" in error
    assert "save the file as UTF-8" in error


def test_a_payload_with_other_escapes_is_the_same_message(capsys, tmp_path):
    path = make_file(tmp_path / "queue.db")
    for ensure_ascii, added in ((True, 1), (False, 0)):
        record = {**TYPED, "payload": json.dumps({"text": "привет"}, ensure_ascii=ensure_ascii)}
        (tmp_path / "lines").write_text(json.dumps([record]))
        assert answer(capsys, "import", path, tmp_path / "lines")["added"] == added


def test_an_import_that_is_cut_short_says_so_and_can_be_run_again(capsys, tmp_path):
    path = make_file(tmp_path / "queue.db")
    (tmp_path / "lines").write_text(json.dumps([{**TYPED, "message_id": f"m{number}"} for number in range(10)]))
    with database(path) as connection:
        connection.execute(
            "CREATE TRIGGER t BEFORE INSERT ON messages WHEN new.message_id = 'm9' BEGIN SELECT raise(FAIL, 'x'); END"
        )
    assert call("import", path, tmp_path / "lines") == 1
    stored = len(rows(path))
    assert f"stopped after at least {stored} messages" in capsys.readouterr().err
    with database(path) as connection:
        connection.execute("DROP TRIGGER t")
    assert answer(capsys, "import", path, tmp_path / "lines")["added"] == 10 - stored


@pytest.mark.parametrize("command", ["ls", "export", "purge"])
def test_a_status_that_does_not_exist_is_wrong_usage(capsys, file, command):
    assert call(command, file, "--status", "faild") == 2
    assert "'faild' is not a valid status" in capsys.readouterr().err


def test_replay_names_the_ids_that_it_skips(capsys, file):
    assert call("replay", file, "--id", "f1", "--id", "p1", "--id", "f1,f2") == 1
    first, second = capsys.readouterr().err.splitlines()
    assert first.endswith("skipped 'p1': it is pending, not failed")
    assert second.endswith("skipped 'f1,f2': there is no such message")


def test_what_was_imported_is_delivered_by_v1_2_readers(capsys, file, tmp_path):
    source = tmp_path / "lines.jsonl"
    source.write_text(exported(capsys, file, "--status", "pending"))
    assert call("import", tmp_path / "copy.db", source) == 0
    with sqlite3.connect(tmp_path / "copy.db") as connection:
        found = connection.execute("SELECT * FROM messages WHERE recipient_id = 'carol' AND status = 'pending'")
        assert [row[1] for row in found] == ["p2"]
        assert connection.execute("SELECT typeof(expires_at), expires_at FROM messages").fetchone() == ("text", LATER)
    connection.close()
