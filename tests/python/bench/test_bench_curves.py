"""Curves of the benchmark: what they are made of, how they are shown, and who is missing on them."""

from __future__ import annotations

import asyncio
import json
import re
from contextlib import closing
from dataclasses import replace
from pathlib import Path

import pytest

from peercore.bench import curve_plot, environment, node, pool_http, report_page
from peercore.bench.baseline import find
from peercore.bench.curve import KINDS, Curve, latency, scaling
from peercore.bench.pool_sides import PoolBench
from peercore.bench.rate_limiter_checks import Bench, keys_curve
from peercore.bench.report import Report, Row, Section
from peercore.bench.rounds import ResultsDiffer, Side, Spread
from peercore.bench.scale import QUICK
from peercore.cli import bench as command
from peercore.cli import main
from peercore.services import rate_limiter

SAMPLES = {
    10: {"peercore": [1.0, 2.0, 4.0], "baseline": [10.0, 10.0, 10.0]},
    1000: {"peercore": [2.0], "baseline": [90.0]},
}


def full_report() -> Report:
    """A report with a curve of each kind, one whose every side is missing, and a row."""
    side = Side("peercore", lambda: 0.0, calls=[[9_000_000] * 2, [50_000] * 999 + [7_000_000]])
    curves = [
        scaling("work", "keys", "µs", SAMPLES, {"a rival": "not installed"}),
        latency("a call", [side], 1),
        Curve("other work", "scaling", "callers", "µs", absent={"peercore": "no server"}),
    ]
    return Report(False, environment.describe("baseline"), [Section("rate_limiter", 3, [Row("row", "ns"), *curves])])


# -- what they are made of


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


def test_each_size_is_measured_with_equal_work(monkeypatch: pytest.MonkeyPatch) -> None:
    theirs = find().load("rate_limiter")
    with closing(asyncio.new_event_loop()) as loop:
        bench = Bench(rate_limiter, theirs, "baseline", replace(QUICK, keys=50, curve_keys=(3, 70)), loop)
        curve = keys_curve(bench)
        assert [point.at for point in curve.points] == [3, 70]
        assert all(spread.median > 0 for point in curve.points for spread in point.times.values())
        monkeypatch.setattr(
            theirs, "RateLimitConfig", lambda rate, burst: rate_limiter.RateLimitConfig(rate + 1, burst)
        )
        with pytest.raises(ResultsDiffer, match="'limit': 61"):
            keys_curve(bench)


# -- who is missing


def test_without_a_server_every_client_is_named() -> None:
    with closing(asyncio.new_event_loop()) as loop:
        module = find().load("connection_pool")
        bench = PoolBench(module, module, "baseline", QUICK, loop, {}, None, {"nginx": "apt-get install nginx-light"})
        for curve in pool_http.curves(bench):
            assert not curve.points
            assert curve.absent.keys() >= {"peercore", "baseline"}
            assert set(curve.absent.values()) == {"apt-get install nginx-light"}


def test_ways_between_nodes_that_are_missing_are_named() -> None:
    with closing(asyncio.new_event_loop()) as loop:
        missing = {node.ZENOH: "pip install eclipse-zenoh", node.NATS: ""}
        bench = node.NodeBench(QUICK, loop, find().load("connection_pool"), missing=missing)
        with bench.open([node.NODE, node.V1_2]) as bench.talkers:
            curve = node.latency_curve(bench)
    assert curve.sides == [node.NODE, node.V1_2]
    assert curve.absent == {node.ZENOH: "pip install eclipse-zenoh"}


# -- how they are shown


def test_the_report_has_them_as_data_beside_its_rows() -> None:
    data = json.loads(full_report().as_json())
    assert [row["name"] for row in data["rows"]] == ["row"]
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
    monkeypatch.setattr(command.curve_plot, "save", lambda report, kind, path: path.touch())
    command._publish(full_report(), None, tmp_path / "report.md", tmp_path / "p.png")
    page = (tmp_path / "report.md").read_text(encoding="utf-8")
    for line in (
        "| keys | peercore | v1.2 |",
        "| 10 | 2.0 µs | 10.0 µs, 5.0× |",
        "| 1,000 | 2.0 µs | 90.0 µs, 45.0× |",
        "| p50 | 50.0 µs |",
        "Not measured: a rival (not installed).",
        "Not measured: peercore (no server).",
    ):
        assert line in page.splitlines()
    pictures = re.findall(r"!\[.*\]\(<(.*)>\)", page)
    assert len(pictures) == 1 + len(KINDS)
    assert all((tmp_path / name).is_file() for name in pictures)
    assert "Scaling" not in report_page.as_markdown(Report(False, full_report().environment, []))


@pytest.mark.parametrize("kind", KINDS)
def test_pictures(kind: str, tmp_path: Path) -> None:
    path = tmp_path / "p.svg"
    if environment.version_of("matplotlib") is None:
        with pytest.raises(ImportError):
            curve_plot.save(full_report(), kind, path)
        return
    curve_plot.save(full_report(), kind, path)
    drawn = re.findall(r"<!-- (.*) -->", path.read_text(encoding="utf-8"))  # matplotlib's, beside each text's outline
    wanted = {
        "scaling": ["v1.2", "1,000", "45.0×", "100 µs", "Not measured: a rival (not installed)"],
        "latency": ["p99.9"],
    }
    assert {"peercore", *wanted[kind]} <= set(drawn)


def test_a_picture_s_place_is_looked_at_before_anything_is_measured(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(environment, "version_of", lambda name: "1")
    (tmp_path / "p-latency.png").mkdir()
    with pytest.raises(SystemExit) as ended:
        main(["bench", "--plot", str(tmp_path / "p.png")])
    assert ended.value.code == 2
    assert "cannot be written" in " ".join(capsys.readouterr().err.split())
