"""Which rows are recorded, and the page docs/reference/measurements.md that shows them."""

from __future__ import annotations

import math
from dataclasses import replace
from typing import NamedTuple

from benchmarks import small_deployment
from peercore.bench.baseline import V1_2
from peercore.bench.connection_pool import CONCURRENT, SINGLE_NGINX
from peercore.bench.report import Report, Row, Section
from peercore.bench.report_page import rows_table
from peercore.bench.table import conditions


class Subject(NamedTuple):
    """A component's section of the page.

    parts: what is measured, or none for all. left_out: a row is not shown if its name or opponent has such a text.
    note: it may name the numbers of rows that are `{compared}`, and that are `{slower}` in peercore.
    """

    title: str
    parts: tuple[str, ...] = ()
    note: str = ""
    left_out: tuple[str, ...] = ()


_INTRODUCTION = """# Measurements

All figures on this page are from one run of `python -m benchmarks.figures record`, which also writes the page. A ratio
is how many times as long the other side took, so a ratio above 1 is in peercore's favour. It is the median of
interleaved rounds, with its quartiles. The machine's speed drifts during a run, so compare times only within a row.
The baseline is our plain-Python implementation of v1.2's services. [Benchmarks](../../benchmarks/README.md) has the
method, and the commands for these rows and for many more."""

_MESH = """Messages, streams and calls go between processes, over TCP on loopback. The rows for `mesh.send` are the CPU
time of all processes concerned, until each message is handled. Our receiver is running, so peercore does not store
these messages. JetStream stores each one, without a sync or encryption, and its consumer acknowledges it through
nats-py. A message that waits at a hub costs much more, which `python -m benchmarks.mesh.mail` measures.

- serf runs with encryption and its LAN profile, at the same time as ours. A death is timed from SIGKILL or SIGSTOP
  until the last of the others has reported it. A kill closes the victim's connections, whereas a machine that loses
  power is like a frozen member.
- Idle bytes are all packets of one minute, with their IP, TCP and UDP headers. They are counted once.
- For the joins, all members have folders and share one event loop. Before 200 members, that loop falls so far behind
  that a join fails.
- The benchmark writes what 2,000 members with named tickets would leave behind, and measures the founder. It does not
  time the first start, which checks their signatures."""

_SPACES = """Two members with folders link over TCP between network namespaces. Values have 16 bytes. Our writes return
at once, without an acknowledgement or a sync. JetStream has file storage, runs on the reader's machine, and has 100
puts in flight through nats-py. It neither signs nor encrypts, and does not sync an append to disk.

The catch-up leaves out the bytes of a start without changes. The disk is measured once, at a stopped member that has
flushed every 1,000 writes. It includes the room that a member sets aside for a full disk."""

_TASKS = """The submitter and each worker are processes, linked by TCP on loopback. Ours syncs each job and each result
to disk, and has 100 submits in flight. Our empty task is async, and up to 100 of them run on the worker's event loop.
Celery and dramatiq keep jobs and results in a Redis without persistence, and get their jobs from one thread.

- Celery has its default settings, and was not tuned. It runs one task at a time in a child process for each core.
- dramatiq has 100 threads. Its worker polls for tasks, and waits longer the longer it has been idle. One task wakes it
  before each sample.
- The tasks of 50 ms are pure Python, and two of them run at a time."""

_METHODS = """Each public method of the services runs on an object with default arguments and 1,000 agents, keys, peers
or messages. Of the {compared} calls that the baseline has too, {slower} are slower in peercore. These are the ten with
the lowest ratios. `python -m benchmarks.methods` prints all rows. The first row of `MessageQueue` has a send function
that does nothing. The second has a real one, and peercore sends to its ten targets concurrently, where the baseline
sends one message at a time."""

SUBJECTS = {
    "rate_limiter": Subject(
        "The rate limiter",
        ("whole server", "check_rate_limit, all admitted", "other libraries", "shared memory", "Redis"),
        "Calls are CPU time. Redis and the whole server (one uvicorn worker that wrk loads) are wall time. In that\n"
        "server, our middleware is plain ASGI, where the baseline's is a `BaseHTTPMiddleware`. `limits` and\n"
        "`rust-py-rate-limit` use a fixed window, and the latter is synchronous.",
    ),
    "persistent_offline_queue": Subject(
        "The persistent queue",
        (
            "durable enqueue, 100 waiting, rollback journal",
            "durable enqueue, one at a time, rollback journal",
            "other libraries, rollback journal",
            "a worker's syncs",
            "PostgreSQL",
        ),
        "Every side acknowledges a message when it is synced to disk. With 100 waiting, 100 callers enqueue at once,\n"
        "and peercore lets them share a sync.",
        ("delivery from PostgreSQL",),
    ),
    "distributed_registry": Subject(
        "The registry",
        ("find_by_capability", "index by hand", "ten agents", "on_gossip", "ServiceRegistry"),
        "Gossip gains from its batches. A message with a single new entry takes about as long as in the baseline.",
    ),
    "connection_pool": Subject(
        "The connection pool",
        (CONCURRENT.name, SINGLE_NGINX.name, *small_deployment.PARTS["connection_pool"]),
        "Client and server are two processes, on loopback. Times are per request.",
        ("aiosonic", "asyncio streams"),
    ),
    "message_router": Subject(
        "The message router",
        ("route_message to a peer", "by capability", "ten agents"),
        "Both sides send through the same peer service in Python, whose time is included. MULTICAST and ANYCAST\n"
        "include each side's lookup in its registry, which is where peercore gains if there are many agents.",
    ),
    "multi_hop_router": Subject("The multi-hop router", ("send_message, 200 B, queued",)),
    "methods": Subject("Where the services gain least", note=_METHODS),
    "mesh": Subject(
        "The mesh",
        note=_MESH,
        left_out=("of 50 members", "all 50 members", "a join, CPU", "a join, sent", "removed members", "pauses of"),
    ),
    "agents": Subject(
        "MCP tools",
        note="The other sides use the official SDK at both ends. `call_agent` does without the SDK's client.",
        left_out=("a plain function",),
    ),
    "gateway": Subject(
        "The gateway",
        note="The official client calls one stdio server that all its sessions share. Ours has two members on one\n"
        "machine, and `mcp-proxy` 0.13.0 has no link. Both use uvicorn with h11. The CPU time is without the\n"
        "clients' and the stdio server's.",
        left_out=("/mcp/MEMBER",),
    ),
    "tasks": Subject("Tasks", ("many", "single", "killed", "processes"), _TASKS),
    "spaces": Subject("Spaces", note=_SPACES),
    "topics": Subject("Topics", ("over TCP",), "The other sides are not encrypted. Times are per message of a burst."),
    "groups": Subject("Groups", note="The other side only encrypts and signs for each member; it sends nothing."),
    "node": Subject(
        "Links",
        ("over TCP", "requests", "over QUIC", "over WebSocket", "through brokers", "through NATs"),
        "The ends are two processes. Our links are encrypted; the other sides are not. Where ours use shared memory,\n"
        "the other sides use loopback. The pause over QUIC is the longest of nine changes of address.",
        ("memory://", "SLIM", "asyncio streams"),
    ),
    "bandwidth": Subject(
        "Slow lines",
        ("status reports",),
        "The line is three network namespaces with a token bucket filter on the router.",
        ("0.5.9", "payload meanwhile"),
    ),
    "dht": Subject("The DHT", ("set_get",)),
}
"""By component, in the order of the page."""

_PROCESSOR = "MessageQueue: the processor"


def _shown(section: Section) -> list[Row]:
    if section.component == "methods":
        lowest = sorted(section.rows, key=lambda row: row.ratio.median if row.ratio else math.inf)[:10]
        processor = [row for row in section.rows if row.name.startswith(_PROCESSOR)]
        return processor + [row for row in lowest if row not in processor]
    left_out = SUBJECTS[section.component].left_out
    rows = [row for row in section.rows if not any(text in row.name or text in row.opponent for text in left_out)]
    return [replace(row, opponent="baseline over HTTP") if row.opponent == V1_2 else row for row in rows]


def page(report: Report) -> str:
    """Return the page. Raises ValueError if the report lacks a component, or a figure that the page would show."""
    sections = {section.component: section for section in report.sections if section.rows}
    if missing := [component for component in SUBJECTS if component not in sections]:
        raise ValueError(f"the report has no figure for {', '.join(missing)}")
    listed = "".join(f"| {name} | {text} |\n" for name, text in conditions(report).items())
    blocks = [_INTRODUCTION, f"| Condition | |\n| --- | --- |\n{listed}".rstrip()]
    for component, subject in SUBJECTS.items():
        rows = _shown(sections[component])
        if absent := [f"{row.name} ({row.opponent}: {row.absent})" for row in rows if row.absent]:
            raise ValueError(f"the report has no figure for {'; '.join(absent)}")
        ratios = [row.ratio.median for row in sections[component].rows if row.ratio]
        note = subject.note.format(slower=sum(each < 1 for each in ratios), compared=len(ratios))
        blocks += [f"## {subject.title}", note, rows_table(rows)]
    return "\n\n".join(filter(None, blocks)) + "\n"
