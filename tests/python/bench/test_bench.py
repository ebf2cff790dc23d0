"""python -m peercore bench: the harness, and one quick run of everything."""

from __future__ import annotations

import gc
import json
import re
import subprocess
import sys
from collections import Counter
from pathlib import Path
from typing import Any

import pytest

from peercore.bench import baseline, environment, queue_disk, report_page
from peercore.bench.rate_limiter_checks import same_answer, shuffled_keys
from peercore.bench.report import Goal, Report, Row, Section, always, bounded, compared
from peercore.bench.rounds import Side, Spread, interleave, order_of, own_code
from peercore.cli import main

ROOT = Path(__file__).parents[3]
TIMEOUT_S = 300
TIMES = {"ns", "µs", "ms"}
ABSENT = {"not installed", "not built", "not measured", "not durable"}
ROWS = {
    "rate_limiter": 16,
    "persistent_offline_queue": 22,
    "distributed_registry": 20,
    "connection_pool": 34,
    "message_router": 12,
    "multi_hop_router": 6,
    "cbor": 4,
    "node": 26,
    "onion": 8,
}
CURVES = {
    "rate_limiter": 1,
    "persistent_offline_queue": 2,
    "distributed_registry": 1,
    "connection_pool": 2,
    "node": 1,
}


def run(*arguments: str) -> subprocess.CompletedProcess[str]:
    """Run Python in the checkout, with the installed package."""
    command = [sys.executable, "-P"] if sys.version_info >= (3, 11) else [sys.executable]
    return subprocess.run(
        [*command, *arguments], cwd=ROOT, capture_output=True, text=True, timeout=TIMEOUT_S, check=False
    )


def bench(*options: str) -> subprocess.CompletedProcess[str]:
    return run("-m", "peercore", "bench", *options)


# -- rounds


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


# -- figures and verdicts


def test_ratio_is_the_median_of_the_rounds_own_ratios() -> None:
    samples = {"peercore": [1.0, 2.0, 10.0], "baseline": [8.0, 18.0, 100.0]}
    row = compared("work", Goal("ratio", 9), "baseline", samples)
    assert (row.ours, row.theirs) == (2.0, 18.0)
    assert row.ratio == Spread(9.0, 8.5, 9.5)
    assert row.verdict == "reached"


@pytest.mark.parametrize(
    ("row", "verdict"),
    [
        (Row("a", "ns", Goal("ratio", 6), ratio=Spread(5.99, 5, 7)), "not reached"),
        (Row("a", "ns", Goal("ratio", 6)), "not reached"),
        (Row("a", "B", Goal("value", 82), ours=82.0), "reached"),
        (Row("a", "B", Goal("value", 82), ours=82.5), "not reached"),
        (Row("a", "ns", ours=1.0), "informational"),
        (Row("a", "ns", Goal("ratio", 6), absent="not installed"), "not installed"),
    ],
)
def test_verdicts(row: Row, verdict: str) -> None:
    assert row.verdict == verdict
    assert row.as_dict()["verdict"] == verdict


def test_a_goal_for_every_round_is_missed_by_one() -> None:
    samples = {"peercore": [1.0, 1.0, 2.0], "baseline": [5.0, 5.0, 5.0]}
    rows = [compared("a", always(bound), "baseline", samples) for bound in (2.5, 3)]
    rows += [bounded("b", "ns", bound, [400, 410, 520]) for bound in (520, 500)]
    assert [row.verdict for row in rows] == ["reached", "not reached"] * 2
    assert [row.as_dict()["goal_text"] for row in rows[1::2]] == [
        "≥ 3× in the worst round: 2.50×",
        "≤ 500 ns in the worst round: 520 ns",
    ]


def test_report_is_plain_data() -> None:
    rows = [Row("a", "ns", Goal("ratio", 6), "b", 1.0, 5.0, Spread(5.0, 4.0, 6.0)), Row("c", "B", ours=1.0)]
    report = Report(False, {"python": "3"}, [Section("rate_limiter", 3, rows), Section("another", 5, rows[1:])])
    assert report.missed == rows[:1]
    data = json.loads(report.as_json())
    assert data["rounds"] == {"rate_limiter": 3, "another": 5}
    assert [row["component"] for row in data["rows"]] == ["rate_limiter", "rate_limiter", "another"]
    first, second, _ = data["rows"]
    assert first["ratio"] == {"median": 5.0, "low": 4.0, "high": 6.0}
    assert (first["goal_text"], second["goal_text"]) == ("≥ 6×", "")


def full_report() -> Report:
    """A report with a row of every kind."""
    goal = Goal("ratio", 6)
    rows = [
        Row("fast", "ns", goal, "baseline", 251.0, 1600.0, Spread(6.3, 5.8, 6.7), note="a note"),
        Row("slow", "µs", goal, "baseline", 952.4, 1649.6, Spread(1.69, 1.6, 1.84)),
        Row("fast", "ns", None, "a | rival", 251.0, 131.0, Spread(0.52, 0.5, 0.55)),
        Row("huge", "ms", goal, "a rival", 0.0006, 120.0, Spread(190_000, 167_000, 250_000)),
        Row("memory", "B", Goal("value", 82), ours=74.0),
        Row("fast", "ns", goal, "absent one", absent="not installed"),
        Row("slow", "ns", goal, "absent one", absent="not installed"),
    ]
    return Report(False, environment.describe("baseline"), [Section("rate_limiter", 25, rows)])


def test_a_page_has_a_table_for_v1_2_one_for_others_and_names_what_is_missing() -> None:
    page = report_page.as_markdown(full_report(), "report.png").splitlines()
    for line in (
        "![How many times as quick as the other side, for all comparisons](<report.png>)",
        "| fast | 1.6 µs | 251 ns | 6.3× (5.8–6.7) | ≥ 6× | reached |",
        "| slow | 1.6 ms | 952 µs | 1.69× (1.60–1.84) | ≥ 6× | **missed** |",
        "| memory |  | 74 B |  | ≤ 82 B | reached |",
        "| fast | a \\| rival | 131 ns | 251 ns | 0.52× (0.50–0.55) |  |  |",
        "| huge | a rival | 120 ms | 600 ns | 190,000× (167,000–250,000) | ≥ 6× | reached |",
        "- fast (against baseline): a note",
        "- absent one (not installed): fast; slow",
    ):
        assert line in page
    assert any(line.startswith("3 of 4 goals are reached, 1 missed.") for line in page)


def test_the_interpreter_s_build_is_named(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "base_prefix", "/opt/python")
    monkeypatch.setattr("sysconfig.get_config_var", lambda name: "'--enable-optimizations' '--with-lto'")
    assert environment.python_build() == "optimised (PGO), LTO"
    monkeypatch.setattr("sysconfig.get_config_var", lambda name: None)
    assert environment.python_build() == "not optimised (no PGO)"


# -- equal work


def test_keys_are_distinct_and_in_the_same_order_every_time() -> None:
    keys = shuffled_keys(1000)
    assert len(set(keys)) == 1000
    assert keys == shuffled_keys(1000)
    assert keys != sorted(keys)


INFO = {"limit": 60, "remaining": 0, "reset_at": 100.0, "window": 60}


@pytest.mark.parametrize(
    ("theirs", "same"),
    [
        ((True, INFO), True),
        ((True, {**INFO, "reset_at": 100.2}), True),
        ((False, {**INFO, "retry_after": 1}), False),
        ((True, {**INFO, "remaining": 1}), False),
        ((True, {**INFO, "reset_at": 160.0}), False),
        ((True, {**INFO, "extra": 1}), False),
    ],
)
def test_same_answer(theirs: Any, same: bool) -> None:
    assert same_answer((True, INFO), theirs) is same


def test_same_answer_knows_the_two_roundings_of_retry_after() -> None:
    def denied(wait: float) -> Any:
        return False, {**INFO, "retry_after": wait}

    assert same_answer(denied(0.3), denied(1))
    assert same_answer(denied(1.0), denied(2))
    assert not same_answer(denied(1.0), denied(12))


# -- the other side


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


# -- the command


def without_numbers(name: str) -> str:
    """Return a row's name without what a quick run has less of."""
    return re.sub(r"[\d,]+", "", name)


ONE_ROUND = """
import sys
from dataclasses import replace
from peercore.bench import components
from peercore.cli import main

components.QUICK = replace(components.QUICK, rounds=1, flood_keys=200_000)
sys.exit(main(["bench", *sys.argv[1:]]))
"""


@pytest.mark.rss
def test_quick_run(tmp_path: Path) -> None:
    file = tmp_path / "deep" / "report.json"
    options = ["--quick", "--json", str(file), "--markdown", str(file.with_suffix(".md"))]
    done = run("-c", ONE_ROUND, *options)
    assert done.returncode == 0, done.stderr
    assert "QUICK" in done.stdout
    assert "cancelled waits" in done.stdout
    report = json.loads(file.read_text(encoding="utf-8"))
    assert report["quick"] is True
    assert {"python", "python_build", "native", "packages", "cpu", "date", "disk"} <= report["environment"].keys()
    assert Counter(row["component"] for row in report["rows"]) == ROWS
    assert Counter(curve["component"] for curve in report["curves"]) == CURVES
    for curve in report["curves"]:
        sides = {"peercore", "v1.2 over HTTP" if curve["component"] == "node" else "baseline"}
        assert len(curve["points"]) >= 2
        assert all(sides <= point["times"].keys() for point in curve["points"])
    assert "not to be quoted" in file.with_suffix(".md").read_text(encoding="utf-8")
    known = {(row["component"], without_numbers(row["name"]), row["opponent"]) for row in report["rows"]}
    for figure in json.loads((ROOT / "benchmarks" / "figures.json").read_text(encoding="utf-8")):
        assert (figure["component"], without_numbers(figure["name"]), figure["opponent"]) in known
    for row in report["rows"]:
        is_difference = " above " in row["name"]  # of two times, which one round does not tell apart
        if row["unit"] in TIMES and not is_difference and row["opponent"] != "wrk" and row["verdict"] not in ABSENT:
            assert row["ours"] > 0, row
            assert row["ratio"] is None or row["ratio"]["median"] > 0, row
    left_behind = next(row for row in report["rows"] if "cancelled waits" in row["name"])
    assert left_behind["ours"] == 0


def test_different_results_are_not_compared(tmp_path: Path) -> None:
    source = (ROOT / "benchmarks" / "baseline" / "rate_limiter.py").read_text(encoding="utf-8")
    wrong = source.replace("bucket.tokens -= 1.0", "bucket.tokens -= 2.0")
    assert wrong != source
    (tmp_path / "rate_limiter.py").write_text(wrong, encoding="utf-8")
    done = bench("--quick", "--against", str(tmp_path))
    assert done.returncode == 1
    assert "not the same results" in done.stderr


def test_different_files_are_not_compared(tmp_path: Path) -> None:
    source = (ROOT / "benchmarks" / "baseline" / "persistent_offline_queue.py").read_text(encoding="utf-8")
    wrong = source.replace("json.dumps(payload)", "json.dumps(payload, sort_keys=True)")
    assert wrong != source
    (tmp_path / "persistent_offline_queue.py").write_text(wrong, encoding="utf-8")
    done = bench("persistent_offline_queue", "--quick", "--against", str(tmp_path))
    assert done.returncode == 1
    assert "stored" in done.stderr


def test_wrong_usage(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> None:
    monkeypatch.setattr(environment, "version_of", lambda name: None)
    monkeypatch.setattr(queue_disk, "file_system_of", lambda path: "tmpfs")
    for options, text in (
        (["no_such_service"], "no benchmark for"),
        (["cbor", "no_such_service"], "no benchmark for 'no_such_service'"),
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
