"""The figures in the documents are those of benchmarks/figures.json, which takes them from a report."""

from __future__ import annotations

import json
import shutil
from pathlib import Path
from typing import Any

import pytest

from benchmarks.figures import FIGURES, MEASUREMENTS, README, update
from peercore.bench.components import COMPONENTS

ROOT = Path(__file__).parents[3]
DOCUMENTS = (FIGURES, README, MEASUREMENTS)


@pytest.fixture
def copy(tmp_path: Path) -> Path:
    """Return a folder with the documents."""
    for path in DOCUMENTS:
        (tmp_path / path).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(ROOT / path, tmp_path / path)
    return tmp_path


def texts(root: Path) -> list[str]:
    return [(root / path).read_text(encoding="utf-8") for path in DOCUMENTS]


def report(folder: Path, **fields: Any) -> Path:
    """Return the report of a run that measured one row."""
    row = {"component": "message_router", "name": "`route_message` to a peer", "opponent": "baseline", "unit": "ns"}
    row |= {"theirs": 2400.0, "ours": 480.4, "ratio": {"median": 4.996, "low": 4.9, "high": 5.25}}
    row |= {"goal_text": "≥ 5×", "verdict": "not reached"}
    about = {"python": "3.12.1", "python_build": "LTO", "native": {"version": "9.9"}, "cpu": "Z80", "cpus": 1}
    about |= {"load": 0.1, "date": "2027-01-02T03:04:05+00:00"}
    path = folder / "report.json"
    path.write_text(json.dumps({"quick": False, "environment": about, "rows": [row], **fields}))
    return path


def test_the_documents_show_the_figures(copy: Path) -> None:
    update(copy)
    assert texts(copy) == texts(ROOT)


def test_a_new_report_changes_its_rows_everywhere(copy: Path) -> None:
    update(copy, report(copy))
    figures, readme, measurements = texts(copy)
    (new,) = [entry for entry in json.loads(figures) if "2027-01-02" in entry["conditions"]]
    assert (new["ours"], new["component"]) == (480.4, "message_router")
    cells = "| 2.4 µs | 480 ns | 5.0× (4.9–5.2) |"
    (line,) = set(readme.splitlines()) - set((ROOT / README).read_text(encoding="utf-8").splitlines())
    assert line.endswith(cells)
    _, _, behind = measurements.partition("<!-- message_router -->\n")
    assert behind.splitlines()[2:4] == [
        f"| `route_message` to a peer | v1.2 in plain Python {cells} ≥ 5×, missed |",
        "",
    ]


def test_every_component_has_a_place(copy: Path) -> None:
    page = (ROOT / MEASUREMENTS).read_text(encoding="utf-8")
    assert all(page.count(f"<!-- {component} -->\n| Work |") == 1 for component in COMPONENTS)
    (copy / MEASUREMENTS).write_text("nothing")
    with pytest.raises(ValueError, match="0 places for message_router"):
        update(copy, report(copy))


def test_quick_figures_are_not_taken(copy: Path) -> None:
    with pytest.raises(ValueError, match="quick"):
        update(copy, report(copy, quick=True))
    assert texts(copy) == texts(ROOT)
