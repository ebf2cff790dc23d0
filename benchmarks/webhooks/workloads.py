"""The workloads of the webhook benchmark. Each has a short key, by which the command line selects it."""

from __future__ import annotations

import json
from typing import Any, Literal, NamedTuple

from benchmarks.real_payloads.payloads import EMBEDDING_BYTES, KINDS

PRODUCERS = 100
PAYLOAD = {"event": "order.paid", "order": 1234567, "amount": 1999, "note": "x" * 131}  # 200 bytes of JSON


class Workload(NamedTuple):
    """What is sent. The fields after `signs` apply only to peercore."""

    key: str
    recipients: int = 100
    messages: int = 10_000
    is_backlog: bool = False  # all messages are stored before the clock and the delivery start
    gap_s: float = 0.0  # between two messages to a recipient; 0 lets `PRODUCERS` tasks enqueue as fast as they can
    kind: str = ""  # one of the realistic payloads' `KINDS`, or else `PAYLOAD` is sent
    size: int = 50_000  # of such a payload
    sampled: float | None = None  # the share of traces that are sampled; None sets no tracer provider
    uses_tls: bool = False
    signs: bool = False  # with an HMAC in a header, and a token in the URL's query
    store: Literal["file", "wal", "postgres", "memory"] = "file"
    uses_proxy: bool = False
    follows_recipe: bool = False  # with the options and the `headers` function of the manual's example service
    registers: Literal["", "once", "each time"] = ""  # with only that function, and when the peer is registered
    uses_http: bool = True  # otherwise a Python function reports each delivery, and sends nothing

    def payloads(self, count: int) -> list[Any]:
        """Return what to send. Realistic payloads are separate objects, since a string caches its UTF-8."""
        if not self.kind:
            return [PAYLOAD] * count
        text = json.dumps(KINDS[self.kind](self.size), ensure_ascii=False)
        return [json.loads(text) for _ in range(count)]


LIVE = "Webhooks: a live stream to 100 recipients"
FEW = "Webhooks: a live stream to 10 recipients"
BACKLOG = "Webhooks: a backlog for 1,000 recipients"
ONE = "Webhooks: a live stream to one recipient"
MANY = "Webhooks: a live stream to 1,000 recipients"
SIGNED = "Webhooks: the live stream with an HMAC and a query"
SECURE = "Webhooks: the live stream with an HMAC over https"
PROXIED = "Webhooks: the live stream through a proxy"
RECIPE = "Webhooks: the manual's recipe, with an HMAC over https, through Squid and without order"
WAL = "Webhooks: the live stream in WAL mode"
LARGE_WAL = "Webhooks: chats of 50 kB in WAL mode"
POSTGRES = "Webhooks: the live stream on PostgreSQL, with the server's CPU time"
POSTGRES_ONE = "Webhooks: one recipient on PostgreSQL, with the server's CPU time"
SPARSE = "Webhooks: one every 4.5 s for each of 100 recipients, over https"
SMALL = "Webhooks on uvloop: 200 bytes"
TRACED = "Webhooks on uvloop: 200 bytes, with 1 % of traces sampled"
ENGLISH = "Webhooks on uvloop: a chat of 50 kB in English"
RUSSIAN = "Webhooks on uvloop: a chat of 50 kB in Russian"
RECORDS = "Webhooks on uvloop: 50 kB of records, with an HMAC"
EMBEDDING = "Webhooks on uvloop: an embedding of 1,536 floats"
IMAGE = "Webhooks on uvloop: an image of 1 MB in base64"
ON_UVLOOP = {
    SMALL: Workload("small"),
    TRACED: Workload("traced", sampled=0.01, messages=5000),
    ENGLISH: Workload("english", kind="English", messages=1500),
    RUSSIAN: Workload("russian", kind="Russian", messages=1500),
    RECORDS: Workload("records", kind="records", signs=True, messages=800),
    EMBEDDING: Workload("embedding", kind="embedding", size=EMBEDDING_BYTES, messages=1500),
    IMAGE: Workload("image", kind="image", size=1_000_000, messages=100),
}
"""The live stream to 100 recipients, which is compared with the fastest Python."""
WEBHOOKS = {
    LIVE: Workload("live"),
    FEW: Workload("few", recipients=10),
    BACKLOG: Workload("backlog", recipients=1000, messages=20_000, is_backlog=True),
    ONE: Workload("one", recipients=1, messages=4000),
    MANY: Workload("many", recipients=1000, messages=20_000),
    SIGNED: Workload("signed", signs=True),
    SECURE: Workload("https", signs=True, uses_tls=True),
    PROXIED: Workload("proxy", uses_proxy=True, messages=4000),
    RECIPE: Workload("recipe", signs=True, uses_tls=True, uses_proxy=True, follows_recipe=True),
    WAL: Workload("wal", store="wal"),
    LARGE_WAL: Workload("large-wal", store="wal", kind="English", messages=1500),
    POSTGRES: Workload("postgres", store="postgres", messages=4000),
    POSTGRES_ONE: Workload("postgres-one", store="postgres", recipients=1, messages=2000),
    SPARSE: Workload("sparse", messages=100, gap_s=4.5, uses_tls=True),
    **ON_UVLOOP,
}

PYTHON_SEND = "DeliveryWorker: a live stream to 100 recipients, with an async send that does nothing"
MESSAGE_QUEUE = "MessageQueue: a backlog for 10 targets, with an async send that does nothing"
REGISTERING = "Webhooks: the live stream through a proxy, with the manual's `headers`, which registers the peer"
WORKLOADS = WEBHOOKS | {
    REGISTERING: Workload("registering", uses_proxy=True, registers="each time"),
    PYTHON_SEND: Workload("send", uses_http=False),
    MESSAGE_QUEUE: Workload("memory", recipients=10, is_backlog=True, store="memory", uses_http=False),
}
"""The webhooks, a further row, and the other users of the same outbox."""
