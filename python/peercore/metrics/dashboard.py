"""The dashboard for Grafana: a row for each kind of component, drawn from the same table as the metrics."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from peercore.metrics.components import COMPONENTS, UP, Component, Metric

_SHOWN = {
    "rate_limiter": ("checks_total", "waiting_callers", "buckets"),
    "queue": ("messages", "enqueued_total", "delivered_total", "retried_total", "dead_total", "file_bytes"),
    "delivery": ("delivered_total", "retried_total", "dead_total", "in_flight_messages", "queue_errors_total"),
    "message_queue": ("waiting_messages", "sent_total", "failures_total", "discarded_total"),
    "registry": ("entries", "known_nodes", "refused_total"),
    "validator": ("checks_total", "cache_hits_total"),
    "service_registry": ("agents", "save_failing"),
    "pool": (
        "requests_total",
        "request_duration_seconds",
        "connections",
        "waiting_requests",
        "retries_total",
        "breaker_state",
    ),
    "websocket": ("connected", "messages_total", "queued_messages", "heartbeat_seconds", "breaker_state"),
    "router": ("calls_total", "running_calls", "waiting_calls", "ejected_agents", "peers", "remembered_messages"),
    "multi_hop": ("queued_messages", "forwarded_total", "failed_total", "dropped_total"),
    "node": (
        "linked_peers",
        "messages_total",
        "bytes_total",
        "waiting_bytes",
        "links_ended_total",
        "handlers_running",
        "handlers_failed_total",
        "peers_given_up_total",
    ),
    "onion": ("packets_sent_total", "packets_lost_total", "refused_total"),
    "dht": ("contacts", "datagrams_total", "stored_bytes"),
    "discovery": ("peer_lookups_total",),
    "groups": ("messages_total", "backlog_bytes", "deliveries_total"),
    "topics": ("neighbours", "published_total", "delivered_total", "dropped_total", "lost_total", "refused_total"),
    "mailbox": ("online_clients", "stored_total", "delivered_total", "refused_total"),
    "mailbox_client": ("messages_total", "refused_total"),
    "agents": ("running_calls", "sessions", "calls_total", "calls_made_failed_total"),
    "mesh": (
        "members",
        "living_hubs",
        "refused_total",
        "mail_total",
        "mail_waiting_messages",
        "mail_lost_total",
        "mail_dead_letters",
        "mail_dead_letters_unavailable",
        "mail_stuck_messages",
        "stuck_schedules",
        "hung_tasks",
        "member_stuck_work",
        "member_dead_letters",
        "jobs_ended_total",
    ),
    "relay": ("passages", "bytes_total", "failed_total"),
}
"""The metrics that get a panel, by kind of component."""

_FILTERED = {"peercore_mesh_jobs_ended_total": ("failed", "Failed jobs (needs the submitter's metrics)")}
"""The metrics whose panel shows one value of the label, which the others would dwarf, with the panel's title."""

_COLUMNS = 3
_WIDTH = 8  # Grafana's grid is 24 units wide
_HEIGHT = 7
_SOURCE = {"type": "prometheus", "uid": "${datasource}"}
_HERE = 'instance=~"$instance"'
_QUANTILE = 0.95
_UNITS = {"_bytes_total": "Bps", "_total": "cps", "_bytes": "bytes", "_seconds": "s"}
"""Grafana's unit for each suffix of a metric's name. The first match applies, and counters are shown as rates."""


def dashboard() -> dict[str, Any]:
    """Return the Grafana dashboard as a dict, in the form that Grafana imports as JSON.

    The command ``python -m peercore dashboard > peercore.json`` writes the same dashboard to a file.
    """
    panels = list(_panels())
    return {
        "uid": "peercore",
        "title": "peercore",
        "tags": ["peercore"],
        "schemaVersion": 39,
        "editable": True,
        "refresh": "30s",
        "time": {"from": "now-3h", "to": "now"},
        "templating": {"list": [_variable("datasource", "datasource", "prometheus"), _instances()]},
        "panels": [{"id": number, **panel} for number, panel in enumerate(panels, 1)],
    }


def _variable(name: str, kind: str, query: str) -> dict[str, Any]:
    return {"name": name, "type": kind, "query": query, "refresh": 1}


def _instances() -> dict[str, Any]:
    query = _variable("instance", "query", f"label_values(peercore_{UP.name}, instance)")
    return {
        **query,
        "datasource": _SOURCE,
        "multi": True,
        "includeAll": True,
        "current": {"text": "All", "value": "$__all"},
    }


def _panels() -> Iterator[dict[str, Any]]:
    top = 0
    rows = [("Components", [_panel(UP, f"peercore_{UP.name}", ("component", "name"))])]
    rows += [(component.title, list(_of(kind, component))) for kind, component in COMPONENTS.items()]
    for title, panels in rows:
        yield {"type": "row", "title": title, "collapsed": False, "gridPos": _place(0, top, 24, 1), "panels": []}
        for number, panel in enumerate(panels):
            line, column = divmod(number, _COLUMNS)
            yield {**panel, "gridPos": _place(column * _WIDTH, top + 1 + line * _HEIGHT, _WIDTH, _HEIGHT)}
        top += 1 + -(-len(panels) // _COLUMNS) * _HEIGHT


def _of(kind: str, component: Component) -> Iterator[dict[str, Any]]:
    """Yield the panels for one kind of component."""
    metrics = {metric.name: metric for metric in component.metrics}
    for name in _SHOWN[kind]:
        metric = metrics[name]
        yield _panel(metric, f"peercore_{kind}_{name}", (*component.labels, *metric.labels))


def _panel(metric: Metric, name: str, labels: tuple[str, ...]) -> dict[str, Any]:
    title = metric.text.rstrip(".")
    selector = f"{{{_HERE}}}"
    if name in _FILTERED:
        value, title = _FILTERED[name]
        selector = f'{{{_HERE}, {metric.label}="{value}"}}'

    by = ", ".join(("instance", *labels))
    query = f"sum by ({by}) ({name}{selector})"
    if metric.kind == "counter":
        query = f"sum by ({by}) (rate({name}{selector}[$__rate_interval]))"
    elif metric.kind == "histogram":
        rates = f"sum by ({by}, le) (rate({name}_bucket{selector}[$__rate_interval]))"
        query = f"histogram_quantile({_QUANTILE}, {rates})"
    return {
        "type": "timeseries",
        "title": f"{title} (p{100 * _QUANTILE:.0f})" if metric.kind == "histogram" else title,
        "datasource": _SOURCE,
        "fieldConfig": {"defaults": {"unit": _unit(name), "min": 0}, "overrides": []},
        "targets": [
            {
                "refId": "A",
                "datasource": _SOURCE,
                "expr": query,
                "legendFormat": " ".join(f"{{{{{label}}}}}" for label in ("instance", *labels)),
            }
        ],
    }


def _unit(name: str) -> str:
    return next((unit for end, unit in _UNITS.items() if name.endswith(end)), "short")


def _place(x: int, y: int, width: int, height: int) -> dict[str, int]:
    return {"x": x, "y": y, "w": width, "h": height}
