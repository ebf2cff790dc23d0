"""The tracing spans of a job: "send" on its submitter, and "process" for each attempt on a worker."""

from __future__ import annotations

from contextlib import AbstractContextManager, nullcontext

from peercore.base import tracing

_NO_SPAN = nullcontext("")


def job_span(operation: str, kind: str, job_id: str, parent: object = None) -> AbstractContextManager[str]:
    """As `tracing.span`, by OpenTelemetry's conventions for messaging. The operation is "send" or "process"."""
    if tracing.provider() is None:
        return _NO_SPAN
    about = {"system": "peercore", "destination.name": kind, "message.id": job_id}
    about |= {"operation.name": operation, "operation.type": operation}
    role = "PRODUCER" if operation == "send" else "CONSUMER"
    return tracing.span(f"{operation} {kind}", role, {f"messaging.{key}": each for key, each in about.items()}, parent)
