"""Turns tracing on for part of a benchmark."""

from contextlib import AbstractContextManager, nullcontext
from unittest import mock

lazy from opentelemetry import trace
lazy from opentelemetry.sdk.trace import TracerProvider, sampling


def traced(sampled: float | None) -> AbstractContextManager[object]:
    """Sample this share of traces, or set no provider. Nothing is exported, which would cost both sides the same."""
    if sampled is None:
        return nullcontext()
    provider = TracerProvider(sampling.ParentBasedTraceIdRatio(sampled), shutdown_on_exit=False)
    return mock.patch("opentelemetry.trace._TRACER_PROVIDER", provider)  # the public function works only once


def in_unsampled_trace() -> AbstractContextManager[object]:
    """Run the block below a span that is not sampled, as a server's instrumentation runs most of its requests."""
    return trace.use_span(trace.NonRecordingSpan(trace.SpanContext(trace_id=2**127, span_id=1, is_remote=False)))
