"""What a run reports: rows and curves, as data, as a page and as pictures."""

from __future__ import annotations

import json
import re
from pathlib import Path

import pytest

from benchmarks import curve_plot
from benchmarks.curves import latency, scaling
from peercore.bench import environment, plot, report_page
from peercore.bench.report import KINDS, Curve, Report, Row, Section, compared
from peercore.bench.rounds import Side, Spread
from peercore.cli import bench as command
from peercore.cli import main

SAMPLES = {
    10: {"peercore": [1.0, 2.0, 4.0], "baseline": [10.0, 10.0, 10.0]},
    1000: {"peercore": [2.0], "baseline": [90.0]},
}


def full_report() -> Report:
    """A report with a row and a curve of every kind."""
    side = Side("peercore", lambda: 0.0, calls=[[9_000_000] * 2, [50_000] * 999 + [7_000_000]])
    results = [
        Row("fast", "ns", "baseline", 251.0, 1600.0, Spread(6.3, 5.8, 6.7), note="a note"),
        Row("huge", "ms", "a | rival", 0.0006, 120.0, Spread(190_000, 167_000, 250_000)),
        Row("memory", "B", ours=74.0),
        compared("fast", "absent one", {"peercore": [1.0]}),
        scaling("work", "keys", "µs", SAMPLES, {"a rival": "not installed"}),
        latency("a call", [side], 1),
        Curve("other work", "scaling", "callers", "µs", absent={"peercore": "no server"}),
    ]
    return Report(False, environment.describe("baseline"), [Section("rate_limiter", 3, results)])


def test_a_ratio_is_the_median_of_the_ratios_of_the_rounds() -> None:
    row = compared("work", "baseline", {"peercore": [1.0, 2.0, 10.0], "baseline": [8.0, 18.0, 100.0]})
    assert (row.ours, row.theirs, row.ratio) == (2.0, 18.0, Spread(9.0, 8.5, 9.5))


@pytest.mark.parametrize(
    ("ours", "theirs", "shown"),
    [([1.0, 2.0, 3.0], [4.0, 20.0, 9.0], (1.0, 4.0, 4.0)), ([1.0, 2.0], [5.0, 6.0], (2.0, 6.0, 3.0))],
)
def test_times_and_ratio_come_from_the_same_round(ours, theirs, shown) -> None:
    row = compared("work", "baseline", {"peercore": ours, "baseline": theirs})
    assert (row.ours, row.theirs, row.ratio.median) == shown
    assert row.ratio.low <= row.ratio.median <= row.ratio.high


def test_a_point_has_the_spread_of_each_side_and_of_the_rounds_own_ratios() -> None:
    curve = scaling("work", "keys", "ns", SAMPLES)
    assert [(point.at, list(point.times), list(point.ratios)) for point in curve.points] == [
        (10, ["peercore", "baseline"], ["baseline"]),
        (1000, ["peercore", "baseline"], ["baseline"]),
    ]
    assert curve.points[0].times["peercore"] == Spread(2.0, 1.5, 3.0)
    assert curve.points[0].ratios["baseline"] == Spread(5.0, 3.75, 7.5)
    assert (curve.rounds, curve.sides) == (3, ["peercore", "baseline"])


def test_percentiles_are_of_single_calls_without_the_warm_up() -> None:
    calls: list[list[int]] = []

    def sample() -> float:
        calls.append([1_000_000_000] * 1000 if not calls else [number * 1000 for number in range(1000, 0, -1)])
        return 0.0

    curve = latency("a call", [Side("peercore", sample, calls=calls)], 2)
    assert len(calls) == 3
    found = {point.at: point.times["peercore"].median for point in curve.points}
    assert found == pytest.approx({50: 500.5, 90: 900.1, 99: 990.01, 99.9: 999.001})


def test_the_report_is_plain_data() -> None:
    data = json.loads(full_report().as_json())
    assert [row["absent"] for row in data["rows"]] == [None, None, None, "not installed"]
    assert data["rows"][0]["ratio"] == {"median": 6.3, "low": 5.8, "high": 6.7}
    first, second, third = data["curves"]
    assert (first["component"], first["kind"], first["axis"], first["unit"]) == (
        "rate_limiter",
        "scaling",
        "keys",
        "µs",
    )
    assert first["points"][1]["times"]["baseline"] == {"median": 90.0, "low": 90.0, "high": 90.0}
    assert [point["at"] for point in second["points"]] == [50, 90, 99, 99.9]
    assert (third["points"], third["absent"]) == ([], {"peercore": "no server"})


def test_a_page_has_a_table_for_each_and_its_pictures_are_there(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(command.picture, "save", lambda report, path: path.touch())
    monkeypatch.setenv("PYTHONPATH", "")  # restored afterwards
    monkeypatch.setattr(curve_plot, "save", lambda report, kind, path: path.touch())
    command._publish(full_report(), None, tmp_path / "report.md", tmp_path / "p.png")
    page = (tmp_path / "report.md").read_text(encoding="utf-8")
    for line in (
        "| fast | baseline | 1.60 µs | 251 ns | 6.3× (5.8–6.7) |",
        "| huge | a \\| rival | 120 ms | 600 ns | 190,000× (167,000–250,000) |",
        "| memory |  |  | 74 B |  |",
        "- fast (against baseline): a note",
        "- absent one (not installed): fast",
        "| keys | peercore | baseline |",
        "| 10 | 2.00 µs | 10.0 µs, 5.0× |",
        "| 1,000 | 2.00 µs | 90.0 µs, 45.0× |",
        "| p50 | 50.0 µs |",
        "Not measured: a rival (not installed).",
        "Not measured: peercore (no server).",
    ):
        assert line in page.splitlines()
    pictures = re.findall(r"!\[.*\]\(<(.*)>\)", page)
    assert len(pictures) == 1 + len(KINDS)
    assert all((tmp_path / name).is_file() for name in pictures)
    assert "Scaling" not in report_page.as_markdown(Report(False, full_report().environment, []))


def test_a_picture_s_place_is_looked_at_before_anything_is_measured(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(environment, "version_of", lambda name: "1")
    (tmp_path / "p-latency.png").mkdir()
    with pytest.raises(SystemExit) as ended:
        main(["bench", "--plot", str(tmp_path / "p.png")])
    assert ended.value.code == 2
    assert "cannot be written" in " ".join(capsys.readouterr().err.split())


@pytest.mark.slow
@pytest.mark.parametrize("kind", KINDS)
def test_pictures(kind: str, tmp_path: Path) -> None:
    path = tmp_path / "p.svg"
    if environment.version_of("matplotlib") is None:
        with pytest.raises(ImportError):
            curve_plot.save(full_report(), kind, path)
        return
    plot.save(full_report(), path)
    assert "6.3×" in path.read_text(encoding="utf-8")
    curve_plot.save(full_report(), kind, path)
    drawn = re.findall(r"<!-- (.*) -->", path.read_text(encoding="utf-8"))  # matplotlib's, beside each text's outline
    wanted = {
        "scaling": ["baseline", "1,000", "45.0×", "100 µs", "Not measured: a rival (not installed)"],
        "latency": ["p99.9"],
    }
    assert {"peercore", *wanted[kind]} <= set(drawn)
