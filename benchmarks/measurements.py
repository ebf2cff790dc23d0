"""Which rows are recorded, and the page docs/reference/measurements.md that shows them."""

from __future__ import annotations

import math
from dataclasses import replace
from typing import NamedTuple

from benchmarks import small_deployment
from benchmarks.webhooks.workloads import PYTHON_SEND, WEBHOOKS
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

All results on this page come from one run of `python -m benchmarks.figures record`. The *baseline* is our pure-Python
implementation of the v1.2 services. See [Benchmarks](../../benchmarks/README.md) for the method and more benchmarks.

The ratio is their result divided by peercore's, so above 1 peercore is faster or uses less. The implementations
alternate for several rounds, and each row shows the round with the median ratio. The machine's speed varies between
rounds, so two rows can show different times for the same call. Compare times only within a row.

The rows use peercore's defaults."""

_DISPATCH = """Each row shows the dispatching process's CPU time for one job: checking the tenant's rate limit, choosing
an agent with a capability, sending it a POST, and decoding the reply. nginx on loopback plays 1,000 agents. Unless a
row says otherwise, ten of them have each capability, and 50 jobs are in flight. Connections are already open, and no
job is queued, because every agent is up. There is no baseline, because v1.2's router does not return replies.

- Both hand-written sides have a dict of token buckets and a dict from capability to agents. They do less than peercore:
  they have no expiry, failover or circuit breaker.
- The *careful Python* takes the least busy agent, and uses aiohttp. Both sides of its rows run on asyncio's own loop.
- The Python with *uvloop, orjson and pyreqwest* takes the less busy of two random agents, and makes the same spans as
  peercore. Both sides run on uvloop. Spans are not exported.
- The rows of streams and of `call`'s keywords have no rate limit, and run on uvloop. A Python process plays ten models,
  which send an event of about 170 bytes for each token. The alternatives post to the models in turn, without a router.
- A *gateway*'s time includes its server, uvicorn with uvloop and httptools. Both sides pass the bytes through, to ten
  agents. The [example gateway](../examples/README.md#a-dispatcher) and the Python beside it also read the tenant and
  the model. That Python cannot stream, notice that a client has left, keep tenants apart or serve metrics."""

_WEBHOOKS = """Each row shows the sending process's CPU time for one message, from its durable `enqueue` until its
delivery is stored. The PostgreSQL rows add the database server's CPU time. Unless a row says otherwise, 100 concurrent
producers enqueue payloads of 200 bytes, and peercore runs an `HttpDeliveryWorker` on SQLite, both with their defaults.
The alternatives use WAL mode for 200 bytes, and the default journal for large payloads, which is faster then.
The receiver is nginx on loopback. The backlog's rows exclude the enqueues.

- The hand-written outbox has one `sqlite3` writer thread with group commit, batched reads, and one aiohttp request at a
  time for each recipient. It does less than peercore: it has no leases, no retries and no bound on duplicates.
- In the rows *on uvloop*, both sides run on uvloop, and that outbox uses orjson and pyreqwest. Spans are not exported.
- v1.2 has no worker, so the baseline has a task for each recipient that fetches, posts and marks its messages. It
  commits each write separately, so both sides of those rows send a tenth of the messages.
- *The plain live stream* is peercore's own, to 100 recipients.
- For plain HTTP, nginx also plays the proxy. *The manual's recipe* tunnels through Squid, whose CPU time is excluded,
  and has the options and hooks of the example service, whose customers are all in its cache.
- With one webhook every 4.5 s, each recipient first gets an untimed one, and nginx sends no `Keep-Alive` header.
- Beside the `DeliveryWorker` whose `send` does nothing, the hand-written outbox only parses each payload."""

_REGISTRY = """`on_gossip` benefits from batching. A message with a single new entry takes about as long as in the
baseline.

The rows with ten nodes are compared with peercore's own gossip for 1,000 unsigned agents. The nodes share a process and
a virtual clock, and exchange JSON at the default intervals. Every agent sends a heartbeat every 30 s. Each result is
the total of all nodes for one minute, divided by the number of agents."""

_MESH = """Messages, streams and calls run between processes, over loopback TCP. The `mesh.send` rows show the CPU
time of all processes until a message is handled. The receiver is online, so peercore does not store these messages.
JetStream stores each one without fsync or encryption, and its consumer acknowledges it through nats-py. Storing a
message at a hub costs much more; `python -m benchmarks.mesh.mail` measures that.

- serf uses encryption and its LAN profile. Failure detection is timed from SIGKILL or SIGSTOP until all other members
  have reported it. SIGKILL closes the connections, whereas a power failure looks like a frozen member.
- Idle traffic is one sample of one minute, including IP, TCP and UDP headers.
- In the join benchmark, all members are persistent and share one event loop.
- The rows with 2,000 stopped members measure the founder, using generated membership records. They exclude the first
  start, which verifies the signatures."""

_SPACES = """Two persistent members are connected over TCP between network namespaces. Values are 16 bytes long.
peercore's writes return immediately, without an acknowledgement or fsync. JetStream uses file storage on the reader's
machine, with 100 concurrent puts through nats-py. It does not sign, encrypt or fsync them.

The catch-up row excludes the traffic of a start without changes. Disk usage is measured once, after stopping a member
that flushed every 1,000 writes. It includes the space that a member reserves in case the disk fills up."""

_TASKS = """The submitter and the workers are separate processes, connected over loopback TCP. peercore syncs every job
and result to disk, with 100 concurrent submits. Its empty task is async, and a worker runs up to 100 at once. Celery
and dramatiq use Redis without persistence, and one thread submits their jobs.

- Celery uses its default settings: one child process per core, each running one task at a time.
- dramatiq uses 100 threads. Its worker polls less often while idle, so an extra task wakes it before each sample.
- The 50 ms tasks are pure Python, and two run at a time.
- CPU per token counts the worker and the reader.
- DBOS runs in one process, with a partitioned queue on SQLite. It syncs every commit, and polls every 0.25 s."""

_METHODS = """This benchmark calls every public method, on services with default settings and 1,000 agents, keys, peers
or messages. Of the {compared} calls that the baseline also has, {slower} are slower in peercore. The table shows the
ten lowest ratios, and `python -m benchmarks.methods` prints them all. The first `MessageQueue` row uses a no-op send
function. In the second, peercore sends to ten targets concurrently, and the baseline sends sequentially."""

SUBJECTS = {
    "dispatch": Subject("A whole dispatch", note=_DISPATCH),
    "webhooks": Subject("A webhook's whole path", (*WEBHOOKS, PYTHON_SEND), _WEBHOOKS),
    "rate_limiter": Subject(
        "The rate limiter",
        ("whole server", "check_rate_limit, all admitted", "other libraries", "shared memory", "Redis"),
        "The Redis rows and the whole server (one uvicorn worker, loaded by wrk) show wall time, and the others CPU\n"
        "time. peercore's middleware is pure ASGI, whereas the baseline's is a `BaseHTTPMiddleware`. That accounts\n"
        "for the whole server's gain. `limits` and `rust-py-rate-limit` use a fixed window, and the latter is\n"
        "synchronous.",
    ),
    "persistent_offline_queue": Subject(
        "The persistent queue",
        (
            "durable enqueue, 100 waiting, rollback journal",
            "durable enqueue, one at a time, rollback journal",
            "other libraries, rollback journal",
            "localqueue",
            "a worker's syncs",
            "PostgreSQL",
        ),
        "Every queue here syncs a message to disk before acknowledging it. *100 waiting* means 100 concurrent\n"
        "callers, which share one commit in peercore. The row with 1,000 recipients is a best case, with concurrent\n"
        "enqueues and sends that return immediately. localqueue runs in its durable mode, which is not its default.\n"
        "Its blocking call stalls the event loop during the sync.",
        ("delivery from PostgreSQL",),
    ),
    "distributed_registry": Subject(
        "The registry",
        ("find_by_capability", "index by hand", "ten agents", "on_gossip", "gossip with heartbeats", "ServiceRegistry"),
        _REGISTRY,
    ),
    "connection_pool": Subject(
        "The connection pool",
        (CONCURRENT.name, SINGLE_NGINX.name, *small_deployment.PARTS["connection_pool"]),
        "The client and server are separate processes on loopback. Times are per request. The client on asyncio\n"
        "streams is hand-written for this server, and handles no errors.",
    ),
    "message_router": Subject(
        "The message router",
        ("route_message to a peer", "by capability", "ten agents"),
        "Times include the Python peer service that both routers send through. MULTICAST and ANYCAST\n"
        "also include a registry lookup, which accounts for the speedup with many agents.",
    ),
    "multi_hop_router": Subject("The multi-hop router", ("send_message, 200 B, queued",)),
    "methods": Subject("Where peercore is slower", note=_METHODS),
    "mesh": Subject(
        "The mesh",
        note=_MESH,
        left_out=("of 50 members", "all 50 members", "a join, CPU", "a join, sent", "removed members", "pauses of"),
    ),
    "agents": Subject(
        "MCP tools",
        note="The alternatives use the official SDK at both ends. `call_agent` bypasses the SDK's client.",
        left_out=("a plain function",),
    ),
    "gateway": Subject(
        "The gateway",
        note="The official client calls one stdio server, shared by all sessions. peercore forwards each call\n"
        "between two members on one machine, whereas `mcp-proxy` 0.13.0 has no such hop. Both use uvicorn with h11.\n"
        "CPU time excludes the clients and the stdio server.",
        left_out=("/mcp/MEMBER",),
    ),
    "tasks": Subject("Tasks", ("many", "single", "killed", "processes", "tokens", "keys"), _TASKS),
    "spaces": Subject("Spaces", note=_SPACES),
    "topics": Subject("Topics", ("over TCP",), "The alternatives do not encrypt. Times are per message in a burst."),
    "groups": Subject("Groups", note="The alternative only encrypts and signs for each member; it sends nothing."),
    "node": Subject(
        "Links",
        ("over TCP", "requests", "over QUIC", "over WebSocket", "through brokers", "through NATs"),
        "Each row uses two processes. peercore encrypts, and the alternatives do not. Where peercore uses shared\n"
        "memory, they use loopback. The QUIC pause is the longest of nine address changes.",
        ("memory://", "SLIM"),
    ),
    "bandwidth": Subject(
        "Low-bandwidth links",
        ("status reports",),
        "The link is emulated with three network namespaces and a token bucket filter on the router.",
        ("the last release", "payload meanwhile"),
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
    """Return the page. Raises ValueError if the report lacks a component, or a figure to be shown."""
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
