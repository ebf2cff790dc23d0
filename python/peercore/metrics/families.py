"""Converts the figures of components to the metric families of `prometheus_client`, as `components` defines them.

`Monitor` imports this module late, because health checks must work without that optional package.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Iterator, Mapping
from typing import Any

from peercore.metrics.components import COMPONENTS, UP, Metric
from peercore.metrics.prometheus import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily
from peercore.metrics.prometheus import Metric as Family

_FAMILIES: dict[str, Any] = {
    "counter": CounterMetricFamily,
    "gauge": GaugeMetricFamily,
    "histogram": HistogramMetricFamily,
}

Reading = tuple[str, str, Mapping[str, Any] | None]
"""A component's kind, name and figures. The figures are None if reading them failed."""


def families(readings: Iterable[Reading], down: Container[tuple[str, str]] = ()) -> Iterator[Family]:
    """Yield all metrics with their samples. `down` has the (kind, name) of stopped components that have figures."""
    rows: dict[str, list[tuple[list[str], Mapping[str, Any]]]] = {kind: [] for kind in COMPONENTS}
    up = _family(UP.name, UP, ("component", "name"))
    for kind, name, figures in readings:
        up.add_metric([kind, _label(name)], figures is not None and (kind, name) not in down)
        if figures is None:
            continue
        if COMPONENTS[kind].by_peer:
            rows[kind] += [([_label(name), _label(peer_id)], of_peer) for peer_id, of_peer in figures.items()]
        else:
            rows[kind].append(([_label(name)], figures))
    yield up
    for kind, component in COMPONENTS.items():
        for metric in component.metrics:
            family = _family(f"{kind}_{metric.name}", metric, component.labels)
            for labels, figures in rows[kind]:
                _add(family, metric, labels, figures)
            yield family


def _label(value: object) -> str:
    """Return a label value with lone surrogates escaped. JSON input can contain one, which would fail the scrape."""
    return str(value).encode(errors="backslashreplace").decode()


def _family(name: str, metric: Metric, labels: tuple[str, ...]) -> Any:
    return _FAMILIES[metric.kind](f"peercore_{name}", metric.text, labels=(*labels, *metric.labels))


def _add(family: Any, metric: Metric, labels: list[str], figures: Mapping[str, Any]) -> None:
    if not isinstance(metric.source, str):
        for source, value in metric.source.items():
            if source in figures:
                family.add_metric([*labels, value], figures[source])
    elif (figure := figures.get(metric.source)) is None:
        return
    elif metric.kind == "histogram":
        buckets = [(str(bound), float(count)) for bound, count in sorted(figure["buckets"].items())]
        family.add_metric(labels, [*buckets, ("+Inf", float(figure["count"]))], figure["sum_s"])
    elif metric.inner_label:
        for value, numbers in figure.items():
            for inner_value, number in numbers.items():
                family.add_metric([*labels, _label(value), _label(inner_value)], number)
    elif metric.label:
        for value, number in figure.items():
            family.add_metric([*labels, _label(value)], number)
    else:
        family.add_metric(labels, figure)
