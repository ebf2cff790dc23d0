"""The CPU time of a whole dispatch with real payloads and with tracing, beside the fastest Python.

Both sides are in `gateways`, and run on uvloop. nginx plays the agents, and 50 jobs are in flight. Unless a row says
otherwise, there are 1,000 agents in a `DistributedRegistry`, and ten have each capability.

Each job is a new object, as in a gateway that has just decoded it. Sending one object again would let orjson reuse the
UTF-8 that Python caches in a string. Spans are not exported, because that costs both sides the same.
"""

from __future__ import annotations

import argparse
import asyncio
import gzip
import json
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import AsyncExitStack, closing, contextmanager, nullcontext
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

lazy import uvloop

from benchmarks.real_payloads import payloads
from benchmarks.real_payloads.gateways import Gateway, Handle, with_fastest_python, with_peercore
from benchmarks.run_scale import run_scale
from benchmarks.traces import in_unsampled_trace, traced
from peercore.bench import nginx
from peercore.bench.harness import PEERCORE, require
from peercore.bench.report import Row, compared
from peercore.bench.report_page import rows_table
from peercore.bench.rounds import ResultsDiffer, Side, divided, interleave, own_code
from peercore.bench.scale import Scale

FASTEST = "Python with uvloop, orjson and pyreqwest"

_AGENTS, _TENANTS, _IN_FLIGHT = 1000, 100, 50
_BYTES_PER_SAMPLE = 20_000_000
_MIN_JOBS, _MAX_JOBS = 8, 2000
_DIFFERENT_JOBS = 16  # with only one, the processor would learn every branch of its text


@dataclass(frozen=True)
class Body:
    """A job or a reply: one of `payloads.KINDS`, or without a kind a small object."""

    kind: str = ""
    size: int = 50_000

    def text(self, seed: int = 0, *, escaped: bool = False) -> bytes:
        """Return the JSON text, in UTF-8 or with escapes."""
        value = payloads.KINDS[self.kind](self.size, seed=seed) if self.kind else {"id": seed, "text": "Hello"}
        return json.dumps(value, ensure_ascii=escaped, separators=(",", ":")).encode()


_SMALL = Body(size=30)
_EMBEDDING = Body("embedding", payloads.EMBEDDING_BYTES)


@dataclass(frozen=True)
class Workload:
    """One row. `sampled` is the share of traces that are sampled, or None without a tracer provider."""

    name: str
    floor: float
    job: Body = _SMALL
    reply: Body = _SMALL
    sampled: float | None = None
    is_in_trace: bool = False  # each job has a parent span, which is not sampled
    agents: int = _AGENTS
    has_service_registry: bool = False
    is_raw: bool = False  # the job and the reply stay bytes
    eligible: int = 10  # the agents that have a job's capability
    is_escaped: bool = False  # the reply has `\uXXXX`, as those of Flask and aiohttp do
    is_gzipped: bool = False  # the reply is compressed


REALISTIC = Workload(
    "a 50 kB chat among 1,000 eligible agents, 1 % traced",
    1.0,
    Body("English"),
    Body("English", 2000),
    sampled=0.01,
    eligible=_AGENTS,
)
SMALL_JOB = Workload("a small job", 2.3)
RAW_CHAT = Workload("a 50 kB chat, as bytes", 1.9, REALISTIC.job, REALISTIC.reply, is_raw=True)
WORKLOADS = (
    REALISTIC,
    SMALL_JOB,
    Workload("a small job, only ten agents", 2.6, agents=10),
    Workload("a small job, only ten agents, ServiceRegistry", 2.6, agents=10, has_service_registry=True),
    Workload("a small job, 1 % traced", 1.4, sampled=0.01),
    Workload("a small job inside a trace that is not sampled", 2.5, sampled=0.01, is_in_trace=True),
    Workload("a small job, all traced", 1.1, sampled=1.0),
    Workload("50 kB of Russian back", 0.85, reply=Body("Russian")),
    Workload("50 kB of Russian back, escaped", 0.85, reply=Body("Russian"), is_escaped=True),
    Workload("50 kB of Chinese each way", 0.85, Body("Chinese"), Body("Chinese")),
    Workload("an embedding each way", 1.0, _EMBEDDING, _EMBEDDING),
    RAW_CHAT,
    Workload("an embedding, as bytes", 1.3, Body("English", 1000), _EMBEDDING, is_raw=True),
    Workload("50 kB of English back, gzipped", 1.7, reply=Body("English"), is_gzipped=True),
)
SIZES = tuple(
    Workload(f"{kind}, {size // 1000:,} kB each way", 0, Body(kind, size), Body(kind, size))
    for kind in payloads.KINDS
    for size in (1000, 10_000, 200_000, 1_000_000, 5_000_000)
)
"""They have no floors, and show where the next gap is."""


@contextmanager
def running_agents(workload: Workload) -> Iterator[str]:
    """Run the agents, and yield their URL."""
    with TemporaryDirectory(prefix="peercore-nginx-") as name:
        folder = Path(name)
        reply = workload.reply.text(escaped=workload.is_escaped)
        (folder / "reply").write_bytes(gzip.compress(reply) if workload.is_gzipped else reply)
        encoding = "add_header Content-Encoding gzip;" if workload.is_gzipped else ""
        # `mirror` makes nginx read the whole job before it responds. A file can only be the response to a GET.
        locations = f"""
        location /agents/ {{ mirror /ignored; client_body_buffer_size 8m; root {folder}; try_files /reply =404;
                             error_page 405 =200 /reply; }}
        location = /ignored {{ return 204; }}
        location = /reply {{ root {folder}; default_type application/json; {encoding} }}
        """
        with nginx.running(folder, locations=locations) as server:
            yield f"{server.url}/agents"


async def _check_request(gateway: Gateway, job: Any, is_traced: bool) -> None:
    """Raise ResultsDiffer unless an agent receives `job`, with a trace context if it is traced. nginx cannot tell."""

    async def echo(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        head = (await reader.readuntil(b"\r\n\r\n")).lower()
        body = await reader.readexactly(int(head.partition(b"content-length:")[2].split()[0]))
        reply = b"[%s, %s]" % (body, b"true" if b"\r\ntraceparent:" in head else b"false")
        writer.write(b"HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nConnection: close\r\n\r\n" + reply)
        writer.close()

    async with await asyncio.start_server(echo, "127.0.0.1", 0) as server:
        url = f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}"
        async with gateway([("agent", url, "echo")]) as handle:
            received = await handle("tenant", "echo", job)
            if isinstance(job, bytes):
                job, received = json.loads(job), json.loads(bytes(received))
            if received != [job, is_traced]:
                raise ResultsDiffer(f"the agent received {received!r:.200}")


async def _dispatch(handle: Handle, jobs: Sequence[Any], capabilities: int, expected: Any) -> float:
    """Return the nanoseconds of CPU time for each job. Each client's last reply is checked afterwards."""
    pending = iter([(f"tenant-{n % _TENANTS}", f"skill-{n % capabilities}", job) for n, job in enumerate(jobs)])

    async def client() -> Any:
        reply = expected
        for tenant, capability, job in pending:
            reply = await handle(tenant, capability, job)
        return reply

    start = time.process_time_ns()
    replies = await asyncio.gather(*(client() for _ in range(_IN_FLIGHT)))
    elapsed = time.process_time_ns() - start
    for reply in replies:
        if reply != expected:
            raise ResultsDiffer(f"unexpected reply {reply!r:.200}")
    return elapsed / len(jobs)


def measure(workload: Workload, scale: Scale, rounds: int | None = None) -> Row:
    """Return a workload's row; its ratio is how many times as long the fastest Python took."""
    require("uvloop", "orjson", "pyreqwest", "opentelemetry.sdk")
    fitting = _BYTES_PER_SAMPLE // max(workload.job.size, workload.reply.size)
    count = scale.pick(min(max(fitting, _MIN_JOBS), _MAX_JOBS), 2)
    texts = [workload.job.text(seed) for seed in range(min(_DIFFERENT_JOBS, max(fitting, 1), count))]
    decode = (lambda text: bytes(bytearray(text))) if workload.is_raw else json.loads  # either makes a new object
    expected = decode(workload.reply.text())
    # Few jobs use few capabilities, so that the warm-up opens the connections that the samples use.
    capabilities = max(min(workload.agents, count // 2) // workload.eligible, 1)
    gateways = AsyncExitStack()
    with (
        running_agents(workload) as url,
        TemporaryDirectory(prefix="peercore-registry-") as folder,
        traced(workload.sampled),
        in_unsampled_trace() if workload.is_in_trace else nullcontext(),
        closing(uvloop.new_event_loop()) as loop,
    ):
        agents = [(f"agent-{n}", f"{url}/{n}", f"skill-{n // workload.eligible}") for n in range(workload.agents)]
        ours = partial(with_peercore, registry_dir=Path(folder) if workload.has_service_registry else None)

        def side(name: str, gateway: Gateway) -> Side:
            loop.run_until_complete(_check_request(gateway, decode(texts[0]), workload.sampled is not None))
            handle = loop.run_until_complete(gateways.enter_async_context(gateway(agents)))
            dispatch = own_code(_dispatch)

            def sample() -> float:
                jobs = [decode(texts[number % len(texts)]) for number in range(count)]
                return loop.run_until_complete(dispatch(handle, jobs, capabilities, expected))

            return Side(name, sample)

        try:
            sides = [side(PEERCORE, ours), side(FASTEST, with_fastest_python)]
            samples = interleave(sides, rounds or scale.wall_rounds)
        finally:
            loop.run_until_complete(gateways.aclose())
    return compared(workload.name, FASTEST, divided(samples, 1000), unit="µs CPU")


def main(words: list[str]) -> str | None:
    """Print the rows, and return what is wrong. A quick run is not judged."""
    parser = argparse.ArgumentParser("python -m benchmarks.real_payloads.dispatch", description=__doc__)
    parser.add_argument("texts", nargs="*", metavar="TEXT", help="measure only the rows whose name contains one")
    parser.add_argument("--sizes", action="store_true", help="measure each kind of payload from 1 kB to 5 MB")
    parser.add_argument("--rounds", type=int, help="the number of interleaved rounds")
    parser.add_argument("--quick", action="store_true", help="take small samples, only to show that it runs")
    given = parser.parse_args(words)
    scale = run_scale(is_quick=given.quick)
    offered = SIZES if given.sizes else WORKLOADS
    workloads = [each for each in offered if any(text in each.name for text in given.texts or [""])]
    if not workloads:
        return f"no such row; the rows are: {'; '.join(each.name for each in offered)}"
    rows = {each: measure(each, scale, given.rounds) for each in workloads}
    print(rows_table(list(rows.values())))
    slow = [row.name for each, row in rows.items() if row.ratio is None or row.ratio.median < each.floor]
    return f"below the floor: {'; '.join(slow)}" if slow and not scale.quick else None


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
