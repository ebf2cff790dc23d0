"""A monitor over HTTP: `GET /health` for load balancers, `GET /metrics` for Prometheus.

The wrapped application may have its own handlers or authentication for these paths. It therefore gets each request
first. The monitor then extends its response, replaces it if there is no such route, or passes it on unchanged.

An application's `/health` is usually public, so it gains only the status. The full report has peer ids and file paths.
"""

from __future__ import annotations

import asyncio
import gzip
import json
import os
import re
from collections.abc import Callable, MutableMapping
from dataclasses import dataclass, field
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

from peercore import _core
from peercore.asgi import Application, Receive, Send
from peercore.metrics.health import HEALTHY, UNHEALTHY, state_named
from peercore.ratelimit.routes import UNMATCHED, route_template, router_of

if TYPE_CHECKING:
    from prometheus_client.registry import Collector

HEALTH = "/health"
METRICS = "/metrics"

Scope = MutableMapping[str, Any]
Message = MutableMapping[str, Any]

_EXPOSITIONS = ("text/plain", "application/openmetrics-text")
_BODY_HEADERS = (b"content-length", b"content-type", b"content-encoding", b"transfer-encoding", b"etag", b"allow")


@dataclass
class _Response:
    status: int = 404
    headers: list[tuple[bytes, bytes]] = field(default_factory=list)
    body: bytes = b""

    def replace(self, status: int, body: bytes, content_type: str = "application/json") -> None:
        """Set another body. The other header fields stay: those of CORS, for one."""
        self.status = status
        self.body = body
        self.headers = [each for each in self.headers if each[0].lower() not in _BODY_HEADERS]
        self.headers += [(b"content-type", content_type.encode()), (b"content-length", b"%d" % len(body))]


class MonitorApplication(Application):
    """Serves one monitor. Components are read in a thread, so that a slow disk does not block the event loop."""

    def __init__(self, health: Callable[[], dict[str, Any]], monitor: Collector, registry: Any, app: Any) -> None:
        super().__init__(app)
        self._health = health
        self._monitor = monitor
        self._registry = registry

    def serves(self, method: str, path: str) -> bool:
        """Return whether the base class should pass this request to `serve`, and not to the wrapped application."""
        return path.removesuffix("/") in (HEALTH, METRICS)

    async def serve(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Respond to a request for one of the two paths."""
        path = HEALTH if scope["path"].removesuffix("/").endswith(HEALTH) else METRICS
        if scope["method"] == "HEAD":
            scope = {**scope, "method": "GET"}
            send = _without_body(send)
        response = _Response() if self._app is None else await self._ask_application(path, scope, receive, send)
        if response is None:
            return
        if scope["method"] != "GET":
            response.replace(405, _core.json_body({"detail": "Method Not Allowed"}))
            response.headers.append((b"allow", b"GET, HEAD"))
        elif path == HEALTH:
            await asyncio.to_thread(lambda: _add_health(self._visible_health(), response))
        else:
            await asyncio.to_thread(_add_metrics, self._monitor, self._registry, scope, response)
        await send({"type": "http.response.start", "status": response.status, "headers": response.headers})
        await send({"type": "http.response.body", "body": response.body})

    def _visible_health(self) -> dict[str, Any]:
        health = self._health()
        return health if self._app is None else {"status": health["status"]}

    async def _ask_application(self, path: str, scope: Scope, receive: Receive, send: Send) -> _Response | None:
        """Call the wrapped application, and return its buffered response. Status 200 means extend it, 404 replace it.

        Any other response, such as a rejection or a redirect, is sent unchanged, and the result is None. For `/health`
        that requires a route for the path, so that probes do not fail on the authentication of an application that has
        none.
        """
        is_get = scope["method"] == "GET"
        router = router_of(self._app)
        template = route_template(router, scope)
        catch_all = "{" in template
        with_slash = route_template(router, {**scope, "path": scope["path"] + "/"})  # as mounts have it
        no_route = router is not None and template == with_slash == UNMATCHED
        held: _Response | None = None

        async def hold(message: Message) -> None:
            nonlocal held
            if message["type"] == "http.response.start":
                status = message["status"]
                headers = list(message.get("headers", ()))
                if status == 404 or (is_get and (status == 405 or (catch_all and status == 200))):
                    held = _Response(404, headers)
                elif is_get and path == HEALTH and (catch_all or no_route) and status != 200:
                    held = _Response()
                elif is_get and status == 200 and (path == HEALTH or _is_exposition(headers)):
                    held = _Response(200, headers)
            if held is None:
                await send(message)
            else:
                held.body += message.get("body", b"")

        # The body must be readable here, so disable compression and the ASGI extensions that send files by name.
        headers = [each for each in scope["headers"] if each[0] != b"accept-encoding"]
        await self._app({**scope, "headers": headers, "extensions": {}}, receive, hold)
        return held


def _without_body(send: Send) -> Send:
    return lambda message: send({**message, "body": b""} if "body" in message else message)


def _header(headers: Any, name: bytes) -> str:
    return b",".join(value for each, value in headers if each.lower() == name).decode("latin-1")


def _is_exposition(headers: Any) -> bool:
    """Return whether a response is uncompressed text in a Prometheus format."""
    return _header(headers, b"content-type").startswith(_EXPOSITIONS) and not _header(headers, b"content-encoding")


def _add_health(health: dict[str, Any], response: _Response) -> None:
    """Merge `health` into the application's JSON. The application's keys win, unless its `status` hides a problem."""
    state = health["status"]
    try:
        own = json.loads(response.body) if response.status == 200 else {}
    except ValueError:
        own = None
    if isinstance(own, dict):
        health |= own
        if state == UNHEALTHY or (state != HEALTHY and state_named(health["status"]) == HEALTHY):
            health["status"] = state
    elif state != UNHEALTHY:
        return
    response.replace(503 if state == UNHEALTHY else 200, _core.json_body(health))


def _add_metrics(monitor: Collector, registry: Any, scope: Scope, response: _Response) -> None:
    """Append the monitor's metrics to the application's response, or replace a 404 with the whole registry."""
    try:
        from peercore.metrics.prometheus import choose_encoder, gzip_accepted
    except ImportError as error:
        if response.status != 200:
            response.replace(501, _core.json_body({"detail": str(error)}))
        return
    if response.status == 200:
        body = response.body
        content_type = _header(response.headers, b"content-type")
        if b"# TYPE peercore_up " not in body:
            body = body.removesuffix(b"# EOF\n")
            body += b"\n" if body and not body.endswith(b"\n") else b""
            body += choose_encoder(content_type)[0](monitor)
    else:
        encode, content_type = choose_encoder(_header(scope["headers"], b"accept"))
        body = encode(_everything(monitor, registry))
    encodings = _header(scope["headers"], b"accept-encoding")
    # The application may have a prometheus-client of its own that is too old to notice this.
    is_refused = re.search(r"(?i)\bgzip *; *q=0\.?0* *(,|$)", encodings)
    compress = gzip_accepted(encodings) and not is_refused
    response.replace(200, gzip.compress(body) if compress else body, content_type)
    vary = f"Accept, Accept-Encoding, {_header(response.headers, b'vary')}".removesuffix(", ").encode("latin-1")
    response.headers = [*(each for each in response.headers if each[0].lower() != b"vary"), (b"vary", vary)]
    if compress:
        response.headers.append((b"content-encoding", b"gzip"))


def _everything(monitor: Collector, registry: Any) -> Any:
    """Return a collector of the monitor's registry. Where workers share their counts, the sums are in it."""
    from peercore.metrics.prometheus import REGISTRY, MultiProcessCollector

    if registry not in (None, REGISTRY):
        return registry
    collectors: list[Any] = [REGISTRY] if registry else [REGISTRY, monitor]
    if os.environ.get("PROMETHEUS_MULTIPROC_DIR"):
        collectors.append(MultiProcessCollector(None))  # type: ignore[no-untyped-call]
    families = {family.name: family for collector in collectors for family in collector.collect()}  # the later wins
    return SimpleNamespace(collect=families.values)
