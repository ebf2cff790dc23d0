"""The queue commands beside a service that writes, on a terminal that must not be taken over, in broken pipes."""

import json
import os
import subprocess
import sys
import unicodedata

import pytest
from queue_command import call, database, insert, lines, make_file, mixed_file, rows
from stack_process import python

from peercore.cli import queue_view

NASTY = "\x1b]0;owned\x07\x1b[2J\x9b31m\x7f\u202e\u2028\ud83d" + "name\tand\nlines\r"

# A service that enqueues and acknowledges for as long as its standard input is open, then prints its ids.
WRITER = """
import asyncio, json, sys, threading
from peercore.services.persistent_offline_queue import PersistentOfflineQueue

async def main(path):
    async with PersistentOfflineQueue(path) as queue:
        done = asyncio.get_running_loop().run_in_executor(None, sys.stdin.read)
        ids = []
        while not done.done() or len(ids) < 50:
            ids += await asyncio.gather(*(queue.enqueue("alice", "bob", "note", {"n": n}) for n in range(10)))
            await queue.mark_delivered(ids[len(ids) // 2])
            await asyncio.sleep(0.005)  # or the file grows faster than a command can list it
            if len(ids) == 10:
                print("running", flush=True)
        print(json.dumps(ids))

asyncio.run(main(sys.argv[1]))
"""


def is_harmless(text):
    return all(c == "\n" or unicodedata.category(c)[0] != "C" for c in text)


@pytest.fixture
def nasty_file(tmp_path):
    path = tmp_path / "queue.db"
    with database(make_file(path)) as connection:
        text = NASTY.replace("\ud83d", "")  # half a character has no place in UTF-8
        payload = json.dumps({text: [text, "\ud83d"]}, ensure_ascii=False).replace("\ud83d", "\\ud83d")
        insert(connection, message_id=text, sender_id=text, recipient_id=text, message_type=text, payload=payload)
        insert(connection, message_id="raw", payload=text)
        connection.execute(
            "INSERT INTO delivery_attempts (message_id, success, error_message) VALUES (?, 0, ?)", [text, text]
        )
        connection.execute("UPDATE messages SET error_message = ?, status = 'failed' WHERE id = 1", [text])
        insert(connection, message_id="waits", recipient_id=text, status="pending")
        insert(connection, message_id="other", status=text)
    return path


@pytest.mark.parametrize("options", [[], ["--json"]], ids=["table", "json"])
def test_nothing_a_sender_wrote_controls_the_terminal(options, capsys, nasty_file):
    nasty_id = rows(nasty_file)[0][0]
    for command in (["ls"], ["inspect", nasty_id], ["inspect", "raw"], ["stats"], ["purge", "--all", "--dry-run"]):
        name, *rest = command
        assert call(name, nasty_file, *rest, *options) == 0
        printed = capsys.readouterr().out
        assert printed
        assert is_harmless(printed), command
    assert call("inspect", nasty_file, nasty_id + "?") == 1
    assert is_harmless(capsys.readouterr().err)


def test_json_carries_what_the_table_escapes(capsys, nasty_file):
    assert call("ls", nasty_file, "--json") == 0
    assert lines(capsys.readouterr().out)[0]["message_id"] == rows(nasty_file)[0][0]


@pytest.mark.parametrize("width", [20, 40, 80, 100, 132, 200])
def test_a_line_of_ls_fits_the_terminal(width, capsys, tmp_path, monkeypatch):
    from rich.cells import cell_len

    monkeypatch.setattr(queue_view, "_WIDE", width)
    long = "漢" * 50
    path = make_file(
        tmp_path / "queue.db",
        {"message_id": "m" * 100, "recipient_id": long, "message_type": long, "payload": f'"{long * 9}"'},
        {"message_id": "6f1c0c7e-5b0e-4d3c-9f43-0d1f6a7f2b11"},
    )
    assert call("ls", path) == 0
    printed = capsys.readouterr().out.splitlines()
    assert len(printed) == 3
    assert "6f1c0c7e-5b0e-4d3c-9f43-0d1f6a7f2b11" in printed[2]
    assert max(map(cell_len, printed)) <= max(width, 36 + 2 + 9 + 2 + 7)


@pytest.mark.slow
def test_output_in_an_encoding_that_lacks_the_characters(tmp_path):
    path = make_file(tmp_path / "queue.db", {"message_id": "grüße", "recipient_id": "漢"})
    for arguments in (["ls", path], ["inspect", path, "grüße"], ["stats", path]):
        done = python("-m", "peercore", "queue", *arguments, environ={"PYTHONIOENCODING": "ascii"})
        assert (done.returncode, done.stderr) == (0, "")


@pytest.mark.slow
def test_a_reader_that_has_seen_enough_is_no_failure(tmp_path):
    path = make_file(tmp_path / "queue.db", *({"message_id": f"message-{n}"} for n in range(20_000)))
    for options in (["ls"], ["ls", "--json"], ["export"]):
        command = [sys.executable, "-W", "error", "-m", "peercore", "queue", options[0], str(path), *options[1:]]
        with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as process:
            assert process.stdout.readline()
            process.stdout.close()
            assert (process.stderr.read(), process.wait(60)) == (b"", 0)


@pytest.mark.integration
def test_a_full_disk_below_the_output_is_a_failure(tmp_path):
    path = mixed_file(tmp_path / "queue.db")
    with open("/dev/full", "w") as full:
        command = [sys.executable, "-m", "peercore", "queue", "export", str(path)]
        done = subprocess.run(command, stdout=full, stderr=subprocess.PIPE, text=True, timeout=60, check=False)
    assert done.returncode == 1
    assert "No space left" in done.stderr
    assert len(done.stderr.splitlines()) == 1


@pytest.fixture
def writer(tmp_path):
    """Start a service on a new file; yield the file and a function that ends it and returns the ids it was given."""
    path = tmp_path / "queue.db"
    pipe = subprocess.PIPE
    process = subprocess.Popen(
        [sys.executable, "-c", WRITER, str(path)], stdin=pipe, stdout=pipe, stderr=pipe, text=True
    )
    try:
        assert process.stdout.readline() == "running\n"

        def finish():
            printed, complaints = process.communicate(timeout=60)
            assert (process.returncode, complaints) == (0, "")
            return json.loads(printed)

        yield path, finish
    finally:
        process.kill()
        process.communicate()


@pytest.mark.integration
def test_commands_run_beside_a_service_and_disturb_nothing(capsys, tmp_path, writer):
    path, finish = writer
    copy = tmp_path / "copy.db"
    for round_number in range(3):
        assert call("ls", path, "--json") == 0
        seen = lines(capsys.readouterr().out)
        assert len({record["message_id"] for record in seen}) == len(seen) >= 10
        assert call("stats", path, "--json") == 0
        counted = json.loads(capsys.readouterr().out)
        assert counted["total_messages"] == counted["pending"] + counted["delivered"] >= len(seen)
        assert call("inspect", path, seen[-1]["message_id"]) == 0
        capsys.readouterr()
        assert call("export", path) == 0
        exported = tmp_path / f"{round_number}.jsonl"
        exported.write_text(capsys.readouterr().out.splitlines(keepends=True)[0])
        for target in (copy, path):
            assert call("import", target, exported) == 0
        assert call("replay", path, "--all") == 0
        assert call("purge", path, "--status", "failed") == 0
        capsys.readouterr()
    ids = finish()
    assert [row[0] for row in rows(path)] == ids
    assert len(rows(copy)) == 1
    assert not os.path.exists(f"{path}-journal")


def test_purge_and_compact_beside_a_service(capsys, writer):
    path, finish = writer
    assert call("purge", path, "--status", "delivered", "--compact", "--json") == 0
    purged = json.loads(capsys.readouterr().out)["total"]
    ids = finish()
    left = [row[0] for row in rows(path)]
    assert purged > 0
    assert set(left) < set(ids)
    assert len(set(left)) == len(left)
    with database(path) as connection:
        assert connection.execute("PRAGMA integrity_check").fetchone()[0] == "ok"
