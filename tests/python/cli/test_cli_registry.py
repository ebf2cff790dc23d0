"""``python -m peercore registry``: ls, show and watch, on the three kinds of file and on what is none of them."""

import io
import json
import os
import subprocess
import sys
import threading
from datetime import UTC, datetime, timedelta

import pytest
from agents import ago, made, record, write
from rich.console import Console

from peercore import cli
from peercore.cli import registry_source, registry_watch
from peercore.cli.registry_source import Filter

NOW = datetime(2026, 1, 2, 3, 4, 5, tzinfo=UTC)
READING = [["ls"], ["ls", "--json"], ["show"], ["show", "--json"]]


def call(*arguments):
    """Run the registry command; return its exit code."""
    try:
        return cli.main(["registry", *map(str, arguments)])
    except SystemExit as ended:
        return ended.code or 0


def entry(entity_id, **fields):
    """Return an entry of the distributed registry as it is on the wire."""
    plain = record(entity_id, registered_at=NOW.isoformat(), last_heartbeat=ago(seconds=5).isoformat())
    del plain["solana_address"]
    more = {"version": 3, "node_id": "node-b", "signature": None, "status": "active"}
    return {**plain, **more, "vector_clock": {"node-b": 3}, "hlc": [1767323045500, 0], **fields}


@pytest.fixture
def file(tmp_path):
    """A registry file with an agent that is alive and one that is not."""
    alive = record("alive-1", last_heartbeat=ago(seconds=5).isoformat(), capabilities=["review", "code"])
    return write(tmp_path, alive, record("stale-1", entity_name="Grün", capabilities=["review"], solana_address="addr"))


@pytest.fixture
def export(tmp_path):
    """A node's export with a live entry, a stale one and a tombstone."""
    path = tmp_path / "export.json"
    entries = [
        entry("near", capabilities=["x"], public_key="key"),
        entry("far", last_heartbeat=NOW.isoformat()),
        entry("gone", status="tombstone"),
    ]
    path.write_text(json.dumps({"entries": entries}), encoding="utf-8")
    return path


def words(command, file, entity_id="alive-1"):
    name, *options = command
    return [name, file, *([entity_id] if name == "show" else []), *options]


def listed(capsys, *arguments):
    assert call("ls", *arguments, "--json") == 0
    return [json.loads(line)["entity_id"] for line in capsys.readouterr().out.splitlines()]


# -- ls


def test_ls_shows_a_line_for_each_agent_in_order(capsys, file):
    assert call("ls", file) == 0
    header, *lines = capsys.readouterr().out.splitlines()
    assert header.split() == ["agent", "name", "state", "last", "heartbeat", "endpoint", "capabilities"]
    assert [line.split()[0] for line in lines] == ["alive-1", "stale-1"]
    assert lines[0].split()[1:3] == ["ALIVE-1", "alive"]
    assert lines[1].split()[1:] == ["Grün", "stale", "2026-01-02", "03:04:05", "http://stale-1", "review"]


def test_ls_as_json_has_every_key_of_the_file(capsys, file):
    assert call("ls", file, "--json") == 0
    lines = [json.loads(line) for line in capsys.readouterr().out.splitlines()]
    stored = json.loads(file.read_text(encoding="utf-8"))["services"]
    assert lines == [{**stored[0], "state": "alive"}, {**stored[1], "state": "stale"}]


def test_an_export_shows_nodes_and_tombstones(capsys, export):
    assert call("ls", export) == 0
    header, *lines = capsys.readouterr().out.splitlines()
    assert "node" in header.split()
    assert [line.split()[2] for line in lines] == ["alive", "stale", "deleted"]
    assert all("node-b" in line for line in lines)
    assert call("ls", export, "--json") == 0
    first = json.loads(capsys.readouterr().out.splitlines()[0])
    assert (first["public_key"], first["hlc"], first["state"]) == ("key", [1767323045500, 0], "alive")


def test_a_gossip_entries_message_is_an_export(capsys, tmp_path):
    path = tmp_path / "message.json"
    path.write_text(json.dumps({"type": "gossip_entries", "entries": [entry("near"), entry("far")]}))
    assert listed(capsys, path) == ["near", "far"]


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ([], ["near", "far", "gone"]),
        (["--alive"], ["near"]),
        (["--capability", "x"], ["near"]),
        (["--capability", "y"], []),
        (["--capability", "x", "--alive"], ["near"]),
    ],
)
def test_filters_choose(capsys, export, options, expected):
    assert listed(capsys, export, *options) == expected


def test_ls_of_no_agents_prints_nothing(capsys, tmp_path):
    assert call("ls", write(tmp_path)) == 0
    assert capsys.readouterr() == ("", "")


def test_what_a_registry_has_written_is_listed(capsys, tmp_path):
    made(tmp_path, "a", "b")
    assert listed(capsys, tmp_path / "registry.json", "--alive") == ["a", "b"]


def test_entries_that_are_no_agents_are_said_and_left_out(capsys, tmp_path):
    strange = [{"entity_id": "half"}, 7, *({} for _ in range(7)), record("old", last_heartbeat="\x1b[2J?")]
    path = write(tmp_path, record("a"), *strange)
    assert call("ls", path) == 0
    printed = capsys.readouterr()
    assert len(printed.out.splitlines()) == 2
    said = printed.err.splitlines()
    assert len(said) == 6
    assert said[0].endswith("entry 1: entity_name is missing")
    assert said[1].endswith("entry 2: an object is expected, not int")
    assert said[-1].endswith("and 5 more invalid entries")
    assert "\x1b" not in printed.err


def test_a_long_list_is_listed_whole(capsys, tmp_path):
    path = write(tmp_path, *(record(f"a{number}") for number in range(2000)))
    assert listed(capsys, path) == [f"a{number}" for number in range(2000)]


@pytest.mark.parametrize("width", [20, 40, 60, 80, 120])
def test_a_narrow_terminal_gets_fewer_columns(file, export, width):
    from peercore.cli.registry_view import table

    for path in (file, export):
        lines = list(table(registry_source.read(path).agents, NOW, width))
        assert all(len(line) <= width for line in lines)
        assert lines[0].split()[0] == "agent"
        assert "state" in lines[0] or width < 40


def test_nothing_of_an_agent_drives_the_terminal(capsys, tmp_path):
    evil = {"entity_name": "\x1b]0;title\x07", "endpoint": "http://\x9b2J", "capabilities": ["\x1b[31m", "a\nb"]}
    path = write(tmp_path, record("evil\x1b[2J\u202e", **evil))
    for arguments in (["ls", path], ["ls", path, "--json"], ["show", path, "evil\x1b[2J\u202e"]):
        assert call(*arguments) == 0
        printed = capsys.readouterr().out
        assert not {"\x1b", "\x07", "\x9b", "\u202e"} & set(printed)
        assert "evil" in printed


# -- show


def test_show_has_all_of_an_agent(capsys, file, export):
    assert call("show", file, "stale-1") == 0
    printed = capsys.readouterr().out
    for expected in ("entity_id", "Grün", "http://stale-1", "review", "addr", "state", "stale", "registered_at"):
        assert expected in printed
    assert call("show", export, "near") == 0
    printed = capsys.readouterr().out
    assert '{"node-b": 3}' in printed
    assert "public_key" in printed
    assert call("show", export, "gone", "--json") == 0
    shown = json.loads(capsys.readouterr().out)
    assert (shown["status"], shown["state"]) == ("tombstone", "deleted")


def test_show_of_an_id_that_is_there_twice_shows_what_readers_have(capsys, tmp_path):
    path = write(tmp_path, record("a", endpoint="http://old"), record("a", endpoint="http://new"))
    assert call("show", path, "a", "--json") == 0
    assert json.loads(capsys.readouterr().out)["endpoint"] == "http://new"


def test_show_of_an_unknown_agent_fails(capsys, file):
    assert call("show", file, "no\x1bsuch") == 1
    assert capsys.readouterr() == ("", f"peercore registry show: no agent 'no\\x1bsuch' in {file}\n")


# -- files


@pytest.mark.parametrize("command", [*READING, ["watch"]], ids=" ".join)
def test_a_missing_file_is_an_error_and_none_is_made(command, capsys, tmp_path):
    missing = tmp_path / "folder" / "registry.json"
    assert call(*words(command, missing)) == 1
    said = f"peercore registry {command[0]}: no such file: {missing}\n"
    assert capsys.readouterr() == ("", said)
    assert not missing.parent.exists()


@pytest.mark.parametrize("command", READING, ids=" ".join)
def test_the_file_is_only_read(command, file):
    file.chmod(0o400)
    before, folder = (file.read_bytes(), file.stat().st_mtime_ns), sorted(file.parent.iterdir())
    assert call(*words(command, file)) == 0
    assert ((file.read_bytes(), file.stat().st_mtime_ns), sorted(file.parent.iterdir())) == (before, folder)


def test_the_default_file_is_the_services_own(capsys, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    assert call("ls") == 1
    assert "no such file: data/agents/registry.json" in capsys.readouterr().err
    write(tmp_path / "data" / "agents", record("a"))
    assert listed(capsys) == ["a"]
    assert call("show", "a") == 0


@pytest.mark.integration
@pytest.mark.parametrize(
    ("content", "said"),
    [
        (b"{", "not JSON"),
        (b"\xff", "not JSON"),
        (b"[" * 100_000, "not JSON"),
        (b"", "not JSON"),
        (b"[]", "neither a registry file"),
        (b'{"agents": []}', "neither a registry file"),
        (b'{"services": {}}', "neither a registry file"),
        (b'{"entries": null}', "neither a registry file"),
        (b'{"type": "gossip_digest", "digest": {}}', "neither a registry file"),
        (b'{"type": "gossip_digest", "entries": []}', "a message of type 'gossip_digest'"),
        (b"SQLite format 3\0", "not JSON"),
    ],
)
@pytest.mark.parametrize("command", [*READING, ["watch"]], ids=" ".join)
def test_what_is_no_registry_is_refused(command, content, said, capsys, tmp_path):
    path = tmp_path / "thing.json"
    path.write_bytes(content)
    assert call(*words(command, path)) == 1
    printed = capsys.readouterr()
    assert printed.out == ""
    assert len(printed.err.splitlines()) == 1
    assert str(path) in printed.err
    assert said in printed.err
    assert path.read_bytes() == content


def test_folders_and_long_streams_are_refused(capsys, tmp_path, file, monkeypatch):
    assert call("ls", tmp_path) == 1
    assert "neither a regular file nor a pipe" in capsys.readouterr().err
    monkeypatch.setattr(registry_source, "MAX_FILE_BYTES", 100)
    assert call("ls", file) == 0
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(file.read_bytes())))
    assert call("ls", "-") == 1
    assert "longer than 100 bytes" in capsys.readouterr().err


def test_several_capabilities_are_all_required_and_a_list_in_one_is_explained(capsys, file):
    assert call("ls", file, "--capability", "code", "--capability", "review", "--json") == 0
    assert [json.loads(line)["entity_id"] for line in capsys.readouterr().out.splitlines()] == ["alive-1"]
    assert call("ls", file, "--capability", "Code,review") == 0
    assert "did you mean --capability 'code' --capability 'review'?" in capsys.readouterr().err
    assert call("watch", file, "--interval", "nan") == 2


def test_ls_alive_agrees_with_the_server(capsys, file):
    file.write_text(file.read_text("utf-8"), "utf-8-sig")
    server = made(file.parent)
    for _ in range(2):
        assert call("ls", file, "--alive", "--json") == 0
        listed = [json.loads(line)["entity_id"] for line in capsys.readouterr().out.splitlines()]
        assert listed == [agent.entity_id for agent in server.list_alive()]
        server.heartbeat("stale-1")
    assert listed == ["alive-1", "stale-1"]
    server.flush()


@pytest.mark.parametrize("command", [["ls", "--json"], ["show", "--json"]], ids=" ".join)
def test_standard_input_and_pipes_are_read(command, capsys, tmp_path, file, monkeypatch):
    assert call(*words(command, file)) == 0
    expected = capsys.readouterr().out
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(file.read_bytes())))
    assert call(*words(command, "-")) == 0
    assert capsys.readouterr().out == expected
    pipe = tmp_path / "pipe"
    os.mkfifo(pipe)
    writer = threading.Thread(target=lambda: pipe.write_bytes(file.read_bytes()))
    writer.start()
    assert call(*words(command, pipe)) == 0
    writer.join()
    assert capsys.readouterr().out == expected


def test_what_can_be_read_only_once_is_not_watched(capsys, tmp_path):
    os.mkfifo(tmp_path / "pipe")
    for source in ("-", tmp_path / "pipe"):
        assert call("watch", source) == 1
        assert f"{source}: can be read only once" in capsys.readouterr().err


# -- watch


class Stage:
    """Runs `watch` on a clock and a sleep of its own: each sleep plays the next scene, the last one interrupts."""

    def __init__(self, path, *scenes, wanted=None, as_json=False, terminal=False):
        self.scenes = list(scenes)
        self.now = NOW
        self.printed = []
        self.slept = []
        self.file = io.StringIO()
        out = Console(file=self.file, width=120, force_terminal=terminal)
        with pytest.raises(KeyboardInterrupt):
            registry_watch.run(
                path,
                wanted or Filter(),
                out,
                as_json=as_json,
                interval_s=0.5,
                clock=lambda: self.now,
                sleep=self.sleep,
            )

    def sleep(self, seconds):
        self.slept.append(seconds)
        self.printed.append(self.file.getvalue())
        self.file.seek(0)
        self.file.truncate()
        if not self.scenes:
            raise KeyboardInterrupt
        self.scenes.pop(0)(self)

    def later(self, seconds):
        self.now += timedelta(seconds=seconds)


def test_watch_prints_again_when_the_file_changes(tmp_path):
    path = write(tmp_path, record("a", last_heartbeat=NOW.isoformat()))
    stage = Stage(
        path,
        lambda stage: stage.later(1),
        lambda stage: write(tmp_path, record("a", last_heartbeat=NOW.isoformat()), record("b")),
        lambda stage: path.touch(),
        lambda stage: write(tmp_path),
    )
    first, second, third, fourth, fifth = stage.printed
    assert first.splitlines()[0] == f"{path}: 1 agent (1 alive)"
    assert first.splitlines()[2].startswith("a ")
    assert second == fourth == ""
    assert third.splitlines()[0].endswith("2 agents (2 alive)")
    assert fifth.splitlines() == [f"{path}: 0 agents"]
    assert stage.slept == [0.5] * 5


def test_watch_prints_again_when_an_agent_goes_stale(tmp_path):
    path = write(tmp_path, record("a", last_heartbeat=NOW.isoformat()))
    stage = Stage(path, lambda stage: stage.later(59), lambda stage: stage.later(1), lambda stage: stage.later(100))
    assert [text.count("stale") for text in stage.printed] == [0, 0, 2, 0]


def test_watch_waits_for_a_file_that_is_gone_or_damaged_for_a_while(tmp_path):
    path = write(tmp_path, record("a"))
    stage = Stage(
        path,
        lambda stage: path.unlink(),
        lambda stage: None,
        lambda stage: path.write_text("{"),
        lambda stage: write(tmp_path, record("b")),
    )
    assert stage.printed[1] == f"no such file: {path}\n"
    assert stage.printed[2] == ""
    assert "not JSON" in stage.printed[3]
    assert "b " in stage.printed[4]


def test_watch_chooses_and_prints_json_lines(tmp_path):
    path = write(tmp_path, record("a", capabilities=["x"], last_heartbeat=NOW.isoformat()), record("b"))
    gone = record("a", capabilities=["x"], last_heartbeat=(NOW - timedelta(hours=1)).isoformat())
    stage = Stage(
        path, lambda stage: write(tmp_path, gone), lambda _: path.unlink(), wanted=Filter(["x"], True), as_json=True
    )
    shown = [json.loads(text) for text in stage.printed]
    assert [agent["entity_id"] for agent in shown[0]["agents"]] == ["a"]
    assert shown[1] == {"file": str(path), "agents": []}
    assert shown[2] == {"file": str(path), "problem": f"no such file: {path}"}


def test_watch_clears_a_terminal_only(tmp_path):
    path = write(tmp_path, record("a"))
    assert Stage(path, terminal=True).printed[0].startswith("\x1b[H\x1b[2J")
    assert "\x1b" not in Stage(path).printed[0]
    assert "\x1b" not in Stage(path, terminal=True, as_json=True).printed[0]


@pytest.mark.integration
def test_watch_ends_when_its_reader_leaves(file):
    command = [sys.executable, "-m", "peercore", "registry", "watch", str(file), "--interval", "3600"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as process:
        assert process.stdout.readline()
        process.stdout.close()
        assert process.wait(60) == 0
        assert process.stderr.read() == b""


def test_watch_ends_with_130_when_interrupted(file, monkeypatch, capsys):
    def interrupted(*_):
        raise KeyboardInterrupt

    monkeypatch.setattr(registry_watch.Watch, "text", interrupted)
    assert call("watch", file, "--interval", "0.01") == 130


# -- usage


def test_help_of_every_command(capsys):
    assert call("--help") == 0
    printed = capsys.readouterr().out
    assert all(f"  {name} " in printed for name in ("ls", "show", "watch"))
    assert "Examples:" in printed
    for name in ("ls", "show", "watch"):
        assert call(name, "--help") == 0
        assert "--json" in capsys.readouterr().out
    assert cli_help(capsys).count("registry") >= 2


def cli_help(capsys):
    with pytest.raises(SystemExit):
        cli.main(["--help"])
    return capsys.readouterr().out


@pytest.mark.parametrize(
    "arguments",
    [[], ["nonsense"], ["ls", "a", "b"], ["show"], ["show", "a", "b", "c"], ["watch", "--interval", "0"]],
    ids=" ".join,
)
def test_wrong_usage_ends_with_2_and_a_word_on_stderr(arguments, capsys):
    assert call(*arguments) == 2
    printed = capsys.readouterr()
    assert printed.err
    assert printed.out == ""
