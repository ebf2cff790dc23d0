"""Writes the tables of all metrics, from the definitions that the monitor itself uses."""

from collections.abc import Iterator

from pages import DOCS, Sources

from peercore.metrics.components import COMPONENTS

ENTRY = DOCS / "reference/metrics.md"
TITLE = "All metrics"


def write_metrics(sources: Sources) -> None:
    """Add the page."""
    sources.add_generated(ENTRY, TITLE, "all.md", "\n".join(_lines()) + "\n")


def _lines() -> Iterator[str]:
    yield f"# {TITLE}\n\nWhere a label has a fixed set of values, the tables list them in brackets."
    for kind, component in COMPONENTS.items():
        yield f"\n## {component.title}\n\n| Metric | Type | Labels | What it measures |\n|---|---|---|---|"
        for metric in component.metrics:
            labels = ", ".join(f"`{each}`" for each in (*component.labels, *metric.labels))
            if not isinstance(metric.source, str):
                labels += f" ({', '.join(metric.source.values())})"
            yield f"| `peercore_{kind}_{metric.name}` | {metric.kind} | {labels} | {metric.text} |"
