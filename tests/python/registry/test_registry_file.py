"""`registry.json` itself: hostile contents, a disk that fails at every step, and a process that is killed."""

import json
import os
import re
import signal
import subprocess
import sys
import textwrap
import time

import pytest
from agents import FailingDisk, add, ids, made, names, record, stored, stored_ids, use_disk, write
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from peercore.registry import registry_file

JSON = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats() | st.text(max_size=5),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(max_size=5), inner, max_size=3),
    max_leaves=8,
)
FIELD = st.sampled_from([*record("a"), "colour"])
ALMOST = st.builds(
    lambda changes, less: _almost(changes, less), st.dictionaries(FIELD, JSON, max_size=3), st.sets(FIELD)
)


def _almost(changes, less):
    return {key: value for key, value in {**record("a"), **changes}.items() if key not in less}


# Steps that a save can do without: a rename stands in for a link; mode and mark of the writer are extras.
DISPENSABLE = {"fchmod", "link", "ftruncate", "pwrite"}


def aside(folder):
    """Return the contents of the files that were kept aside."""
    return [path.read_bytes() for path in sorted(folder.glob("registry.json.corrupt-*"))]


@pytest.mark.parametrize(
    "content",
    [
        b"[" * 200_000,
        b'{"services": [' + b'{"a":' * 100_000,
        b'{"services": [' + b"[" * 5_000 + b"]" * 5_000 + b"]}",
        b'{"services": [' + b"9" * 10_000 + b"]}",
        b'\xff\xfe{"services": []}',
        b'{"services": {}}',
        b"\0" * 100,
    ],
    ids=["open lists", "open objects", "deep entry", "long number", "not UTF-8", "no list", "zeros"],
)
def test_what_cannot_be_read_is_moved_aside_and_said(tmp_path, content, caplog):
    (tmp_path / "registry.json").write_bytes(content)
    registry = made(tmp_path)
    assert registry.list_all() == []
    assert str(tmp_path / "registry.json") in caplog.text
    add(registry, "a")
    assert registry.get_stats()["save_error"] is None
    entries = stored(tmp_path)["services"]
    assert entries[0]["entity_id"] == "a"
    # How deep is too deep differs between Pythons: what can be read is kept as an entry.
    assert aside(tmp_path) == [content] or entries[1:] == json.loads(content)["services"]


def test_a_file_of_any_size_is_read(tmp_path):
    path = write(tmp_path, record("a"))
    path.write_bytes(path.read_bytes() + b" " * 2**26)
    assert ids(made(tmp_path).list_all()) == ["a"]


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16", "utf-16-be"])
def test_a_file_as_windows_editors_save_it(tmp_path, encoding):
    path = write(tmp_path, record("grün"))
    path.write_text(path.read_text("utf-8"), encoding, newline="\r\n")
    assert ids(made(tmp_path).list_all()) == ["grün"]


@pytest.mark.parametrize(
    ("typed", "said"),
    [(b'"B",,', "line 14, column 26: Expecting"), (b'"\xfc",', "line 14: b'\\xfc' is not UTF-8")],
)
def test_a_typo_in_one_agent_costs_no_other(tmp_path, caplog, typed, said):
    path = write(tmp_path, record("a"), record("b"), record("c"))
    content = path.read_bytes().replace(b'"B",', typed)
    path.write_bytes(content)
    made(tmp_path, "d")
    assert said in caplog.text
    assert (stored_ids(tmp_path), aside(tmp_path)) == (["a", "c", "d"], [content])


def test_a_bad_entry_is_named_once_with_line_value_and_cause(tmp_path, caplog):
    write(tmp_path, record("a"), record("b", registered_at="sum, chat"), record("a"))
    registry = made(tmp_path)
    assert "line 12: services[1] is not a valid agent and is skipped: registered_at must be a time" in caplog.text
    assert "'sum, chat'" in caplog.text
    assert "line 21: services[2] replaces an earlier entry" in caplog.text
    other = made(tmp_path, "c")
    registry.list_all()
    add(other, "d")
    caplog.clear()
    assert (ids(registry.list_all()), caplog.text) == (["a", "c", "d"], "")


@pytest.mark.parametrize("kind", ["folder", "pipe"])
def test_what_is_no_file_is_left_alone(tmp_path, kind, caplog):
    path = tmp_path / "registry.json"
    path.mkdir() if kind == "folder" else os.mkfifo(path)
    registry = made(tmp_path, "a")
    assert "not a regular file" in registry.get_stats()["save_error"]
    assert names(tmp_path) == ["registry.json"]
    path.rmdir() if kind == "folder" else path.unlink()
    assert registry.flush() is True
    assert stored_ids(tmp_path) == ["a"]


def test_a_file_that_may_not_be_read_is_moved_aside(tmp_path, monkeypatch):
    content = write(tmp_path, record("a")).read_bytes()

    def refused(path):
        raise PermissionError(13, "Permission denied", str(path))

    with monkeypatch.context() as patch:
        patch.setattr(registry_file, "_content", refused)
        registry = made(tmp_path, "b")
    assert stored_ids(tmp_path) == ids(registry.list_all()) == ["b"]
    assert aside(tmp_path) == [content]


def test_a_disk_that_cannot_be_read_for_the_moment_overwrites_nothing(tmp_path, monkeypatch):
    write(tmp_path, record("a"))

    def broken(path):
        raise OSError(5, "Input/output error")

    with monkeypatch.context() as patch:
        patch.setattr(registry_file, "_content", broken)
        registry = made(tmp_path, "b")
        assert "Input/output error" in registry.get_stats()["save_error"]
        assert stored_ids(tmp_path) == ["a"]
    assert registry.flush() is True
    assert stored_ids(tmp_path) == ["b", "a"]


def test_file_systems_without_links_move_the_file(tmp_path, monkeypatch):
    (tmp_path / "registry.json").write_text("?")
    disk = FailingDisk()
    disk.link = lambda *_: (_ for _ in ()).throw(OSError(1, "Operation not permitted"))
    use_disk(monkeypatch, disk)
    made(tmp_path, "a")
    assert (aside(tmp_path), stored_ids(tmp_path)) == ([b"?"], ["a"])


def test_files_kept_aside_in_one_second_do_not_overwrite_each_other(tmp_path):
    registry = made(tmp_path)
    contents = [b"one", b"two", b"three"]
    for content in contents:
        (tmp_path / "registry.json").write_bytes(content)
        add(registry, content.decode())
    assert sorted(aside(tmp_path)) == sorted(contents)
    assert stored_ids(tmp_path) == ["one", "two", "three"]


def test_half_a_surrogate_pair_is_saved_and_read(tmp_path):
    registry = made(tmp_path)
    registry.register("\ud800", "ü", "http://a", [])
    assert registry.get_stats()["save_error"] is None
    assert made(tmp_path).find_by_id("\ud800").entity_name == "ü"


@settings(max_examples=25, suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(st.lists(ALMOST | JSON, max_size=4))
def test_any_entries_load_and_none_is_lost(tmp_path_factory, entries):
    folder = tmp_path_factory.mktemp("agents")
    (folder / "registry.json").write_text(json.dumps({"services": entries}), encoding="utf-8")
    registry = made(folder)
    registry.get_stats()
    registry.find_by_capability("x")
    add(registry, "new")
    assert registry.get_stats()["save_error"] is None
    kept = stored(folder)["services"]
    agents = ids(registry.list_all())
    assert len(agents) == len(set(agents))
    for entry in entries:
        is_agent = isinstance(entry, dict) and any(entry.get("entity_id") == name for name in agents)
        assert is_agent or repr(entry) in map(repr, kept)
    assert ids(made(folder).list_all()) == agents


@settings(max_examples=25, suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(st.binary(max_size=60) | JSON.map(lambda value: json.dumps(value).encode()))
def test_any_content_is_read_or_kept_aside(tmp_path_factory, content):
    folder = tmp_path_factory.mktemp("agents")
    (folder / "registry.json").write_bytes(content)
    registry = made(folder, "new")
    assert ids(registry.list_all()) == ["new"]
    assert stored_ids(folder)[0] == "new"
    assert aside(folder) in ([], [content])
    if not aside(folder):
        assert isinstance(json.loads(content), dict)


@pytest.mark.parametrize("damaged", [False, True])
def test_each_step_that_fails_leaves_the_old_file_or_the_new_one(tmp_path, monkeypatch, damaged):
    steps = _steps(tmp_path / "counted", monkeypatch, damaged)
    assert {"open", "fsync", "replace"} <= set(steps)
    assert ("link" in steps) is damaged
    for number in range(len(steps)):
        folder = tmp_path / str(number)
        before = _prepared(folder, damaged)
        registry = made(folder, auto_save=False)
        add(registry, "new")
        with monkeypatch.context() as patch:
            use_disk(patch, FailingDisk(number))
            assert registry.force_save_sync() is (steps[number] in DISPENSABLE), steps[number]
        assert registry.get_stats()["save_error"] is None or steps[number] not in DISPENSABLE
        after = (folder / "registry.json").read_bytes()
        assert after == before or stored_ids(folder)[-1:] == ["new"]
        assert all(re.fullmatch(r"registry\.json(\.corrupt-\w+)?", name) for name in names(folder))
        assert ids(registry.list_all())[-1:] == ["new"]
        assert registry.flush() is True
        assert stored_ids(folder) == ids(registry.list_all())
        assert aside(folder) == ([before] if damaged else [])


def _prepared(folder, damaged):
    path = write(folder, record("old"))
    if damaged:
        path.write_text("{")
    return path.read_bytes()


def _steps(folder, monkeypatch, damaged):
    """Return the calls that change the disk when a file is saved, in order."""
    _prepared(folder, damaged)
    registry, disk = made(folder), FailingDisk()
    with monkeypatch.context() as patch:
        use_disk(patch, disk)
        add(registry, "new")
    return disk.calls


def test_the_data_are_on_the_disk_before_the_name_and_the_name_before_the_end(tmp_path, monkeypatch):
    steps = _steps(tmp_path, monkeypatch, damaged=False)
    assert steps.index("fsync") < steps.index("replace") < len(steps) - 1 - steps[::-1].index("fsync")


def test_what_killed_processes_left_is_removed_and_fresh_files_are_not(tmp_path):
    old, fresh = tmp_path / "registry.json.77-abc.tmp", tmp_path / "registry.json.78-abc.tmp"
    for path in (old, fresh):
        path.write_text("half")
    os.utime(old, (time.time() - 3600,) * 2)
    made(tmp_path, "a")
    assert names(tmp_path) == ["registry.json", fresh.name]


def test_locks_that_the_file_system_lacks_are_done_without(tmp_path, monkeypatch, caplog):
    def lacking(fd, kind):
        raise OSError(37, "No locks available")

    monkeypatch.setattr(registry_file.fcntl, "flock", lacking)
    registry = made(tmp_path, "a")
    assert registry.get_stats()["save_error"] is None
    assert "does not support locks" in caplog.text


SAVING = """
    import sys
    from peercore.services.registry import ServiceRegistry
    registry = ServiceRegistry(sys.argv[1])
    for number in range(10_000):
        registry.register(f"a{number}", "A", "http://a", ["x"] * 50)
        print(number, flush=True)
"""


@pytest.mark.parametrize("after", [1, 8])
def test_a_process_killed_while_it_saves_leaves_a_whole_file(tmp_path, after):
    child = subprocess.Popen(
        [sys.executable, "-c", textwrap.dedent(SAVING), str(tmp_path)], stdout=subprocess.PIPE, text=True
    )
    with child:
        for _ in range(after):
            acknowledged = int(child.stdout.readline())
        time.sleep(after / 7000)  # somewhere in the next save
        child.send_signal(signal.SIGKILL)
        acknowledged = max([acknowledged, *map(int, child.stdout.read().split("\n")[:-1])])
    assert child.returncode == -signal.SIGKILL
    found = stored_ids(tmp_path)
    assert found == [f"a{number}" for number in range(len(found))]
    assert len(found) in (acknowledged + 1, acknowledged + 2)
    assert made(tmp_path, "next").get_stats()["save_error"] is None
