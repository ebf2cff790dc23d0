"""`python -m peercore bench`: the harness and the command."""

from __future__ import annotations

import gc
import json
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

import peercore
from benchmarks.figures import BARS, CALLS, JOBS, OTHER_CALLS
from peercore import _core
from peercore.bench import baseline, child_environment, environment, queue_disk
from peercore.bench.components import COMPONENTS, SERVICES, chosen, run
from peercore.bench.queue_disk import file_system_of
from peercore.bench.rounds import Side, interleave, order_of, own_code
from peercore.bench.scale import QUICK
from peercore.bench.table import figure
from peercore.cli import main

ROOT = Path(__file__).parents[3]
BASELINE = ROOT / "benchmarks" / "baseline"


def bench(*options: object, cwd: Path = ROOT, **variables: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "peercore", "bench", "--quick", *map(str, options)]
    return subprocess.run(command, cwd=cwd, env=os.environ | variables, capture_output=True, text=True, timeout=280)


def stem(name: str) -> str:
    """A row's name without what depends on the scale, or on what is built."""
    return re.sub(r"[\d,]+|epoll server|nginx", "", name)


def test_every_side_takes_every_place_and_goes_both_ways() -> None:
    assert [order_of(2, number) for number in range(4)] == [[0, 1], [1, 0], [1, 0], [0, 1]]
    orders = [order_of(3, number) for number in range(6)]
    assert sorted(orders) == [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]]


def test_interleave_measures_each_side_once_a_round_without_gc() -> None:
    calls: list[str] = []

    def side(name: str) -> Side:
        def sample() -> float:
            assert not gc.isenabled()
            calls.append(name)
            return float(len(calls))

        return Side(name, sample, lambda: calls.append(f"before {name}"), lambda: calls.append(f"after {name}"))

    samples = interleave([side("a"), side("b")], rounds=4)
    assert gc.isenabled()
    assert {name: len(values) for name, values in samples.items()} == {"a": 4, "b": 4}
    assert [calls.count(name) for name in ("a", "before a", "after a", "b")] == [5, 5, 5, 5]  # one of them warm-up
    at = calls.index("a")
    assert calls[at - 1 : at + 2] == ["before a", "a", "after a"]


def test_sides_take_turns_within_a_round_whose_figure_is_their_mean() -> None:
    calls: list[str] = []

    def side(name: str) -> Side:
        def sample() -> float:
            calls.append(name)
            return float(calls.count(name))

        return Side(name, sample)

    assert interleave([side("a"), side("b")], rounds=2, turns=3) == {"a": [5.0, 8.0], "b": [5.0, 8.0]}
    assert all(set(calls[at : at + 2]) == {"a", "b"} for at in range(0, 18, 2))


def test_sides_do_not_share_code_objects() -> None:
    def driver(number: int, *, factor: int = 2) -> int:
        return number * factor

    copy = own_code(driver)
    assert copy(3) == 6
    assert copy.__code__ is not driver.__code__


def test_the_interpreter_s_build_is_named(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "base_prefix", "/opt/python")
    monkeypatch.setattr("sysconfig.get_config_var", lambda name: "'--enable-optimizations' '--with-lto'")
    assert environment.python_build() == "optimised (PGO), LTO"
    monkeypatch.setattr("sysconfig.get_config_var", lambda name: None)
    assert environment.python_build() == "not optimised (no PGO)"


def test_the_baseline_is_found_from_below_the_checkout(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(ROOT / "tests" / "python")
    assert baseline.find().folder == ROOT / "benchmarks" / "baseline"


def test_a_workspace_root_stands_for_its_services_folder(tmp_path: Path) -> None:
    (tmp_path / "services").mkdir()
    assert baseline.find(tmp_path).folder == tmp_path / "services"
    assert baseline.find(tmp_path / "services").folder == tmp_path / "services"


def test_a_service_is_loaded_with_its_neighbours(tmp_path: Path) -> None:
    (tmp_path / "neighbour_of_it.py").write_text("VALUE = 7")
    (tmp_path / "it.py").write_text("from neighbour_of_it import VALUE\nclass It: value = VALUE")
    path = list(sys.path)
    assert baseline.load_file(tmp_path / "it.py").It.value == 7
    assert sys.path == path
    (tmp_path / "broken.py").write_text("import no_such_module_anywhere")
    with pytest.raises(baseline.NoBaseline, match="no_such_module_anywhere"):
        baseline.load_file(tmp_path / "broken.py")


def test_wrong_usage(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> None:
    monkeypatch.setattr(environment, "version_of", lambda name: None)
    monkeypatch.setattr(queue_disk, "file_system_of", lambda path: "tmpfs")
    optimized = _core.build_info() | {"build_type": "Release"}  # a development build is refused before some of these
    monkeypatch.setattr(_core, "build_info", lambda: optimized)
    for options, text in (
        (["no_such_service"], "no benchmark for"),
        (["cbor", "no_such_service"], "no benchmark for 'no_such_service'"),
        (["--short", "cbor"], "--short has no benchmark for cbor"),
        (["cbor", "message_router", "--against", str(tmp_path)], "no message_router.py"),
        (["--plot", str(tmp_path / "p.png")], "matplotlib"),
        (["--against", str(tmp_path)], "no rate_limiter.py"),
        (["--against", str(tmp_path / "missing")], "does not exist"),
        (["persistent_offline_queue", "--folder", str(tmp_path / "missing")], "does not exist"),
        (["persistent_offline_queue", "--folder", str(tmp_path)], "is on tmpfs"),
    ):
        with pytest.raises(SystemExit) as ended:
            main(["bench", *options])
        assert ended.value.code == 2
        assert text in " ".join(capsys.readouterr().err.split())


def test_file_system_of_the_innermost_mount(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    inner = tmp_path / "a b"
    escaped = str(inner).replace(" ", r"\040")
    mounts = ["/dev/sda / ext4 rw 0 0", f"x {tmp_path} xfs rw 0 0", f"y {escaped} tmpfs rw 0 0"]
    monkeypatch.setattr(queue_disk, "mount_table", lambda: mounts)
    assert file_system_of(inner / "deep") == "tmpfs"
    assert file_system_of(tmp_path) == "xfs"
    assert file_system_of(Path("/")) == "ext4"
    mounts.clear()
    assert file_system_of(inner) == "unknown"


def test_children_are_not_sanitized(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("LD_PRELOAD", "/nowhere/libasan.so")
    monkeypatch.setenv("ASAN_OPTIONS", "detect_leaks=1")
    assert "LD_PRELOAD" not in child_environment.without_preload()
    assert child_environment.without_leak_check()["LD_PRELOAD"] == "/nowhere/libasan.so"
    assert child_environment.without_leak_check()["ASAN_OPTIONS"] == "detect_leaks=1:detect_leaks=0"
    monkeypatch.delenv("ASAN_OPTIONS")
    assert child_environment.without_leak_check()["ASAN_OPTIONS"] == "detect_leaks=0"


def test_by_default_every_component_with_another_side_is_measured(tmp_path: Path) -> None:
    (tmp_path / "message_router.py").touch()
    assert chosen([], baseline.find(tmp_path)) == ["message_router"]
    assert chosen(["cbor", "node", "cbor"], baseline.find(tmp_path)) == ["node", "cbor"]
    assert chosen([], baseline.find()) == list(COMPONENTS)


@pytest.mark.integration
def test_a_run_passes_where_results_are_equal(capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit) as ended:
        main(["bench", "cbor", "--quick", "--json", "-"])
    assert not ended.value.code
    rows = json.loads(capsys.readouterr().out)["rows"]
    assert {row["opponent"] for row in rows if row["ratio"]} >= {"json", "cbor2"}


@pytest.mark.slow
def test_a_run_fails_where_results_differ(tmp_path: Path) -> None:
    source = (BASELINE / "rate_limiter.py").read_text(encoding="utf-8")
    (tmp_path / "rate_limiter.py").write_text(source.replace("bucket.tokens -= 1.0", "bucket.tokens -= 2.0"))
    done = bench("--against", tmp_path)
    assert done.returncode == 1
    assert "different results" in done.stderr


@pytest.mark.soak
def test_a_services_folder_is_measured_without_a_checkout(tmp_path: Path) -> None:
    shutil.copytree(Path(peercore.__file__).parent, tmp_path / "site" / "peercore")
    shutil.copytree(BASELINE, tmp_path / "services")
    outside: dict[str, Any] = {"cwd": tmp_path, "PYTHONPATH": str(tmp_path / "site")}
    done = bench(*SERVICES, "node", "cbor", "--against", tmp_path, "--json", "-", **outside)
    assert done.returncode == 0, done.stderr
    rows = json.loads(done.stdout)["rows"]
    assert {row["component"] for row in rows} == {*SERVICES, "node", "cbor"}
    assert {row["opponent"] for row in rows} == {baseline.YOURS, baseline.V1_2, "json"}
    assert all(row["ratio"] for row in rows)
    done = bench("onion", "--against", tmp_path, **outside)
    assert (done.returncode, "inside a checkout" in done.stderr) == (2, True)


def without(folder: Path, *modules: str) -> str:
    """Return a folder for PYTHONPATH with which these modules are missing, in child processes too."""
    (folder / "sitecustomize.py").write_text(f"import sys; sys.modules.update(dict.fromkeys({modules}))")
    return str(folder)


@pytest.mark.integration
def test_a_missing_library_costs_only_its_own_figures(tmp_path: Path) -> None:
    lacking = without(tmp_path, "fastapi", "aiohttp")
    done = bench("rate_limiter", "node", "cbor", "methods", "--json", tmp_path / "r.json", PYTHONPATH=lacking)
    assert done.returncode == 0, done.stderr
    first = {row["component"]: row for row in reversed(json.loads((tmp_path / "r.json").read_text())["rows"])}
    assert first["cbor"]["ratio"]
    assert (first["rate_limiter"]["ours"] > 0, first["rate_limiter"]["ratio"]) == (True, None)
    assert first["node"]["absent"] == first["methods"]["absent"] == "not installed"
    for module in ("fastapi", "aiohttp"):
        assert f"needs {module}: pip install {module}" in done.stdout


@pytest.mark.integration
def test_the_parts_after_a_missing_server_are_measured(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    skipped, measured = run({"rate_limiter": ["Redis", "middleware"]}, None, None, QUICK, print).rows
    assert (skipped.absent, "redis-server" in skipped.note) == ("not installed", True)
    assert measured.ratio


@pytest.mark.extended
@pytest.mark.integration
def test_without_another_side_the_times_are_peercore_s_own(tmp_path: Path) -> None:
    shutil.copytree(Path(peercore.__file__).parent, tmp_path / "peercore")
    lacking = without(tmp_path, "fastapi", "starlette", "aiohttp", "uvicorn")
    done = bench("--json", "r.json", cwd=tmp_path, PYTHONPATH=lacking)
    assert done.returncode == 0, done.stderr
    rows = json.loads((tmp_path / "r.json").read_text())["rows"]
    assert {row["component"] for row in rows} == set(SERVICES)
    assert all(row["ours"] and not (row["opponent"] or row["theirs"] or row["ratio"]) for row in rows)
    assert "--against" in done.stdout.splitlines()[-1]


@pytest.mark.extended
@pytest.mark.integration
def test_short_shows_the_rows_of_the_plot_on_one_screen(tmp_path: Path) -> None:
    done = bench("--short", "--json", tmp_path / "r.json")
    assert done.returncode == 0, done.stderr
    rows = json.loads((tmp_path / "r.json").read_text())["rows"]
    assert sorted(stem(row["name"]) for row in rows) == sorted(stem(bar.row) for bar in BARS)
    assert {row["opponent"] for row in rows if row["ratio"]} == {baseline.OURS}
    for bar, line in zip(BARS, done.stdout.splitlines()[2:12], strict=True):
        (row,) = [row for row in rows if stem(row["name"]) == stem(bar.row)]
        assert line.startswith(bar.label)
        assert (figure(row["ours"], row["unit"]) or "skipped") in line
    assert len(done.stdout.splitlines()) < 24
    assert "10 of 10" in done.stderr


@pytest.mark.integration
def test_after_the_readme_s_install_short_skips_only_the_web_server(tmp_path: Path) -> None:
    lacking = without(tmp_path, "fastapi", "starlette", "aiohttp", "uvicorn", "redis", "asyncpg", "cryptography")
    done = bench("--short", "--json", "-", PYTHONPATH=lacking)
    assert done.returncode == 0, done.stderr
    (skipped,) = [row for row in json.loads(done.stdout)["rows"] if not row["ours"]]
    assert "server" in skipped["name"]
    assert skipped["note"] == "needs fastapi: pip install fastapi"


@pytest.mark.integration
@pytest.mark.parametrize(("missing", "installs"), [((), []), (("fastapi",), ["fastapi"])])
def test_outside_a_checkout_short_names_only_what_is_missing(tmp_path: Path, missing, installs) -> None:
    shutil.copytree(Path(peercore.__file__).parent, tmp_path / "peercore")
    shutil.copytree(BASELINE, tmp_path / "services")
    options = ("rate_limiter", "--short", "--against", ".", "--markdown", "report.md")
    done = bench(*options, cwd=tmp_path, PYTHONPATH=without(tmp_path, *missing))
    assert done.returncode == 0, done.stderr
    for report in (done.stdout, (tmp_path / "report.md").read_text(encoding="utf-8")):
        assert "needs a checkout of peercore" in report
        assert re.findall(r"pip install (\S+)", report) == installs


@pytest.mark.soak
@pytest.mark.rss
@pytest.mark.parametrize("component", COMPONENTS)
def test_every_part_runs_in_a_checkout(component: str) -> None:
    done = bench(component, "--json", "-")
    assert done.returncode == 0, done.stderr
    report = json.loads(done.stdout)
    assert any(row["ratio"] for row in report["rows"])
    assert all(len(curve["points"]) >= 2 for curve in report["curves"])
    skipped_parts = [row for row in report["rows"] if row["absent"] == "not installed" and not row["unit"]]
    assert not skipped_parts
    alternatives = [each._replace(row=row) for each, (row, _) in OTHER_CALLS.items()]
    headlines = {stem(each.row) for each in (*BARS, *CALLS, *JOBS, *alternatives) if each.component == component}
    assert headlines <= {stem(row["name"]) for row in report["rows"]}
