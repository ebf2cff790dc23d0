"""The figures in the documents are those of the recorded run."""

from __future__ import annotations

import importlib
import json
import shutil
from pathlib import Path
from typing import Any

import pytest

from benchmarks.figures import FIGURES, MEASUREMENTS, PLOT, README, caption, load, update
from benchmarks.measurements import SUBJECTS
from benchmarks.message_router.dispatch import CAREFUL, CONCURRENT
from benchmarks.real_payloads.dispatch import FASTEST, REALISTIC
from benchmarks.webhooks.parts import FASTEST as FASTEST_OUTBOX
from benchmarks.webhooks.parts import HANDWRITTEN
from benchmarks.webhooks.workloads import LIVE, PYTHON_SEND, SMALL
from peercore.bench import components
from peercore.bench.scale import QUICK

ROOT = Path(__file__).parents[3]
DOCUMENTS = (FIGURES, README, MEASUREMENTS)
FIRST_SCREEN = 30  # lines


@pytest.fixture
def copy(tmp_path: Path) -> Path:
    """Return a folder with the documents."""
    for path in DOCUMENTS:
        (tmp_path / path).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(ROOT / path, tmp_path / path)
    return tmp_path


def texts(root: Path) -> list[str]:
    return [(root / path).read_text(encoding="utf-8") for path in DOCUMENTS]


def test_the_documents_show_the_figures(copy: Path) -> None:
    update(copy)
    assert texts(copy) == texts(ROOT)


def report(folder: Path, **fields: Any) -> Path:
    """Return a report that is the recorded one with other `fields`."""
    path = folder / "report.json"
    path.write_text(json.dumps(json.loads(texts(ROOT)[0]) | fields))
    return path


def test_a_new_report_changes_its_rows_everywhere(copy: Path) -> None:
    rows = json.loads(texts(ROOT)[0])["rows"]
    (row,) = [row for row in rows if row["name"] == "route_message to a peer"]
    row |= {"theirs": 2400.0, "ours": 480.4, "ratio": {"median": 4.996, "low": 4.9, "high": 5.25}}
    update(copy, report(copy, rows=rows))
    figures, readme, measurements = texts(copy)
    assert row in json.loads(figures)["rows"]
    assert " | 480 ns | none measured | 5.0× |" in readme
    assert " | baseline | 2.40 µs | 480 ns | 5.0× (4.9–5.2) |" in measurements


@pytest.mark.parametrize("opponent", ["aiosonic", "asyncio streams, json.loads"])
def test_the_readme_names_the_fastest_alternative(copy: Path, opponent: str) -> None:
    rows = json.loads(texts(ROOT)[0])["rows"]
    faster = {"theirs": 6.0, "ours": 12.0, "ratio": {"median": 0.5, "low": 0.4, "high": 0.6}}
    update(copy, report(copy, rows=[row | faster if row["opponent"] == opponent else row for row in rows]))
    assert f" | 0.50× ({opponent}) |" in texts(copy)[1]


@pytest.mark.parametrize(
    ("name", "opponent", "line"),
    [
        (REALISTIC.name, FASTEST, "**Dispatch a 50 kB chat**"),
        (SMALL, FASTEST_OUTBOX, "**Deliver a 200-byte webhook**"),
    ],
)
def test_a_whole_job_beside_the_fastest_python_leads_the_readme_and_is_required(copy, name, opponent, line):
    rows = json.loads(texts(ROOT)[0])["rows"]
    (row,) = [row for row in rows if (row["name"], row["opponent"]) == (name, opponent)]
    with pytest.raises(ValueError, match="no figure for"):
        update(copy, report(copy, rows=[other for other in rows if other is not row]))

    row |= {"theirs": 96.25, "ours": 12.5, "ratio": {"median": 7.7, "low": 7.6, "high": 7.8}}
    update(copy, report(copy, rows=rows))
    readme = texts(copy)[1].splitlines()
    assert "**7.7×**" in "".join(readme[:FIRST_SCREEN])
    (shown,) = [each for each in readme if each.startswith(f"| {line}")]
    assert " | 12.5 µs CPU | 96.2 µs CPU | 7.7× |" in shown


@pytest.mark.extended
@pytest.mark.slow
@pytest.mark.usefixtures("nginx_server")
@pytest.mark.parametrize(
    ("component", "always_measured"),
    [("dispatch", {(CONCURRENT, CAREFUL)}), ("webhooks", {(LIVE, HANDWRITTEN), (PYTHON_SEND, HANDWRITTEN)})],
)
def test_the_whole_jobs_are_measured_under_their_recorded_names(component, always_measured):
    measured = components.run({component: SUBJECTS[component].parts}, None, None, QUICK, print)
    # orjson and pyreqwest are only in the `bench` extra.
    names = {(row.name, row.opponent) for row in measured.rows if not row.absent}
    assert names <= {(row.name, row.opponent) for row in load(ROOT / FIGURES).rows}
    assert always_measured <= names


@pytest.mark.parametrize("marker", ["<!-- summary -->", "<!-- jobs -->", "<!-- calls -->"])
def test_a_readme_without_a_marker_is_refused(copy: Path, marker: str) -> None:
    (copy / README).write_text(texts(ROOT)[1].replace(marker, ""), encoding="utf-8")
    with pytest.raises(ValueError, match=f"must have {marker}"):
        update(copy)


@pytest.mark.parametrize("component", SUBJECTS)
def test_the_parts_to_record_exist(component: str) -> None:
    assert set(SUBJECTS[component].parts) <= set(importlib.import_module(f"benchmarks.{component}.parts").PARTS)


def test_the_plot_is_of_the_recorded_run() -> None:
    recorded = load(ROOT / FIGURES)
    assert f"{caption(recorded)} ({recorded.environment['date']})".encode() in (ROOT / PLOT).read_bytes()


def test_every_recorded_ratio_is_the_quotient_of_its_times() -> None:
    rows = [row for row in load(ROOT / FIGURES).rows if row.ratio]
    assert [row.theirs / row.ours for row in rows] == pytest.approx([row.ratio.median for row in rows])


def test_a_report_without_an_opponent_of_the_page_is_refused(copy: Path) -> None:
    rows = json.loads(texts(ROOT)[0])["rows"]
    rows = [row | {"absent": "not installed"} if row["opponent"] == "serf" else row for row in rows]
    with pytest.raises(ValueError, match="serf: not installed"):
        update(copy, report(copy, rows=rows))
    assert texts(copy) == texts(ROOT)


@pytest.mark.parametrize(("fields", "text"), [({"quick": True}, "quick"), ({"rows": []}, "no figure for")])
def test_a_quick_or_incomplete_report_is_refused(copy: Path, fields: dict[str, Any], text: str) -> None:
    with pytest.raises(ValueError, match=text):
        update(copy, report(copy, **fields))
    assert texts(copy) == texts(ROOT)
