"""Creates OpenTelemetry spans if the program has set a tracer provider. Otherwise OpenTelemetry is never imported.

To continue a trace in another process, its *context* is serialized as a short string: W3C's ``traceparent``, followed
by a space and the ``tracestate`` if there is one. Spans contain no payloads, and no error messages either, since those
often quote payloads.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, nullcontext
from functools import lru_cache
from importlib import import_module
from typing import Any

_API = "opentelemetry.trace"
_PARENT = re.compile(r"[0-9a-f]{2}-[0-9a-f]{32}-[0-9a-f]{16}-[0-9a-f]{2}")
_STATE = re.compile(r"[ -~]{1,512}")
_MAX_NAME_CHARS = 256
_DROPS_CHILDREN_OF_UNSAMPLED = re.compile(
    r"ParentBased\{.*,remoteParentNotSampled:AlwaysOffSampler,localParentSampled:\w+,"
    r"localParentNotSampled:AlwaysOffSampler\}"
)


def provider() -> Any:
    """Return the program's tracer provider, or None. Hot paths check this first, to avoid the cost of `span`."""
    # `get_tracer_provider` searches the environment each time, which every user of the MCP SDK would pay for.
    return getattr(sys.modules[_API], "_TRACER_PROVIDER", None) if _API in sys.modules else None


@contextmanager
def span(name: str, kind: str, attributes: Mapping[str, Any], parent: object = None) -> Iterator[str]:
    """Run the block in a span, and yield that span's context. Without a provider, yield "".

    `kind` names a ``SpanKind``. A "SERVER" or "CONSUMER" span continues the untrusted context `parent`, or else begins
    a trace. The other kinds belong to the current span. An exception marks the span with its ``code`` or its type.
    """
    if (found := provider()) is None:
        yield ""
        return
    api = sys.modules[_API]
    context = _extract(parent) if kind in ("SERVER", "CONSUMER") else None
    with running(_tracer(found).start_span(name[:_MAX_NAME_CHARS], context, api.SpanKind[kind], attributes)):
        yield _capture()


def start_client_span(name: str, attributes: Mapping[str, Any]) -> Any:
    """Start a child of the current span, without the cost of making it current. The program must have a provider."""
    api = sys.modules[_API]
    return _tracer(api._TRACER_PROVIDER).start_span(name, None, api.SpanKind.CLIENT, attributes)


def unsampled_parent() -> Any:
    """Return the current span if a child of it would be dropped, or else None. The program must have a provider.

    Such a span records nothing, so it can stand in for that child, which would cost more than a small request.
    """
    api = sys.modules[_API]
    current = api.get_current_span()
    if type(current) is not api.NonRecordingSpan or current is api.INVALID_SPAN:
        return None
    context = current.get_span_context()
    return current if context.is_valid and not context.trace_flags.sampled and _follows_parent(provider()) else None


@lru_cache(1)
def _follows_parent(provider: Any) -> bool:
    """Return whether a provider samples no child of a span that is not sampled, as the SDK's does by default."""
    sampling = sys.modules.get("opentelemetry.sdk.trace.sampling")
    sampler: Any = getattr(provider, "sampler", None)
    if sampling is None or getattr(type(sampler), "should_sample", None) is not sampling.ParentBased.should_sample:
        return False
    # Only its description shows a sampler's delegates.
    return _DROPS_CHILDREN_OF_UNSAMPLED.fullmatch(sampler.get_description()) is not None


@contextmanager
def running(started: Any) -> Iterator[None]:
    """Make a span current for the block, and end it afterwards. An exception marks it, as in `span`."""
    with sys.modules[_API].use_span(started, record_exception=False, set_status_on_exception=False):
        try:
            yield
        except Exception as error:
            fail(started, error)
            raise
        finally:
            if started.is_recording():
                started.end()


def header_values(of_span: Any) -> tuple[str, str]:
    """Return a span's ``traceparent`` and ``tracestate``, each of which may be empty. The propagator takes longer."""
    context = of_span.get_span_context()
    if not context.is_valid:
        return "", ""
    parent = f"00-{context.trace_id:032x}-{context.span_id:016x}-{context.trace_flags:02x}"
    state = context.trace_state.to_header() if context.trace_state else ""
    return parent, state if state and _STATE.fullmatch(state) else ""


def current_span() -> Any:
    """Return the span of the running code, for `fail`. Without a provider, return None."""
    return None if provider() is None else sys.modules[_API].get_current_span()


def fail(failed: Any, cause: Exception | str) -> None:
    """Mark a span as failed and end it, even if its block continues. `cause` is an error, or the name of its type."""
    if failed is not None and failed.is_recording():
        if not isinstance(cause, str):
            # Aiohttp's errors, which have `request_info`, warn when their `code` is read.
            code = getattr(cause, "status" if hasattr(cause, "request_info") else "code", None)
            cause = str(code) if type(code) is int else type(cause).__qualname__
        failed.set_attribute("error.type", cause)
        failed.set_status(sys.modules[_API].StatusCode.ERROR)
        failed.end()


@contextmanager
def continuing(context: str) -> Iterator[None]:
    """Let the spans in the block belong to a context that `of_headers` has returned."""
    with _attached(context) if context else nullcontext():
        yield


@contextmanager
def detached() -> Iterator[None]:
    """Let a span in the block begin a trace of its own, whichever span is current."""
    with nullcontext() if provider() is None else _attached(""):
        yield


@contextmanager
def outside_spans() -> Iterator[None]:
    """Run the block without a current span. Unlike `detached`, this keeps the baggage and the rest of the context."""
    api = sys.modules.get(_API)
    with nullcontext() if api is None else api.use_span(api.INVALID_SPAN):
        yield


@contextmanager
def _attached(context: str) -> Iterator[None]:
    api = import_module("opentelemetry.context")
    token = api.attach(_extract(context))
    try:
        yield
    finally:
        api.detach(token)


def of_headers(headers: Mapping[str, str]) -> str:
    """Return the context of an HTTP request, or "" if it has none or there is no provider."""
    if provider() is None or not (given := _join(headers)):
        return ""
    current = _capture()  # the server's own instrumentation may have opened a span for this request
    return current if current.split("-")[1:2] == given.split("-")[1:2] else given  # compares the trace ids


def as_fields(context: object) -> dict[str, str]:
    """Return an untrusted context under W3C's names, without what is malformed."""
    parent, _, state = context.partition(" ") if isinstance(context, str) else ("", "", "")
    if not _PARENT.fullmatch(parent):
        return {}
    return {"traceparent": parent} | ({"tracestate": state} if _STATE.fullmatch(state) else {})


def _join(fields: Mapping[str, str]) -> str:
    return " ".join(as_fields(f"{fields.get('traceparent', '')} {fields.get('tracestate', '')}").values())


def _capture() -> str:
    """Return the current span's context as a string."""
    return " ".join(header_values(sys.modules[_API].get_current_span())).rstrip()


def _extract(context: object) -> Any:
    return _propagator().extract(as_fields(context))  # which builds on an empty context, not on the current one


@lru_cache(1)
def _propagator() -> Any:
    """Return the W3C propagator. The global one may add baggage of any size, and may differ between members."""
    return import_module(f"{_API}.propagation.tracecontext").TraceContextTextMapPropagator()


@lru_cache(1)
def _tracer(provider: Any) -> Any:
    return provider.get_tracer("peercore")
