"""Writes the README's figures and plot, and docs/reference/measurements.md, from one run: benchmarks/figures.json.

python -m benchmarks.figures record       measure the main rows, record them, write the documents
python -m benchmarks.figures REPORT.json  record a whole run of `make bench`, write the documents
python -m benchmarks.figures              write the documents
"""

from __future__ import annotations

import json
import os
import re
import sys
from collections.abc import Iterable, Sequence
from dataclasses import replace
from itertools import groupby
from pathlib import Path

from benchmarks.connection_pool import epoll_server
from benchmarks.measurements import SUBJECTS, page
from benchmarks.real_payloads import dispatch as real_payloads
from benchmarks.real_payloads import served
from benchmarks.run_scale import run_scale
from benchmarks.webhooks import parts as webhooks
from benchmarks.webhooks.workloads import ENGLISH, PYTHON_SEND, SMALL
from peercore.bench import components, plot
from peercore.bench.baseline import OURS
from peercore.bench.harness import installed
from peercore.bench.report import Report, Row, Section
from peercore.bench.report_page import markdown_table
from peercore.bench.rounds import Spread
from peercore.bench.short import BARS, Headline
from peercore.bench.table import figure, times

ROOT = Path(__file__).parents[1]
FIGURES = Path("benchmarks/figures.json")
README = Path("README.md")
MEASUREMENTS = Path("docs/reference/measurements.md")
PLOT = Path("docs/reference/services.png")


def _bar(label: str, new_label: str) -> Headline:
    return next(bar for bar in BARS if bar.label == label)._replace(label=new_label)


def _dispatch(label: str, row: str) -> Headline:
    return Headline(label, "dispatch", row, real_payloads.FASTEST)


_REALISTIC_DISPATCH = _dispatch(
    "**Dispatch a 50 kB chat** to one of 1,000 agents, with 1 % of traces sampled", real_payloads.REALISTIC.name
)
_SMALL_WEBHOOK = Headline(
    "**Deliver a 200-byte webhook**, from a durable `enqueue` to its stored delivery",
    "webhooks",
    SMALL,
    webhooks.FASTEST,
)
JOBS = (
    _REALISTIC_DISPATCH,
    _dispatch("Dispatch a small job to one of ten agents", real_payloads.SMALL_JOB.name),
    _dispatch("Serve a 50 kB chat through a minimal gateway on FastAPI, including uvicorn", served.FASTAPI),
    _dispatch("The same through the [full example gateway](docs/examples/README.md#a-dispatcher)", served.EXAMPLE),
    _SMALL_WEBHOOK,
    Headline("Deliver a webhook with a 50 kB chat", "webhooks", ENGLISH, webhooks.FASTEST),
    Headline("Pass a durable 200-byte message to a Python function", "webhooks", PYTHON_SEND, webhooks.HANDWRITTEN),
)
_CHECK = _bar("check_rate_limit", "Rate limiter: `check_rate_limit`")
CALLS = (
    _bar("a whole FastAPI server", "Whole FastAPI server: a rate-limited registry lookup"),
    _bar("find_by_capability among 10,000", "Registry: `find_by_capability`, 10,000 agents"),
    _bar("route_message to a peer", "Router: `route_message` to a peer"),
    _CHECK,
    _bar("HTTP get, 50 in flight", "Pool: `get`, 50 concurrent"),
    _bar("durable enqueue, 100 at once", "Queue: durable `enqueue`, 100 concurrent"),
)
OTHER_CALLS = {_CHECK: ("allow, warm cache", ", for `allow`")}
"""For a call whose alternatives lack it: the row of the call that they have, and a remark that says so."""


def record() -> Report:
    """Measure `SUBJECTS`. Raises ValueError when something that they need is missing."""
    if os.geteuid() != 0:
        raise ValueError("many rows use network namespaces, which need root")
    if epoll_server.find() is None or not all(map(installed, ("zenoh", "celery", "orjson", "pyreqwest"))):
        raise ValueError("the benchmarks' programs or packages are missing: `make figures` installs them")
    wanted = {component: subject.parts for component, subject in SUBJECTS.items()}
    return components.run(wanted, None, None, run_scale(is_quick=False), lambda part: print(part, file=sys.stderr))


def load(path: Path) -> Report:
    """Read a report, without its curves and its machine's paths."""
    data = json.loads(path.read_text(encoding="utf-8"))
    data["environment"].pop("python_executable", None)
    rows: dict[str, list[Row]] = {component: [] for component in data["rounds"]}
    for row in data["rows"]:
        component = row.pop("component")
        rows[component].append(Row(**row | {"ratio": row["ratio"] and Spread(**row["ratio"])}))
    sections = [Section(component, rounds, rows[component]) for component, rounds in data["rounds"].items()]
    return Report(data["quick"], data["environment"], sections)


def _rows(report: Report, headlines: Iterable[Headline]) -> list[Row]:
    """Return the rows under their labels. Raises ValueError for one that the report lacks."""
    found = {(each.component, row.name, row.opponent): row for each in report.sections for row in each.rows}
    rows = []
    for headline in headlines:
        if (key := (headline.component, headline.row, headline.opponent)) not in found:
            raise ValueError(f"the report has no figure for {key}: see its rows' notes for what to install")
        rows.append(replace(found[key], name=headline.label))
    return rows


def _speedup(row: Row) -> float:
    if row.ratio is None:
        raise ValueError(f"the report has no figure for {row.name} ({row.opponent}: {row.absent})")
    return row.ratio.median


def _over_fastest(report: Report, headline: Headline) -> str:
    """Return the speedup over the fastest side besides the baseline, be it a library or hand-written code."""
    name, remark = OTHER_CALLS.get(headline, (headline.row, ""))
    rows = [row for row in report.rows if row.name == name and row.opponent not in ("", OURS)]
    if not rows:
        return "none measured"
    fastest = min(rows, key=_speedup)
    return f"{times(_speedup(fastest))}× ({fastest.opponent}{remark})"


def _jobs_table(report: Report) -> str:
    lines = [
        (row.name, figure(row.ours, row.unit), figure(row.theirs, row.unit), f"{times(_speedup(row))}×")
        for row in _rows(report, JOBS)
    ]
    return markdown_table(("Whole job", "peercore", "Hand-written Python", "Speedup"), lines)


def _calls_table(report: Report) -> str:
    lines = [
        (row.name, figure(row.ours, row.unit), _over_fastest(report, headline), f"{times(_speedup(row))}×")
        for headline, row in zip(CALLS, _rows(report, CALLS), strict=True)
    ]
    headings = ("Call", "Time per call", "Speedup over the fastest alternative measured", "Over v1.2")
    return markdown_table(headings, lines)


def _summary(report: Report) -> str:
    chats, hooks = (times(_speedup(row)) for row in _rows(report, (_REALISTIC_DISPATCH, _SMALL_WEBHOOK)))
    return (
        "Compared with [hand-written Python on uvloop, orjson and pyreqwest](#speed), and in the same CPU time,\n"
        f"peercore dispatches **{chats}×** as many 50 kB chats to agents, with sampled tracing. It delivers\n"
        f"**{hooks}×** as many small, durable webhooks."
    )


def _fill(readme: str, name: str, text: str) -> str:
    """Replace what is between the README's two markers with this name. Raises ValueError unless they occur once."""
    start, end = f"<!-- {name} -->", f"<!-- /{name} -->"
    readme, places = re.subn(f"(?s){start}.*?{end}", lambda _: f"{start}\n{text}\n{end}", readme)
    if places != 1:
        raise ValueError(f"{README} must have {start} and {end} once, not {places} times")
    return readme


def caption(report: Report) -> str:
    """Return the line below the plot, which names the version and the machine."""
    about = report.environment
    machine = f"{about['cpu']}, {about['cpus']} cores"
    return f"peercore {about['native']['version']} on {machine}. Logarithmic scale. Lines show the quartiles."


def draw(report: Report, path: Path) -> None:
    """Write the plot of the five services. Raises ImportError without matplotlib."""
    groups = groupby(BARS, key=lambda bar: bar.component)
    sections = [Section(SUBJECTS[component].title, 0, _rows(report, bars)) for component, bars in groups]
    plot.save(replace(report, sections=sections), path, "Speedup over the baseline", caption(report))


def update(root: Path, source: Path | None = None) -> Report:
    """Write the texts below `root` from the report `source`, which becomes the record, or else from the record.

    Raises ValueError, and writes nothing, for a quick or incomplete report and for a README without the markers."""
    report = load(source or root / FIGURES)
    if report.quick:
        raise ValueError("a quick run's figures are not to be quoted")
    _rows(report, BARS)
    readme = (root / README).read_text(encoding="utf-8")
    readme = _fill(readme, "summary", _summary(report))
    readme = _fill(readme, "jobs", _jobs_table(report))
    readme = _fill(readme, "calls", _calls_table(report))
    for path, text in {FIGURES: report.as_json(), README: readme, MEASUREMENTS: page(report)}.items():
        (root / path).write_text(text, encoding="utf-8")
    return report


def main(arguments: Sequence[str]) -> None:
    """Run the command."""
    if len(arguments) > 1:
        raise ValueError("expected `record`, the path of a report, or nothing")
    if not installed("matplotlib"):
        raise ValueError("the plot needs matplotlib: `make figures` installs it")
    source = Path(arguments[0]) if arguments else None
    if arguments == ["record"]:
        text = record().as_json()
        source = ROOT / "build/bench/headlines.json"  # kept, so that a failing update does not cost the run
        source.write_text(text, encoding="utf-8")
    draw(update(ROOT, source), ROOT / PLOT)


if __name__ == "__main__":
    try:
        main(sys.argv[1:])
    except (OSError, ValueError) as error:
        sys.exit(f"benchmarks.figures: {error}")
